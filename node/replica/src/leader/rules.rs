//! Raise of the feature level. It is due once every member has run a release that knows a newer one for some
//! days, or when an operator asks for it.
//!
//! After a raise, a downgrade is no longer possible: a release that doesn't know the new level can't read the
//! log. The wait before it is measured in cluster time, from the moment when the last member first ran its
//! release. Each member records that moment on its own disk and reports it to the other servers
//! ([`condition`](crate::condition)). So the wait continues if the leader changes, or a member is restarted
//! or away. A cluster that this release founds was never run by an older one, so its first entry raises the
//! feature level. `node/decisions/0015-upgrades.md` explains the reasons.

use std::{collections::BTreeMap, fmt, time::Duration};

use spine_core::{Index, Member, MemberStatus, RULES_KNOWN, RULES_MIN, State, Time};
use spine_registry::upgrade::UpgradeStatus;

use super::View;
use crate::condition::ReleaseRun;

/// Time for which a newer feature level is held back although all members know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RulesHold {
    /// The level is raised when all members have run a release that knows it for this time.
    For(Duration),
    /// The level is not raised while this node leads, unless an operator asks for it.
    Always,
}

impl Default for RulesHold {
    /// A week: long enough to see a fault that shows on some days only, while a downgrade is still possible.
    fn default() -> Self {
        Self::For(Duration::from_hours(7 * 24))
    }
}

impl RulesHold {
    /// Time for which the feature level is held back; `None`: until an operator raises it.
    pub fn duration(self) -> Option<Duration> {
        match self {
            Self::For(hold) => Some(hold),
            Self::Always => None,
        }
    }
}

/// Decides when a leader raises the feature level.
#[derive(Clone, Copy, Debug)]
pub(super) struct LevelRaiser {
    hold: RulesHold,
    /// Newest feature level that all founders of the cluster know; 0 if unknown.
    founded_with: u32,
}

impl LevelRaiser {
    pub(super) fn new(hold: RulesHold, founded_with: u32) -> Self {
        Self { hold, founded_with }
    }

    /// Feature level for a state that [awaits its migration](State::awaits_migration). Nothing holds it back, because
    /// no older release takes part (`startup/migration.rs`). Old data gets the lowest level that is served, so that
    /// the previous release can still read it.
    pub(super) fn first(self, state: &State) -> u32 {
        if state.index() == Index(0) { self.founded_with.clamp(RULES_MIN, RULES_KNOWN) } else { RULES_MIN }
    }

    /// Feature level to raise to now, if there is one.
    pub(super) fn due(self, view: View<'_>) -> Option<u32> {
        let in_force = view.state.rules();
        let RulesHold::For(hold) = self.hold else {
            return None;
        };
        if !newer_level_waits(view.state) {
            return None;
        }
        let servers = Servers { state: view.state, members: view.members, releases: view.releases };
        let rules = servers.known_by_all().min(RULES_KNOWN);
        let since = servers.run_since(rules).filter(|_| rules > in_force)?;
        (view.time.since(since).duration() >= hold).then_some(rules)
    }
}

/// Returns whether this release knows a newer feature level than the one in force.
pub(super) fn newer_level_waits(state: &State) -> bool {
    state.rules() < RULES_KNOWN
}

/// Members and their releases, which decide whether the feature level can be raised.
#[derive(Clone, Copy, Debug)]
pub struct Servers<'a> {
    /// State in which each member has recorded the feature level that it knows.
    pub state: &'a State,
    /// Names of the members by the log.
    pub members: &'a BTreeMap<u64, String>,
    /// Release data of the members, as far as they have reported it.
    pub releases: &'a BTreeMap<u64, ReleaseRun>,
}

/// Reason why a newer feature level waits for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RaiseBlocker<'a> {
    /// The member's release doesn't know them.
    OlderRelease(&'a Member),
    /// The member has joined and not announced yet which feature level it knows.
    NotAnnounced,
    /// The member has failed, and may return with an older release.
    NotAlive,
    /// The member hasn't reported yet since when it runs its release.
    StartUnknown,
}

impl<'a> Servers<'a> {
    /// Newest feature level that every member knows; 0 while one hasn't announced yet which it knows.
    pub(crate) fn known_by_all(self) -> u32 {
        let known = self.members.keys().map(|id| self.known_by(*id));
        known.min().unwrap_or(0)
    }

