//! Cluster time: the only time that the state machine knows, made from the leader's monotonic clock.
//!
//! It continues from the greatest timestamp in the log and never goes back. Time in which the leader could
//! not have answered a renewal is not counted, so a client that was about to renew loses nothing. That is the
//! case during a pause of the process, when the loop that makes timestamps did not run, while committed
//! entries are not applied, and during an [outage](super::outage).
//!
//! A leader notices an outage some time after it began. Timestamps of that time may be in the log, so the
//! clock can't go back. It stands still for as long afterwards instead.

use std::time::Duration;

use spine_core::Time;

/// Time without a run of the loop after which the process counts as paused.
const PAUSE: Duration = Duration::from_millis(600);

/// Longest time that committed entries may wait to be applied before cluster time stands still.
pub const LAG_MAX: Duration = Duration::from_millis(200);

/// Cluster time of the leader.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    /// Cluster time at `updated_at`. It is finer than the timestamps, so that nothing is lost to rounding.
    time: Duration,
    /// Reading of the monotonic clock at the last update.
    updated_at: Duration,
    /// Time that has passed since writes were last known to be possible, unless it was held.
    unconfirmed: Duration,
    /// Time that was counted although no write was possible. The clock stands still until it has passed.
    overcounted: Duration,
}

impl ClusterClock {
    /// Continues from `time`, at `now` of the monotonic clock.
    pub fn start(time: Time, now: Duration) -> Self {
        Self {
            time: Duration::from_millis(time.0),
            updated_at: now,
            unconfirmed: Duration::ZERO,
            overcounted: Duration::ZERO,
        }
    }

    /// Advances the time to `now`, unless deadlines are `held`. To be called many times a second.
    pub fn advance(&mut self, now: Duration, held: bool) {
        let passed = now.saturating_sub(self.updated_at);
        self.updated_at = now;
        if passed > PAUSE {
            tracing::warn!(
                paused_ms = passed.as_millis(),
                "this node was paused; deadlines are later by that time"
            );
        } else if !held {
            self.time += passed.saturating_sub(self.overcounted);
            self.overcounted = self.overcounted.saturating_sub(passed);
            self.unconfirmed += passed;
        }
    }

    /// Records that writes were possible `ago`.
    pub(super) fn confirm(&mut self, ago: Duration) {
        self.unconfirmed = self.unconfirmed.min(ago);
    }

    /// Records that no write was possible since the last confirmation.
    pub(super) fn discount_unconfirmed(&mut self) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        self.discount(unconfirmed);
    }

    /// Records that this much of the counted time belongs to an outage.
    pub(super) fn discount(&mut self, time: Duration) {
        self.overcounted += time;
    }

    /// Timestamp of an entry that is made now.
    pub fn stamp(&self) -> Time {
        Time(u64::try_from(self.time.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Measures the lag between commit and apply.
#[derive(Clone, Debug, Default)]
pub struct Lag {
    /// A log index that was committed and not applied, and the time since when that is known.
    waiting: Option<(u64, Duration)>,
    over: bool,
}

impl Lag {
    /// Returns whether an entry has been committed for longer than [`LAG_MAX`] without being applied.
    pub fn update(&mut self, committed: u64, applied: u64, now: Duration) -> bool {
        self.waiting = self.waiting.filter(|(position, _)| *position > applied);
        if self.waiting.is_none() && committed > applied {
            self.waiting = Some((committed, now));
        }
        self.over = self.waiting.is_some_and(|(_, since)| now.saturating_sub(since) > LAG_MAX);
        self.over
    }

    /// Result of the last check.
    pub fn is_over(&self) -> bool {
        self.over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn follows_the_monotonic_clock_and_loses_nothing_to_rounding() {
        let mut clock = ClusterClock::start(Time(1_000), ms(77));
        for step in 1..=2_000 {
            clock.advance(ms(77) + Duration::from_micros(step * 500), false);
        }
        assert_eq!(clock.stamp(), Time(2_000));
    }

    #[test]
    fn never_goes_back() {
        let mut clock = ClusterClock::start(Time(5), ms(100));
        clock.advance(ms(50), false);
        assert_eq!(clock.stamp(), Time(5));
    }

    #[test]
    fn a_pause_is_not_counted() {
        let mut clock = ClusterClock::start(Time(0), ms(0));
        clock.advance(ms(100), false);
        clock.advance(ms(60_000), false);
        assert_eq!(clock.stamp(), Time(100));
        clock.advance(ms(60_100), false);
        assert_eq!(clock.stamp(), Time(200));
    }

    #[test]
    fn stands_still_while_held() {
        let mut clock = ClusterClock::start(Time(0), ms(0));
        clock.advance(ms(100), true);
        clock.advance(ms(150), false);
        assert_eq!(clock.stamp(), Time(50));
    }

    #[test]
    fn lag_is_measured_for_one_entry_and_not_for_an_endless_stream() {
        let mut lag = Lag::default();
        // Always one entry behind, but each is applied within 10 ms.
        for step in 0..100 {
            assert!(!lag.update(step + 1, step, ms(step * 10)));
        }
        assert!(!lag.update(200, 100, ms(2_000)));
        assert!(!lag.update(300, 150, ms(2_200)));
        assert!(lag.update(300, 150, ms(2_201)));
        assert!(!lag.update(300, 200, ms(2_202)), "the position waited for is applied");
    }
}
