//! Heartbeat interval, election timeout and the times that depend on them. All follow from the longest round
//! trip between two servers.

use std::time::Duration;

/// Default round trip: twice what is common within a region.
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// Longest supported round trip. With a longer one, a lost server would be noticed only after more than 15 s.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// Shortest heartbeat interval. Shorter ones cost processor time and detect a lost server hardly earlier.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

/// Times by which the servers of a cluster detect that another one is lost.
///
/// Servers of one cluster may have different times. The leader then sends heartbeats at the shortest interval
/// that any member needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    round_trip: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self::for_round_trip(ROUND_TRIP).expect("the default is in range")
    }
}

impl Timing {
    /// Times for a round trip of up to `round_trip`. `None` if that is longer than one second.
    pub fn for_round_trip(round_trip: Duration) -> Option<Self> {
        (round_trip <= ROUND_TRIP_MAX).then_some(Self { round_trip })
    }

    /// Longest expected round trip between two servers.
    pub fn round_trip(self) -> Duration {
        self.round_trip
    }

    /// Interval between two heartbeats of the leader. A heartbeat without a response within this time counts
    /// as lost.
    pub fn heartbeat(self) -> Duration {
        (self.round_trip * 3 / 2).max(HEARTBEAT_MIN)
    }

    /// Shortest and longest random delay that openraft adds to the leader lease before a follower campaigns.
    /// The longest one is also the length of the lease.
    pub(super) fn campaign_after(self) -> (Duration, Duration) {
        (self.heartbeat() * 3 / 2, self.heartbeat() * 3)
    }

    /// Election timeout. A follower without contact to a leader for this time campaigns. Another server that
    /// was silent for this time counts as not responding.
    pub fn election_timeout(self) -> Duration {
        self.heartbeat() * 6
    }

    /// Silence that is no mere network glitch: three heartbeats were lost.
    pub fn gap(self) -> Duration {
        self.heartbeat() * 3
    }

    /// Silence after which the leader considers a member lost. Another server must run the member's checks
    /// within 3 s of its failure. If the member was the leader, an election comes first. The checks then
    /// start spread over half a second.
    pub fn lost_after(self) -> Duration {
        self.heartbeat() * 10
    }

    /// Time after which a server without a leader, or a leader without a majority, stops serving. Unless the
    /// disks are very slow, even several elections in a row are over by then, and clients still wait.
    pub fn unready_after(self) -> Duration {
        self.heartbeat() * 30
    }

    /// Returns true if a leader should send heartbeats when no majority has responded for the time
    /// `unanswered`.
    ///
    /// Its messages may still arrive while the responses are lost. Heartbeats would then prevent the election
    /// of another leader. So it alternates: it sends heartbeats for one election timeout, then none for one
    /// election timeout. A pause of all followers that is shorter than an election timeout thus causes no
    /// election.
    pub(super) fn sends_heartbeats(self, unanswered: Duration) -> bool {
        let timeouts = unanswered.as_nanos() / self.election_timeout().as_nanos();
        timeouts.is_multiple_of(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn times_grow_with_the_round_trip_above_a_minimum() {
        let timing = |round_trip| Timing::for_round_trip(ms(round_trip)).unwrap();
        assert_eq!(timing(0).heartbeat(), Timing::default().heartbeat());
        assert_eq!(Timing::default().election_timeout(), ms(600));
        assert_eq!(timing(300).heartbeat(), ms(450));
        assert_eq!(timing(300).election_timeout(), ms(2_700));
        assert_eq!(Timing::for_round_trip(ms(1_001)), None);
    }

    #[test]
    fn a_leader_without_responses_pauses_heartbeats_periodically() {
        let sends = |unanswered| Timing::default().sends_heartbeats(ms(unanswered));
        assert_eq!([0, 599, 1_200, 1_799].map(sends), [true; 4]);
        assert_eq!([600, 1_199, 1_800].map(sends), [false; 3]);
    }
}
