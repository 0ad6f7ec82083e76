//! Outages: times in which the leader can't commit, because no majority answers or no majority's disk writes.
//!
//! ```text
//!  Serving ──► Interrupted ──► Extending ──► Serving
//!              no commit       deadlines that are near are extended
//! ```
//!
//! Cluster time runs only while the leader serves, and nothing expires at other times. This module only
//! decides, from what it is given. [`State::extensions`] says whose deadlines are extended.
//!
//! Invariants: a pulse waits until a majority has answered after the earliest deadline; outages extend a deadline
//! once between two renewals.

use std::time::Duration;

use spine_core::{ExtensionCursor, RenewalRequest, State, Time};

use super::clock::ClusterClock;
use crate::raft::Timing;

/// Signs of an outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delays {
    /// Time since a majority last confirmed the leader. `None` if none has yet.
    pub(super) silence: Option<Duration>,
    /// Time for which entries have been in flight without a result of any of them.
    pub(super) stall: Duration,
    /// Set if applying lags behind the commit index.
    pub(super) lags: bool,
}

/// Cluster time of one leadership, and its outages.
#[derive(Debug)]
pub(super) struct OutageClock {
    clock: ClusterClock,
    timing: Timing,
    phase: Phase,
    /// Monotonic time of the last update, and of the last confirmation by a majority.
    now: Duration,
    confirmed_at: Duration,
    has_extensions_in_flight: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    Interrupted,
    /// Commits are possible again. `None` once the last extensions are proposed.
    Extending(Option<ExtensionCursor>),
}

impl OutageClock {
    /// Continues from `time`, at `now` of the monotonic clock.
    pub(super) fn start(time: Time, timing: Timing, now: Duration) -> Self {
        Self {
            clock: ClusterClock::start(time, now),
            timing,
            phase: Phase::Serving,
            now,
            confirmed_at: now,
            has_extensions_in_flight: false,
        }
    }

    /// Records that this leadership follows an outage.
    pub(super) fn follow_outage(&mut self) {
        // The former leader has counted at most this much before it noticed the outage.
        self.clock.discount(self.timing.election_timeout());
        self.phase = Phase::Extending(Some(ExtensionCursor::default()));
    }

    /// Advances the time to `now`. To be called many times a second.
    pub(super) fn update(&mut self, now: Duration, Delays { silence, stall, lags }: Delays) {
        let before = self.confirmed_at;
        self.now = now;
        self.confirmed_at = silence.map_or(before, |silence| before.max(now.saturating_sub(silence)));
        // A gap between two confirmations is an outage that is over already, such as a pause of this process.
        let gap = self.silence().max(self.confirmed_at.saturating_sub(before));
        if gap > self.timing.election_timeout() || stall > self.timing.unready_after() {
            if self.phase == Phase::Serving {
                tracing::info!("nothing can be committed: cluster time stands still");
            }
            self.clock.discount_unconfirmed();
            self.phase = Phase::Interrupted;
        } else if self.phase == Phase::Interrupted {
            self.phase = Phase::Extending(Some(ExtensionCursor::default()));
        }
        self.clock.advance(now, lags || self.phase != Phase::Serving);
        self.clock.confirm(self.silence().max(stall));
    }

    /// Timestamp of an entry that is made now.
    pub(super) fn stamp(&self) -> Time {
        self.clock.stamp()
    }

    /// Returns true if the next deadline must not be ended yet. An outage may have begun that isn't noticed
    /// yet, so a deadline waits until a majority has confirmed the leader after it.
    pub(super) fn defers(&self, deadline: Option<Time>) -> bool {
        let now = self.stamp();
        let is_unconfirmed = |deadline: Time| deadline <= now && now < deadline.after(self.silence().into());
        self.phase != Phase::Serving || deadline.is_some_and(is_unconfirmed)
    }

    /// Returns true if extensions are to be proposed, or in flight.
    pub(super) fn is_extending(&self) -> bool {
        matches!(self.phase, Phase::Extending(_))
    }

    /// Returns the extensions to propose now, of at most `bytes_max`. The next ones follow after
    /// [`extensions_landed`](Self::extensions_landed).
    pub(super) fn extensions(&mut self, state: &State, bytes_max: u64) -> Option<Vec<RenewalRequest>> {
        if self.has_extensions_in_flight {
            return None;
        }
        if let Phase::Extending(Some(from)) = &self.phase {
            let batch = state.extensions(self.stamp(), from, bytes_max);
            self.phase = Phase::Extending(batch.next);
            if !batch.renewals.is_empty() {
                self.has_extensions_in_flight = true;
                return Some(batch.renewals);
            }
        }
        if self.phase == Phase::Extending(None) {
            tracing::info!("cluster time runs again");
            self.phase = Phase::Serving;
        }
        None
    }