    /// Status of the upgrade at `now`. The leader holds a newer feature level back for `hold`; `None`: until
    /// an operator raises it.
    pub fn status(self, hold: Option<Duration>, now: Time) -> UpgradeStatus {
        let rules = self.state.rules();
        let mut next_rules = self.known_by_all();
        if next_rules <= rules {
            let known = self.members.keys().map(|id| self.known_by(*id));
            next_rules = known.max().unwrap_or(0).max(rules);
        }
        let mut status = UpgradeStatus { rules, next_rules, ..UpgradeStatus::default() };
        if next_rules == rules {
            return status;
        }
        let held = self.members.iter().filter_map(|(id, name)| {
            let blocker = self.blocker(*id, next_rules)?;
            Some(format!("{name} {blocker}").into())
        });
        status.held_by = held.collect();
        status.final_in = self.run_since(next_rules).zip(hold).map(|(since, hold)| {
            let passed = now.since(since).duration();
            hold.saturating_sub(passed)
        });
        status
    }

    /// Cluster time at which the last member first ran a release that knows this feature level; `None` while
    /// it waits for a member.
    fn run_since(self, rules: u32) -> Option<Time> {
        if self.members.keys().any(|id| self.blocker(*id, rules).is_some()) {
            return None;
        }
        let since = self.members.keys().filter_map(|id| self.releases.get(id)?.since);
        since.max()
    }

    /// Reason why this feature level waits for a member, if it does.
    fn blocker(self, id: u64, rules: u32) -> Option<RaiseBlocker<'a>> {
        let Some(member) = self.member(id) else {
            return Some(RaiseBlocker::NotAnnounced);
        };
        if member.rules < rules {
            return Some(RaiseBlocker::OlderRelease(member));
        }
        if self.state.liveness_of(&member.name).status != MemberStatus::Alive {
            return Some(RaiseBlocker::NotAlive);
        }
        let since = self.releases.get(&id).and_then(|release| release.since);
        since.is_none().then_some(RaiseBlocker::StartUnknown)
    }

    fn known_by(self, id: u64) -> u32 {
        self.member(id).map_or(0, |member| member.rules)
    }

    fn member(self, id: u64) -> Option<&'a Member> {
        let mut members = self.state.members().map(|member| &**member);
        members.find(|member| member.id == id)
    }
}

