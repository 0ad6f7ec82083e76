//! Detection of servers that have failed, and of those that are alive again.
//!
//! The state assigns the checks of a failed server to others, and refuses reports from an earlier assignment. A check
//! keeps its status until the new server has run it. Invariant: no service leaves the lists because a server died.

use std::{collections::BTreeMap, time::Duration};

use spine_core::{MemberReport, MemberStatus, State};

use crate::raft::Timing;

/// Time at which the leader last received an answer from each server, by its own monotonic clock. Servers
/// that have not answered since it leads are missing.
pub type LastContacts = BTreeMap<u64, Duration>;

/// Tracks which servers still answer the leader. Reports one as failed after [`Timing::lost_after`] of
/// silence.
#[derive(Clone, Debug)]
pub(super) struct FailureDetector {
    /// Node id of this server, which always counts as alive.
    node: u64,
    timing: Timing,
    /// Silence before this moment is ignored, because this node had just become leader or was paused.
    silence_counts_from: Duration,
    /// Time of the last check.
    last_check: Duration,
    /// Time at which each member was first seen in the state.
    first_seen: BTreeMap<u64, Duration>,
    /// Time since when each failed server answers again without a gap.
    answering_since: BTreeMap<u64, Duration>,
}

impl FailureDetector {
    /// Creates the detector of a leader that begins at `now` of the monotonic clock.
    pub(super) fn new(node: u64, timing: Timing, now: Duration) -> Self {
        Self {
            node,
            timing,
            silence_counts_from: now,
            last_check: now,
            first_seen: BTreeMap::new(),
            answering_since: BTreeMap::new(),
        }
    }

    /// Returns a change of a server's status, if there is one. To be called much more often than once in an
    /// election timeout.
    pub(super) fn check(
        &mut self,
        state: &State,
        heard: &LastContacts,
        now: Duration,
    ) -> Option<MemberReport> {
        if now.saturating_sub(self.last_check) > self.timing.election_timeout() {
            self.silence_counts_from = now;
            self.answering_since.clear();
        }
        self.last_check = now;
        self.first_seen.retain(|id, _| state.members().any(|member| member.id == *id));
        let mut report = None;
        for member in state.members() {
            let present = state.liveness_of(&member.name).status;
            let status = match present {
                _ if member.id == self.node => MemberStatus::Alive,
                MemberStatus::Alive => self.status_of_alive(member.id, heard, now),
                MemberStatus::Failed => self.status_of_failed(member.id, heard, now),
            };
            // All members are checked, because the time since a server answers again is measured here.
            if status != present && report.is_none() {
                report = Some(MemberReport { name: member.name.clone(), id: member.id, status });
            }
        }
        report
    }

    fn status_of_alive(&mut self, id: u64, heard: &LastContacts, now: Duration) -> MemberStatus {
        self.answering_since.remove(&id);
        // A server that has just joined is in the state before the leader next updates its list of answers.
        let first_seen = *self.first_seen.entry(id).or_insert(now);
        let heard = heard.get(&id).copied().unwrap_or_default();
        let heard = heard.max(self.silence_counts_from).max(first_seen);
        if now.saturating_sub(heard) > self.timing.lost_after() {
            MemberStatus::Failed
        } else {
            MemberStatus::Alive
        }
    }

    fn status_of_failed(&mut self, id: u64, heard: &LastContacts, now: Duration) -> MemberStatus {
        let gap = heard.get(&id).is_none_or(|heard| now.saturating_sub(*heard) > self.timing.gap());
        if gap {
            self.answering_since.remove(&id);
            return MemberStatus::Failed;
        }
        // Meanwhile the server catches up with the log, and an unstable connection doesn't move its checks
        // more often. A server that was restarted announces itself when it has caught up.
        let since = *self.answering_since.entry(id).or_insert(now);
        if now.saturating_sub(since) >= self.timing.lost_after() {
            MemberStatus::Alive
        } else {
            MemberStatus::Failed
        }
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Member, NodeName};

