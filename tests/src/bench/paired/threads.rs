//! Processor time and wakeups of threads, from `/proc`. Unlike the time of a process, that of a thread isn't
//! rounded to clock ticks.

use std::{collections::HashMap, fs, path::PathBuf, time::Duration};

/// Counters of the threads that existed at one moment, by their directory.
pub(crate) struct Threads(HashMap<PathBuf, Counters>);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counters {
    pub(crate) time: Duration,
    /// Voluntary context switches.
    pub(crate) wakeups: usize,
}

impl Threads {
    /// Reads the threads of these processes. One that ends meanwhile is left out.
    pub(crate) fn of(processes: impl Iterator<Item = u32>) -> Self {
        let processes = processes.filter_map(|id| fs::read_dir(format!("/proc/{id}/task")).ok());
        let threads = processes.flatten().filter_map(|thread| {
            let thread = thread.ok()?.path();
            let [times, status] =
                ["schedstat", "status"].map(|file| fs::read_to_string(thread.join(file)).ok());
            let time = Duration::from_nanos(times?.split(' ').next()?.parse().ok()?);
            let wakeups = status?
                .lines()
                .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?
                .trim()
                .parse();
            Some((thread, Counters { time, wakeups: wakeups.ok()? }))
        });
        Self(threads.collect())
    }

    /// Growth of the counters. Threads that have ended since `before` don't count.
    pub(crate) fn since(&self, before: &Self) -> Counters {
        self.0.iter().fold(Counters::default(), |sum, (thread, now)| {
            let before = before.0.get(thread).copied().unwrap_or_default();
            Counters {
                time: sum.time + now.time.saturating_sub(before.time),
                wakeups: sum.wakeups + now.wakeups.saturating_sub(before.wakeups),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Counters, Duration, Threads};

    fn counters(count: u8) -> Counters {
        Counters { time: Duration::from_secs(count.into()), wakeups: count.into() }
    }

    #[test]
    fn a_thread_that_ends_takes_nothing_from_the_others() {
        let threads =
            |all: [(&str, u8); 2]| Threads(all.map(|(name, count)| (name.into(), counters(count))).into());
        let (before, after) =
            (threads([("stays", 5), ("ends", 100)]), threads([("stays", 7), ("begins", 1)]));
        assert_eq!(after.since(&before), counters(3));
    }
}
