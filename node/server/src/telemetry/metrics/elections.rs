//! Recent elections and pauses of this server, with which `spine doctor` explains an unstable leader.

use std::{collections::VecDeque, time::Duration};

use spine_replica::metrics_sink::RaftEvent;

/// Time for which an event counts.
const RECENT: Duration = Duration::from_mins(15);
/// Most elections that are counted.
const ELECTIONS_MAX: usize = 1_000;

/// All times are those of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// Times at which a silent leader was replaced.
    times: VecDeque<Duration>,
    /// The longest recent pause. It hides the shorter ones that follow it while it counts.
    pause: Duration,
    paused_at: Duration,
}

impl Elections {
    pub(super) fn record(&mut self, event: RaftEvent, now: Duration) {
        match event {
            RaftEvent::LeaderReplaced => {
                self.times.truncate(ELECTIONS_MAX - 1);
                self.times.push_front(now);
            }
            RaftEvent::Paused(pause) if pause >= self.longest_pause(now) => {
                self.pause = pause;
                self.paused_at = now;
            }
            _ => {}
        }
    }

    pub(super) fn count(&self, now: Duration) -> usize {
        self.times.iter().take_while(|at| now < **at + RECENT).count()
    }

    pub(super) fn longest_pause(&self, now: Duration) -> Duration {
        if now < self.paused_at + RECENT { self.pause } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_elections_after_a_silence_count() {
        let mut elections = Elections::default();
        let minute = Duration::from_mins;
        for (at, event) in [
            (0, RaftEvent::LeaderReplaced),
            (1, RaftEvent::Paused(minute(2))),
            (9, RaftEvent::NewLeader),
            (9, RaftEvent::Paused(minute(1))),
            (10, RaftEvent::LeaderReplaced),
        ] {
            elections.record(event, minute(at));
        }
        let seen = |at| (elections.count(minute(at)), elections.longest_pause(minute(at)));
        assert_eq!([10, 15, 25].map(seen), [(2, minute(2)), (1, minute(2)), (0, minute(0))]);
    }
}
