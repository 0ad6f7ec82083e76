//! Heartbeat interval, election timeout and the times that depend on them. All follow from the expected round
//! trip between two servers, and none adapts: openraft fixes the leader's lease at the start.
//!
//! | `--peer-round-trip` | heartbeat | lease | a silent leader is replaced after | a member is lost after |
//! |---|---|---|---|---|
//! | 50 ms | 0.1 s | 0.3 s | 0.45 to 0.6 s | 1 s |
//! | 180 ms, the default | 0.1 s | 0.81 s | 0.96 to 1.62 s | 1.62 s |
//! | 300 ms | 0.45 s | 1.35 s | 2 to 2.7 s | 4.5 s |

use std::time::Duration;

/// Default round trip. It gives the shortest lease that outlasts a pause of 0.7 s and a heartbeat interval, as in a
/// container that has used up its quota.
const ROUND_TRIP: Duration = Duration::from_millis(180);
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

    /// Expected round trip between two servers.
    pub fn round_trip(self) -> Duration {
        self.round_trip
    }

    /// Interval between two heartbeats of the leader. The next one also waits for the response to the last one.
    ///
    /// The times that clients wait for follow from it, such as readiness and the leader's window of writes. The default
    /// keeps them short, because most clusters that use it are on a LAN.
    pub fn heartbeat(self) -> Duration {
        if self.round_trip == ROUND_TRIP {
            HEARTBEAT_MIN
        } else {
            (self.round_trip * 3 / 2).max(HEARTBEAT_MIN)
        }
    }

    /// Time for which a follower refuses votes after a message of its leader. The leader takes writes for as long
    /// after it has sent a message that a majority has confirmed. That is up to two round trips ago.
    pub(crate) fn lease(self) -> Duration {
        (self.round_trip * 9 / 2).max(HEARTBEAT_MIN * 3)
    }

    /// Shortest random delay that openraft adds to the lease before a follower campaigns. The longest is another
    /// lease.
    pub(super) fn campaign_delay_min(self) -> Duration {
        self.heartbeat() * 3 / 2
    }

    /// Time between the campaigns of two followers whose leader has died. If the request of the first one doesn't
    /// arrive in it, they split the votes.
    pub(super) fn campaign_spacing(self) -> Duration {
        (self.heartbeat() / 2).max(self.round_trip * 3 / 4)
    }

    /// Election timeout. A follower without contact to a leader for this time may have campaigned. Another server
    /// that was silent for this time counts as not responding.
    pub(crate) fn election_timeout(self) -> Duration {
        (self.lease() + self.campaign_delay_min()).max(self.heartbeat() * 6)
    }

    /// Silence after which every follower has campaigned, and a connection is replaced.
    pub(crate) fn silence_max(self) -> Duration {
        self.lease() * 2
    }

    /// Silence that is no mere network glitch or pause: the lease.
    pub fn gap(self) -> Duration {
        self.lease()
    }

    /// Silence after which the leader considers a member lost, so that other servers run its checks. If the member
    /// was the leader, an election comes first. The checks then start spread over half a second.
    pub fn lost_after(self) -> Duration {
        self.silence_max().max(self.heartbeat() * 10)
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
    /// of another leader. So it alternates: it sends heartbeats for [`silence_max`](Self::silence_max), then none for
    /// as long. A pause of all followers that is shorter than an election timeout thus causes no election.
    pub(super) fn sends_heartbeats(self, unanswered: Duration) -> bool {
        let periods = unanswered.as_nanos() / self.silence_max().as_nanos();
        periods.is_multiple_of(2)
    }

    /// The shortest times.
    #[cfg(test)]
    pub(crate) fn for_lan() -> Self {
        Self { round_trip: Duration::from_millis(50) }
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
        let times = |timing: Timing| {
            let of = [Timing::heartbeat, Timing::lease, Timing::election_timeout, Timing::lost_after];
            (of.map(|time| time(timing).as_millis()), timing.unready_after().as_millis())
        };
        let of = |round_trip| times(Timing::for_round_trip(ms(round_trip)).unwrap());
        assert_eq!([of(0), of(50)], [([100, 300, 600, 1_000], 3_000); 2]);
        assert_eq!(times(Timing::default()), ([100, 810, 960, 1_620], 3_000));
        assert_eq!(of(150), ([225, 675, 1_350, 2_250], 6_750));
        assert_eq!(of(300), ([450, 1_350, 2_700, 4_500], 13_500));
        assert_eq!(Timing::for_round_trip(ms(1_001)), None);
    }

    #[test]
    fn a_leader_without_responses_pauses_heartbeats_periodically() {
        let sends = |unanswered| Timing::for_lan().sends_heartbeats(ms(unanswered));
        assert_eq!([0, 599, 1_200, 1_799].map(sends), [true; 4]);
        assert_eq!([600, 1_199, 1_800].map(sends), [false; 3]);
    }
}
