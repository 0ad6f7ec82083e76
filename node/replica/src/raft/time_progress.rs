//! Progress of cluster time as this node has seen it. From that a new leader knows whether it follows an
//! outage or a mere election.
//!
//! Contact with the former leader doesn't tell: that leader may have had no majority.

use std::ops::Range;

use tokio::time::Instant;

use super::Timing;

/// Tracks when cluster time was seen to advance.
#[derive(Debug, Default)]
pub(super) struct TimeProgress {
    /// Last cluster time seen, in milliseconds.
    last_ms: Option<u64>,
    /// First and last advance since the last outage.
    running: Option<Range<Instant>>,
}

impl TimeProgress {
    /// Records a cluster time of a leader. 0 means that its clock hasn't begun.
    pub(super) fn record(&mut self, time_ms: u64, now: Instant, timing: Timing) {
        if time_ms > 0 && self.last_ms.replace(time_ms).is_some_and(|last| last < time_ms) {
            let unbroken = self.running.take().filter(|running| now - running.end < timing.unready_after());
            self.running = Some(unbroken.map_or(now, |running| running.start)..now);
        }
    }

    /// Returns true unless cluster time was running until an election ago.
    pub(super) fn follows_outage(&self, now: Instant, timing: Timing) -> bool {
        self.running.as_ref().is_none_or(|running| {
            // A server that was paused receives the last messages from before the outage all at once.
            let is_burst = running.end - running.start < timing.gap();
            is_burst || now - running.end >= timing.unready_after()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Judges at `now` after messages, each with its arrival and its cluster time.
    fn follows_outage(messages: impl IntoIterator<Item = (u64, u64)>, now: u64) -> bool {
        let (mut progress, start) = (TimeProgress::default(), Instant::now());
        for (at, time_ms) in messages {
            progress.record(time_ms, start + Duration::from_millis(at), Timing::for_lan());
        }
        progress.follows_outage(start + Duration::from_millis(now), Timing::for_lan())
    }

    #[test]
    fn an_election_is_no_outage_but_a_start_a_silence_and_a_standing_clock_are() {
        let running = || (1..=50).map(|beat| (beat * 100, beat * 100));
        assert!(!follows_outage(running(), 7_900));
        assert!(follows_outage(running(), 8_000));
        assert!(follows_outage([], 0));
        let standing = (51..=100).map(|beat| (beat * 100, 5_000));
        assert!(follows_outage(running().chain(standing), 10_500));
        let delayed = [(20_000, 5_100), (20_001, 5_200)];
        assert!(follows_outage(running().chain(delayed), 20_700));
    }
}