    use super::*;
    use crate::leader::applied::apply;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn detector(now: Duration) -> FailureDetector {
        FailureDetector::new(1, Timing::for_lan(), now)
    }

    fn three() -> State {
        let mut state = State::new();
        for id in 1..=3_u64 {
            let member = Member {
                name: NodeName::parse(&format!("n{id}")).unwrap(),
                id,
                node_uuid: format!("uuid-{id}").into(),
                host: "127.0.0.1".into(),
                peer_address: "".into(),
                http_address: "".into(),
                grpc_address: "".into(),
                version: "0.1.0".into(),
                rules: 1,
            };
            apply(&mut state, Command::MemberUp(member));
        }
        state
    }

    fn report(id: u64, status: MemberStatus) -> MemberReport {
        MemberReport { name: NodeName::parse(&format!("n{id}")).unwrap(), id, status }
    }

    /// Checks every 50 ms. Returns the first report and its time. `heard` gives the time of the last answer
    /// of servers 2 and 3.
    fn first_report(
        detector: &mut FailureDetector,
        state: &State,
        from: u64,
        heard: impl Fn(u64) -> [Option<u64>; 2],
    ) -> Option<(u64, MemberReport)> {
        (from..from + 5_000).step_by(50).find_map(|now| {
            let ids = [2, 3].into_iter().zip(heard(now));
            let heard = ids.filter_map(|(id, at)| Some((id, ms(at?)))).collect();
            detector.check(state, &heard, ms(now)).map(|report| (now, report))
        })
    }

    #[test]
    fn a_silent_server_has_failed_after_a_second() {
        let mut detector = detector(ms(0));
        let said = first_report(&mut detector, &three(), 0, |now| [Some(now), Some(now.min(2_000))]);
        assert_eq!(said, Some((3_050, report(3, MemberStatus::Failed))));
    }

    #[test]
    fn a_new_leader_gives_all_servers_time_to_answer() {
        let mut detector = detector(ms(60_000));
        let said = first_report(&mut detector, &three(), 60_000, |now| [Some(now), None]);
        assert_eq!(said, Some((61_050, report(3, MemberStatus::Failed))));
    }

    #[test]
    fn a_server_that_joins_has_time_to_answer() {
        let mut detector = detector(ms(0));
        assert_eq!(first_report(&mut detector, &State::new(), 0, |_| [None, None]), None);
        let said = first_report(&mut detector, &three(), 5_000, |now| {
            [Some(now), Some(now).filter(|now| *now >= 5_900)]
        });
        assert_eq!(said, None);
    }

    #[test]
    fn no_server_has_failed_right_after_a_pause_of_the_leader() {
        let (mut detector, state) = (detector(ms(0)), three());
        assert_eq!(detector.check(&state, &LastContacts::new(), ms(500)), None);
        let said = first_report(&mut detector, &state, 10_000, |now| [(now >= 10_200).then_some(now), None]);
        assert_eq!(said, Some((11_050, report(3, MemberStatus::Failed))));
    }

    #[test]
    fn a_failed_server_is_alive_after_a_second_of_answers_without_a_gap() {
        let (mut detector, mut state) = (detector(ms(0)), three());
        apply(&mut state, Command::MemberStatus(report(3, MemberStatus::Failed)));
        // It answers at first, then not for half a second, then all the time.
        let heard = |now: u64| match now {
            0..=1_000 | 1_500.. => now,
            _ => 1_000,
        };
        let said = first_report(&mut detector, &state, 600, |now| [Some(now), Some(heard(now))]);
        assert_eq!(said, Some((2_500, report(3, MemberStatus::Alive))));
    }

    #[test]
    fn a_leader_that_counted_as_failed_is_alive() {
        let mut state = three();
        apply(&mut state, Command::MemberStatus(report(1, MemberStatus::Failed)));
        let said = detector(ms(0)).check(&state, &LastContacts::new(), ms(0));
        assert_eq!(said, Some(report(1, MemberStatus::Alive)));
    }
}
