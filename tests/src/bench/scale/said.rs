//! Checkpoints and installed snapshots, read from the servers' logs.

use std::time::{Instant, SystemTime};

use spine_tests::cluster::{Cluster, SERVERS};

/// A snapshot that was received from another server and is durable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Installed {
    pub(super) at: Instant,
    pub(super) bytes: u64,
}

/// Pair of equal times, which converts times in the logs to times of this process.
#[derive(Clone, Copy)]
struct Clock {
    wall: SystemTime,
    here: Instant,
}

impl Clock {
    fn now() -> Self {
        Self { wall: SystemTime::now(), here: Instant::now() }
    }
}

/// Events in the log of a server, over all its runs.
#[derive(Debug, Default)]
pub(super) struct ServerLog {
    pub(super) checkpoints: usize,
    pub(super) installed: Vec<Installed>,
}

impl ServerLog {
    /// Events in the log of each server.
    pub(super) fn of_all(cluster: &Cluster) -> Vec<Self> {
        let clock = Clock::now();
        (0..SERVERS).map(|at| Self::read(&cluster.output(at), clock)).collect()
    }

    fn read(text: &str, clock: Clock) -> Self {
        let mut said = Self::default();
        for line in text.lines() {
            let Some(at) = moment(line, clock) else { continue };
            if line.contains(": checkpoint written") {
                said.checkpoints += 1;
            } else if line.contains(": a snapshot has come and is durable") {
                let bytes = number(line, "bytes").unwrap_or_default();
                said.installed.push(Installed { at, bytes });
            }
        }
        said
    }
}

/// Time at which a line was written, from its first word.
fn moment(line: &str, clock: Clock) -> Option<Instant> {
    let at = humantime::parse_rfc3339(line.split_whitespace().next()?).ok()?;
    match clock.wall.duration_since(at) {
        Ok(ago) => clock.here.checked_sub(ago),
        Err(ahead) => Some(clock.here + ahead.duration()),
    }
}

/// Value of the field `NAME=NUMBER` in a line.
fn number(line: &str, name: &str) -> Option<u64> {
    let mut words = line.split_whitespace();
    words.find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn lines_of_a_log_are_moments_of_this_process() {
        let begin = Instant::now();
        let after = |ms| begin + Duration::from_millis(ms);
        let clock = Clock {
            wall: humantime::parse_rfc3339("2026-01-01T00:00:10Z").expect("a moment"),
            here: after(10_000),
        };
        let said = ServerLog::read(
            "2026-01-01T00:00:07.500000Z  INFO spine_replica::raft::checkpoint_writer: checkpoint written position=9 took_ms=1500\n\
             2026-01-01T00:00:08Z  WARN a: no checkpoint was written\n\
             the rest of a panic\n\
             2026-01-01T00:00:09Z  INFO b: a snapshot has come and is durable index=7 bytes=300\n",
            clock,
        );
        assert_eq!(said.checkpoints, 1);
        let installed = Installed { at: after(9_000), bytes: 300 };
        assert_eq!(said.installed, [installed]);
    }
}