impl fmt::Display for RaiseBlocker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OlderRelease(member) => write!(f, "runs {}: upgrade it", member.version),
            Self::NotAnnounced => write!(f, "has just joined: wait until it is ready"),
            Self::NotAlive => write!(f, "is away: start it, or remove it (`spine members remove`)"),
            Self::StartUnknown => {
                write!(f, "hasn't reported yet since when it runs its release: wait a moment")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, MemberReport, NodeName, WallTime};

    use super::*;
    use crate::leader::{LastContacts, applied::apply};

    static NO_ANSWERS: LastContacts = LastContacts::new();
    const DAY: Duration = Duration::from_hours(24);

    fn name(id: u64) -> NodeName {
        NodeName::parse(&format!("n{id}")).unwrap()
    }

    fn day(day: u64) -> Time {
        Time(day * 24 * 3_600_000)
    }

    /// Cluster of three, as its leader sees it.
    struct Cluster {
        state: State,
        members: BTreeMap<u64, String>,
        releases: BTreeMap<u64, ReleaseRun>,
    }

    impl Cluster {
        /// Creates a cluster in which all members know feature level 2, which is in force.
        fn new() -> Self {
            let mut cluster = Self {
                state: State::new(),
                members: (1..=3).map(|id| (id, format!("n{id}"))).collect(),
                releases: BTreeMap::new(),
            };
            (1..=3).for_each(|id| cluster.runs(id, 2, None));
            apply(&mut cluster.state, Command::RulesRaise(2));
            cluster
        }

        /// Starts a server that announces which feature level it knows, and reports since when it runs its
        /// release.
        fn runs(&mut self, id: u64, rules: u32, since: Option<Time>) {
            let member = Member {
                name: name(id),
                id,
                node_uuid: format!("uuid-{id}").into(),
                host: "127.0.0.1".into(),
                peer_address: "".into(),
                http_address: "".into(),
                grpc_address: "".into(),
                version: format!("0.{rules}.0").into(),
                rules,
            };
            apply(&mut self.state, Command::MemberUp(member));
            self.releases.insert(id, ReleaseRun { since, hold: None });
        }

        fn status_of(&mut self, id: u64, status: MemberStatus) {
            let name = name(id);
            apply(&mut self.state, Command::MemberStatus(MemberReport { name, id, status }));
        }

        fn due(&self, hold: RulesHold, time: Time) -> Option<u32> {
            LevelRaiser::new(hold, 0).due(View {
                state: &self.state,
                time,
                wall: WallTime(0),
                now: Duration::ZERO,
                renewal_batches: 0,
                lags: false,
                heard: &NO_ANSWERS,
                members: &self.members,
                releases: &self.releases,
                root_key: None,
            })
        }

        fn status(&self, time: Time) -> (u32, u32, Option<Duration>, Vec<String>) {
            let servers = Servers { state: &self.state, members: &self.members, releases: &self.releases };
            let UpgradeStatus { rules, next_rules, final_in, held_by } =
                servers.status(RulesHold::default().duration(), time);
            let held_by = held_by.iter().map(ToString::to_string).collect();
            (rules, next_rules, final_in, held_by)
        }
    }

    #[test]
    fn rules_are_raised_a_week_after_the_last_server_first_ran_the_new_release() {
        let hold = RulesHold::default();
        let mut cluster = Cluster::new();
        assert_eq!(cluster.status(day(9)), (2, 2, None, vec![]));
        cluster.runs(1, 3, Some(day(10)));
        cluster.runs(3, 3, Some(day(12)));
        assert_eq!(cluster.due(hold, day(99)), None);
        let held = vec!["n2 runs 0.2.0: upgrade it".to_owned()];
        assert_eq!(cluster.status(day(99)), (2, 3, None, held));
        cluster.runs(2, 3, Some(day(11)));
        assert_eq!(cluster.due(hold, Time(day(19).0 - 1)), None);
        assert_eq!(cluster.status(day(13)), (2, 3, Some(6 * DAY), vec![]));
        assert_eq!(cluster.due(hold, day(19)), Some(3));
        assert_eq!(cluster.due(RulesHold::For(Duration::ZERO), day(12)), Some(3));
        assert_eq!(cluster.due(RulesHold::Always, day(99)), None);
        apply(&mut cluster.state, Command::RulesRaise(3));
        assert_eq!(cluster.due(hold, day(99)), None);
        assert_eq!(cluster.status(day(99)), (3, 3, None, vec![]));
    }

    #[test]
    fn a_downgrade_begins_the_wait_anew_and_an_absence_does_not() {
        let hold = RulesHold::default();
        let mut cluster = Cluster::new();
        (1..=3).for_each(|id| cluster.runs(id, 3, Some(day(10))));
        cluster.runs(2, 2, None);
        assert_eq!(cluster.due(hold, day(17)), None);
        cluster.runs(2, 3, Some(day(16)));
        assert_eq!(cluster.due(hold, day(22)), None);
        // It is away when the wait ends, and may return with the older release.
        cluster.status_of(3, MemberStatus::Failed);
        assert_eq!(cluster.due(hold, day(23)), None);
        let (.., held_by) = cluster.status(day(23));
        assert!(held_by.len() == 1 && held_by[0].starts_with("n3 is away"), "{held_by:?}");
        cluster.status_of(3, MemberStatus::Alive);
        assert_eq!(cluster.due(hold, day(23)), Some(3));
    }

    #[test]
    fn a_member_without_release_data_holds_the_rules_back() {
        let hold = RulesHold::default();
        let mut cluster = Cluster::new();
        (1..=3).for_each(|id| cluster.runs(id, 3, Some(day(1))));
        cluster.members.insert(4, "n4".to_owned());
        assert_eq!(cluster.due(hold, day(20)), None);
        cluster.runs(4, 3, None);
        assert_eq!(cluster.due(hold, day(20)), None);
        cluster.runs(4, 3, Some(day(13)));
        assert_eq!(cluster.due(hold, day(20)), Some(3));
        cluster.members.clear();
        assert_eq!(cluster.due(hold, day(20)), None, "who is a member is not known");
    }

    #[test]
    fn rules_are_raised_no_further_than_this_release_knows() {
        let mut cluster = Cluster::new();
        (1..=3).for_each(|id| cluster.runs(id, RULES_KNOWN + 1, Some(day(1))));
        assert_eq!(cluster.due(RulesHold::default(), day(8)), Some(RULES_KNOWN));
    }

    #[test]
    fn a_cluster_begins_with_the_rules_of_its_founders() {
        let first =
            |state: &State, founded_with| LevelRaiser::new(RulesHold::Always, founded_with).first(state);
        let mut state = State::new();
        assert_eq!(first(&state, RULES_KNOWN), RULES_KNOWN);
        assert_eq!(first(&state, RULES_MIN), RULES_MIN, "one founder knows no newer ones");
        assert_eq!(first(&state, 0), RULES_MIN, "an older release has founded it");
        apply(&mut state, Command::Pulse);
        assert_eq!(first(&state, RULES_KNOWN), RULES_MIN, "the data of a single server is old");
    }
}