    /// Records that the last extensions were applied, or `refused`.
    pub(super) fn extensions_landed(&mut self, refused: bool) {
        self.has_extensions_in_flight = false;
        if refused && self.is_extending() {
            // Those that were applied aren't found again.
            self.phase = Phase::Extending(Some(ExtensionCursor::default()));
        }
    }

    fn silence(&self) -> Duration {
        self.now.saturating_sub(self.confirmed_at)
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Entry, LeaseGrant, LeaseId, Request, Ttl, WallTime};

    use super::*;

    const LEASE: LeaseId = LeaseId(7);
    const STEP: u64 = 50;

    /// A leader with one lease that nobody renews.
    struct Leader {
        clock: OutageClock,
        state: State,
        now: u64,
        heard_at: u64,
        /// Time since when no entry is committed although the majority answers.
        stalled_at: Option<u64>,
    }

    impl Leader {
        fn with_lease(seconds: u64) -> Self {
            let clock = OutageClock::start(Time(0), Timing::for_lan(), Duration::ZERO);
            let mut leader = Self { clock, state: State::new(), now: 0, heard_at: 0, stalled_at: None };
            leader.apply(Command::LeaseGrant(LeaseGrant { id: LEASE, ttl: Ttl::seconds(seconds) }));
            leader
        }

        fn apply(&mut self, command: Command) {
            let requests = vec![Request::internal(command)];
            self.state.apply(&Entry { time: self.clock.stamp(), wall: WallTime(0), requests });
        }

        fn turn(&mut self, hears: bool) {
            self.now += STEP;
            if hears {
                self.heard_at = self.now;
            }
            let since = |at: u64| Duration::from_millis(self.now - at);
            let stall = self.stalled_at.map_or_default(since);
            self.clock.update(since(0), Delays { silence: Some(since(self.heard_at)), stall, lags: false });
            if let Some(renewals) = self.clock.extensions(&self.state, u64::MAX) {
                self.apply(Command::Renew(renewals));
                self.clock.extensions_landed(false);
            }
            // As if each pulse were committed in the end.
            let deadline = self.state.next_deadline();
            if deadline.is_some_and(|at| at <= self.clock.stamp()) && !self.clock.defers(deadline) {
                self.apply(Command::Pulse);
            }
        }

        fn run(&mut self, ms: u64, hears: bool) {
            (0..ms / STEP).for_each(|_| self.turn(hears));
        }

        fn has_lease(&self) -> bool {
            self.state.lease_deadline(LEASE).is_some()
        }

        /// Serves until the lease ends, and returns the time for that.
        fn lease_lasts(&mut self) -> u64 {
            let from = self.now;
            while self.has_lease() {
                self.turn(true);
            }
            self.now - from
        }
    }

    #[test]
    fn a_holder_keeps_the_time_that_it_had_when_the_majority_was_last_heard() {
        for outage in [700, 5_000, 100_000] {
            let mut leader = Leader::with_lease(60);
            leader.run(20_000, true);
            leader.run(outage, false);
            let left = leader.lease_lasts();
            assert!((40_000..=40_000 + 3 * STEP).contains(&left), "{left} after {outage}");
        }
    }

    #[test]
    fn a_deadline_between_the_loss_of_the_majority_and_its_notice_ends_nothing() {
        let mut leader = Leader::with_lease(5);
        leader.run(4_900, true);
        leader.run(3_000, false);
        assert!(leader.lease_lasts() >= 5_000);
    }

    #[test]
    fn a_short_silence_is_no_outage() {
        let mut leader = Leader::with_lease(5);
        leader.run(1_000, true);
        leader.run(500, false);
        assert_eq!(leader.lease_lasts(), 3_500);
    }

    #[test]
    fn disks_that_commit_nothing_are_an_outage() {
        let mut leader = Leader::with_lease(60);
        leader.stalled_at = Some(0);
        leader.run(100_000, true);
        leader.stalled_at = None;
        assert!(leader.lease_lasts() >= 60_000);
    }

    #[test]
    fn a_flapping_majority_extends_a_dead_holders_lease_once() {
        for up in [300, 1_000, 4_000] {
            let mut leader = Leader::with_lease(5);
            let mut served = 0;
            while leader.has_lease() {
                leader.run(up, true);
                served += up;
                leader.run(2_000, false);
                // The turns that notice the return count as outage.
                assert!(served <= 16_000, "it lives on with {up} ms of service between the outages");
            }
            assert!(served >= up + 5_000, "{served}");
        }
    }

    #[test]
    fn refused_extensions_are_proposed_again_before_anything_expires() {
        let Leader { mut clock, state, .. } = Leader::with_lease(5);
        clock.follow_outage();
        let first = clock.extensions(&state, u64::MAX);
        assert!(first.is_some() && clock.extensions(&state, u64::MAX).is_none());
        clock.extensions_landed(true);
        assert_eq!(clock.extensions(&state, u64::MAX), first);
        assert!(clock.defers(None));
    }
}
