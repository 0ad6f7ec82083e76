//! Pace of the host agents: how often a server sends them beats, and over which time they reconnect.
//!
//! Both grow with the cluster, whose nodes stand for its hosts. Anybody may learn the pace, so it changes in
//! coarse steps, and is the same for all small clusters.

use std::time::Duration;

/// Interval of beats in a small cluster, and for agents that accept no longer one.
pub const BEAT_INTERVAL: Duration = Duration::from_millis(1_500);
/// Interval of beats above [`MANY_HOSTS`].
pub const SLOW_BEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Beats are due at multiples of this time, so that one wake-up of a thread sends many.
const BEAT_GRID: Duration = Duration::from_millis(50);
/// Number of hosts above which beats become rarer.
const MANY_HOSTS: usize = 1_000;
/// Hosts of one server for each [`SPREAD_STEP`]. A reconnect costs the servers about 2 ms.
const HOSTS_PER_STEP: usize = 250;
const SPREAD_STEP: Duration = Duration::from_millis(500);

/// Intervals that a server announces to agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Longest time between two beats.
    pub beat: Duration,
    /// Time over which the hosts of a lost server spread their connections to the others.
    pub spread: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self { beat: BEAT_INTERVAL, spread: Duration::ZERO }
    }
}

impl Pace {
    /// Pace of a cluster of this size.
    #[must_use]
    pub fn new(hosts: usize, servers: usize) -> Self {
        let steps = u32::try_from(hosts / servers.max(1) / HOSTS_PER_STEP).unwrap_or(u32::MAX);
        Self {
            beat: if hosts > MANY_HOSTS { SLOW_BEAT_INTERVAL } else { BEAT_INTERVAL },
            spread: SPREAD_STEP * steps,
        }
    }

    /// The same for an agent that accepts at most this time between two beats.
    #[must_use]
    pub fn within(self, beat_max: Duration) -> Self {
        Self { beat: if self.beat <= beat_max { self.beat } else { BEAT_INTERVAL }, ..self }
    }
}

/// Time until the next beat, which is at most `interval`. `now` counts from a moment that all streams share.
#[must_use]
pub fn until_next_beat(now: Duration, interval: Duration) -> Duration {
    let late = u64::try_from(now.as_nanos() % BEAT_GRID.as_nanos()).unwrap_or_default();
    interval.saturating_sub(Duration::from_nanos(late))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_slows_down_only_in_large_clusters() {
        for (hosts, servers, beat, spread) in [
            (0, 0, 1_500, 0),
            (749, 3, 1_500, 0),
            (1_000, 3, 1_500, 500),
            (1_001, 3, 5_000, 500),
            (10_000, 3, 5_000, 6_500),
            (100_000, 5, 5_000, 40_000),
        ] {
            let pace = Pace::new(hosts, servers);
            assert_eq!((pace.beat.as_millis(), pace.spread.as_millis()), (beat, spread), "{hosts}");
            assert_eq!(pace.within(SLOW_BEAT_INTERVAL), pace);
            assert_eq!(pace.within(Duration::ZERO), Pace { beat: BEAT_INTERVAL, ..pace });
        }
    }
}
