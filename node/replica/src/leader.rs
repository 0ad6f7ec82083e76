//! Duties of a leader: it marks servers as failed or alive, ends what has expired, keeps cluster time in the
//! log current, compacts history, and raises the feature level.
//!
//! The task that submits entries calls [`Duties::due`] many times a second. This module only decides, from
//! what it is given.

#[cfg(test)]
mod applied;
mod audit;
mod forgetting;
mod governance;
mod history;
mod liveness;
mod quota;
mod rules;

use std::{collections::BTreeMap, time::Duration};

use spine_core::{Command, GovernanceChange, Index, MemberName, MemberStatus, State, Time, Ttl, WallTime};
use spine_registry::memory::MemoryLimit;

use self::{
    forgetting::Forgetting,
    history::Compaction,
    liveness::FailureDetector,
    rules::{LevelRaiser, newer_level_waits},
};
pub use self::{
    governance::{ConfiguredGovernance, ManagementToken},
    history::{HISTORY_BYTES_MIN, HistoryCeiling, HistoryKept, REVISIONS_MIN},
    liveness::LastContacts,
    quota::Quota,
    rules::{RulesHold, Servers},
};
use crate::{
    condition::{ReleaseRun, root_key::RootKeyRequest},
    raft::Timing,
};

/// Longest time without an entry while any deadline exists. After a restart of all voters, cluster time
/// continues from the last entry.
pub(crate) const ENTRY_EVERY: Duration = Duration::from_secs(5);
/// Longest time without an entry while old versions of keys are being deleted. Each entry deletes some of them, so
/// empty ones are made if there are no others.
const SWEEP_EVERY: Duration = Duration::from_millis(50);
/// Time from the application of one such empty entry to the next one, as a multiple of the time that it took. So fast
/// servers sweep for a third of their time, and a follower that is three times as slow as the leader keeps up.
const SWEEP_PAUSE_FACTOR: u32 = 2;
/// Longest time without an entry while a newer feature level waits. That wait is measured in cluster time,
/// which continues from the last entry after a restart of all voters.
const STAMP_EVERY: Duration = Duration::from_mins(10);

/// Shortest time between two pulses. Deadlines within this time of each other are ended by one pulse. It is a
/// fraction of the delay that deadlines may have.
const PULSE_EVERY: Duration = Duration::from_millis(50);
/// Number of deadlines that renewals have moved, from which a pulse sorts them in although nothing is due. One
/// pulse can do that, and end rows besides.
const MOVED_DEADLINES_MAX: usize = 512;
/// Longest time for which fewer of them wait for that. In a large fleet one is reached all the time.
const MOVED_DEADLINES_WAIT: Ttl = Ttl::seconds(1);
/// Shortest time between two searches among them that find nothing due.
const SEARCH_EVERY: Ttl = Ttl(20);
/// An entry that continues the work of a pulse holds one pulse for each such time that the last entry took.
/// Entries are thus as short as ending 20,000 rows a second allows. They grow with a slow processor, a slow
/// disk or a long distance.
const TIME_PER_PULSE: Duration = Duration::from_millis(6);

/// Settings of a node for the time in which it leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Part of the keys' history that is kept.
    pub history: HistoryKept,
    /// Limits up to which more is kept for clients of etcd's API. `None`: no more is kept.
    pub history_ceiling: Option<HistoryCeiling>,
    /// True if this server serves etcd's API.
    pub serves_etcd: bool,
    /// Time for which a newer feature level is held back.
    pub rules_hold: RulesHold,
    /// Newest feature level that all founders of the cluster know; 0 if unknown.
    pub founded_with: u32,
    /// Largest size of the state.
    pub quota: Quota,
    /// Limits that the operator has given, and that the memory therefore doesn't lower.
    pub given: GivenLimits,
    /// Times after which a silent member counts as failed.
    pub timing: Timing,
    /// Mode and first management token of a new cluster.
    pub governance: ConfiguredGovernance,
}

impl Policy {
    /// Memory that the live part of a state may take, if most voters have `memory`. `None` under a quota.
    pub(crate) fn state_capacity(&self, state: &State, memory: Option<MemoryLimit>) -> Option<u64> {
        let has_quota = self.given.quota || Quota(state.quota()) != Quota::default();
        memory.filter(|_| !has_quota).map(MemoryLimit::state_capacity)
    }
}

/// Limits of the state that an operator has given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GivenLimits {
    /// The quota.
    pub quota: bool,
    /// The bytes of the history.
    pub history_bytes: bool,
}

/// View of a leader when it checks which duty is due.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// Newest applied state.
    pub state: &'a State,
    /// Cluster time.
    pub time: Time,
    /// Wall time on which most members agree.
    pub wall: WallTime,
    /// Monotonic clock.
    pub now: Duration,
    /// Batches of renewals that are proposed and not applied yet.
    pub renewal_batches: usize,
    /// Set if nothing may expire: applying lags behind the commit index, or there may be an outage.
    pub lags: bool,
    /// Time of the last answer of each server.
    pub heard: &'a LastContacts,
    /// Names of the members by the log, including those that are being added or removed. Empty: unknown.
    pub members: &'a BTreeMap<u64, String>,
    /// Release data of the servers, as far as they have reported it.
    pub releases: &'a BTreeMap<u64, ReleaseRun>,
    /// New key of the root authority that most voters request.
    pub root_key: Option<RootKeyRequest>,
}

/// Action that a leader must take now.
#[derive(Clone, Debug, PartialEq)]
pub enum Duty {
    /// Propose a command.
    Propose(Command),
    /// Propose the first commands of a new cluster, in one entry: its feature level, and what that allows.
    Begin(Vec<Command>),
    /// Propose this number of pulses, in one entry.
    Pulses(usize),
    /// Make an entry without requests, for its timestamp.
    Stamp,
}

/// Duties of a leader, and their progress.
#[derive(Clone, Debug)]
pub struct Duties {
    /// Time of the last entry.
    entry_made: Duration,
    /// End of the pause after the last empty entry. `None` until that is applied.
    sweep_paused_until: Option<Duration>,
    /// Compaction of the keys' history.
    compaction: Compaction,
    /// Monotonic time and cluster time of the last pulse.
    pulsed: Option<(Duration, Time)>,
    /// Cluster time before which no due deadline is searched for again.
    search_at: Time,
    /// Batches of renewals that existed when a deadline was reached, and are not applied yet.
    awaited_renewals: Option<usize>,
    /// Set while a command of these duties is not answered yet.
    command_pending: bool,
    /// Detects failed servers.
    failure_detector: FailureDetector,
    /// Decides when the feature level is raised.
    level_raiser: LevelRaiser,
    /// Quota that this node is configured with.
    quota: Quota,
    governance: ConfiguredGovernance,
    forgetting: Forgetting,
    /// Memory that the live part of the state may take. `None`: any, or it is unknown.
    state_capacity: Option<u64>,
}

impl Duties {
    /// Creates the duties of `node`, a leader that begins at `now` of the monotonic clock.
    pub fn new(node: u64, policy: Policy, now: Duration) -> Self {
        Self {
            entry_made: now,
            sweep_paused_until: Some(now),
            compaction: Compaction::new(&policy, now),
            pulsed: None,
            search_at: Time(0),
            awaited_renewals: None,
            command_pending: false,
            failure_detector: FailureDetector::new(node, policy.timing, now),
            level_raiser: LevelRaiser::new(policy.rules_hold, policy.founded_with),
            quota: policy.quota,
            governance: policy.governance,
            forgetting: Forgetting::default(),
            state_capacity: None,
        }
    }

    /// Sets the memory into which the history must fit.
    pub(crate) fn set_memory(&mut self, memory: MemoryLimit) {
        self.compaction.set_memory(memory);
    }

    /// Sets the memory into which the audit trail must fit, with the rest of the state.
    pub(crate) fn set_state_capacity(&mut self, capacity: Option<u64>) {
        self.state_capacity = capacity;
    }

    /// Records that an entry was made.
    pub(crate) fn entry_made(&mut self, now: Duration) {
        self.entry_made = now;
    }

    /// Records that the entry of a [`Duty::Stamp`] was applied.
    pub(crate) fn stamp_applied(&mut self, made: Duration, now: Duration) {
        self.sweep_paused_until = Some(now + now.saturating_sub(made) * SWEEP_PAUSE_FACTOR);
    }

    /// Monotonic time from which an empty entry continues to delete old versions. `None` if there are none.
    pub(crate) fn sweep_at(&self, state: &State) -> Option<Duration> {
        let latest = self.entry_made + SWEEP_EVERY;
        (!state.kv().is_swept()).then(|| self.sweep_paused_until.map_or(latest, |end| end.min(latest)))
    }

    /// Records that a batch of renewals was applied.
    pub(crate) fn renewals_applied(&mut self) {
        if let Some(awaited_renewals) = &mut self.awaited_renewals {
            *awaited_renewals = awaited_renewals.saturating_sub(1);
        }
    }

    /// Records that the command returned by [`due`](Self::due) was answered.
    pub fn done(&mut self) {
        self.command_pending = false;
    }

    /// Returns the duty that is due, if there is one. A command is returned once, and the next one only after
    /// [`done`](Self::done).
    pub fn due(&mut self, view: View<'_>) -> Option<Duty> {
        let pulses = self.pulses_per_entry(view);
        if let Some(command) = self.command(view) {
            self.command_pending = true;
            if matches!(command, Command::Pulse) && pulses > 1 {
                return Some(Duty::Pulses(pulses));
            }
            return Some(self.with_governance(command, view));
        }
        let since = view.now.saturating_sub(self.entry_made);
        let stamp = view.state.next_deadline().is_some() && since >= ENTRY_EVERY;
        let sweep = self.sweep_at(view.state).is_some_and(|at| at <= view.now) && !view.lags;
        let wait = newer_level_waits(view.state) && since >= STAMP_EVERY;
        (stamp || sweep || wait).then(|| {
            self.sweep_paused_until = None;
            Duty::Stamp
        })
    }

    fn command(&mut self, view: View<'_>) -> Option<Command> {
        // Called even while no command can be proposed, because it measures time from call to call.
        let report = self.failure_detector.check(view.state, view.heard, view.now);
        if self.command_pending {
            return None;
        }
        if view.state.awaits_migration() {
            return Some(Command::RulesRaise(self.level_raiser.first(view.state)));
        }
        if let Some(gone) = removed_member(view) {
            return Some(Command::MemberRemove(gone));
        }
        if let Some(report) = report {
            return Some(Command::MemberStatus(report));
        }
        if let Some(rules) = self.level_raiser.due(view) {
            return Some(Command::RulesRaise(rules));
        }
        if let Some(token) = self.governance.first_token(view.state, view.wall) {
            return Some(token);
        }
        if let Some(authority) = self.governance.first_authority(view.state) {
            return Some(authority);
        }
        if let Some(authority) = governance::replaced_root(view.state, view.root_key) {
            return Some(authority);
        }
        if let Some(command) = self.forgetting.due(view.state, view.wall, view.now) {
            return Some(command);
        }
        if self.quota != Quota(view.state.quota()) {
            return Some(Command::QuotaSet(self.quota.0));
        }
        let is_known = self.state_capacity.is_some() || self.quota != Quota::default();
        if let Some(bound) = audit::due(view.state, self.state_capacity).filter(|_| is_known) {
            return Some(bound);
        }
        if self.may_pulse(view) {
            self.pulsed = Some((view.now, view.time));
            self.awaited_renewals = None;
            return Some(Command::Pulse);
        }
        self.compaction.due(view.state, view.time, view.now).map(Command::Compact)
    }

    /// Adds the mode of a new cluster to its first command, so that no client writes before it is in force.
    fn with_governance(&self, command: Command, view: View<'_>) -> Duty {
        let settings = match command {
            Command::RulesRaise(level) if view.state.index() == Index(0) => {
                self.governance.first_settings(level)
            }
            _ => None,
        };
        match settings {
            Some(settings) => Duty::Begin(vec![command, settings]),
            None => Duty::Propose(command),
        }
    }

    /// Number of pulses for the next entry of them: see [`TIME_PER_PULSE`].
    fn pulses_per_entry(&self, view: View<'_>) -> usize {
        let is_unfinished = |time| view.state.next_deadline().is_some_and(|deadline| deadline <= time);
        match self.pulsed {
            Some((at, time)) if is_unfinished(time) => {
                let took = view.now.saturating_sub(at);
                let count = took.as_millis().div_ceil(TIME_PER_PULSE.as_millis());
                usize::try_from(count).unwrap_or(usize::MAX).clamp(1, view.state.pulse_row_cost())
            }
            _ => 1,
        }
    }

    /// Reached deadline that needs a pulse at the cluster time `time`.
    pub(crate) fn pulse_deadline(&mut self, state: &State, time: Time) -> Option<Time> {
        let next = state.next_deadline().filter(|next| *next <= time && self.search_at <= time)?;
        let due = state.due_deadline(time, MOVED_DEADLINES_MAX);
        let due = due.or((time.since(next) >= MOVED_DEADLINES_WAIT).then_some(next));
        if due.is_none() {
            self.search_at = time.after(SEARCH_EVERY);
        }
        due
    }

    /// Returns whether a deadline is reached, and every renewal that was in flight at that moment is applied.
    /// Later ones delay nothing: the leader puts those that wait into the log ahead of the pulse.
    fn may_pulse(&mut self, view: View<'_>) -> bool {
        let Some(deadline) = self.pulse_deadline(view.state, view.time) else {
            // The awaited renewals have moved the deadline. The next one has renewals of its own.
            self.awaited_renewals = None;
            return false;
        };
        // What the last pulse had to leave doesn't wait.
        let soon = self.pulsed.is_some_and(|(at, time)| view.now < at + PULSE_EVERY && deadline > time);
        if soon || view.lags {
            return false;
        }
        *self.awaited_renewals.get_or_insert(view.renewal_batches) == 0
    }
}

/// Logs what a leader's command has changed, for operators. Commands that are routine are left out.
pub fn log_change(command: &Command) {
    match command {
        Command::MemberStatus(report) => match report.status {
            MemberStatus::Failed => {
                tracing::warn!(server = %report.name, "a server does not answer any more: it is marked as failed");
            }
            MemberStatus::Alive => {
                tracing::info!(server = %report.name, "a server answers again: it is marked as alive");
            }
        },
        Command::RulesRaise(rules) => {
            tracing::info!(rules, "the feature level is set to the highest that all servers support");
        }
        Command::QuotaSet(quota) => tracing::info!(quota, "the state's quota is set"),
        Command::Governance(update) if !matches!(update.change, GovernanceChange::ForgetExpired(_)) => {
            tracing::info!(
                "the configured mode of governance, first management token or root authority is set"
            );
        }
        _ => {}
    }
}

/// Server in the state that is no longer a member by the log. It was a member when it was added to the state.
///
/// A server is left out if another one of its name has replaced it. The new server's row replaces the old
/// one, with everything that depends on it.
fn removed_member(view: View<'_>) -> Option<MemberName> {
    if view.members.is_empty() {
        return None;
    }
    let mut gone = view
        .state
        .members()
        .filter(|member| !view.members.contains_key(&member.id))
        .filter(|member| view.members.values().all(|name| *name != member.name.as_str()));
    gone.next().map(|member| MemberName { name: member.name.clone(), id: member.id })
}

#[cfg(test)]
mod tests {
    use spine_core::{
        Entry, Guard, LeaseGrant, LeaseId, Put, RULES_KNOWN, RULES_MIN, Renewal, RenewalRequest, Repeat,
        Request, Revision, access::Authorization,
    };

    use super::{applied::apply, *};

    static NO_ANSWERS: LastContacts = LastContacts::new();
    static NO_MEMBERS: BTreeMap<u64, String> = BTreeMap::new();
    static NO_RELEASES: BTreeMap<u64, ReleaseRun> = BTreeMap::new();

    fn applied(commands: impl IntoIterator<Item = Command>) -> State {
        let mut state = State::new().with_newest_rules();
        for command in commands {
            apply(&mut state, command);
        }
        state
    }

    fn with_lease() -> State {
        applied([Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(10) })])
    }

    fn view(state: &State, time: u64) -> View<'_> {
        View {
            state,
            time: Time(time),
            wall: WallTime(0),
            now: Duration::from_millis(time),
            renewal_batches: 0,
            lags: false,
            heard: &NO_ANSWERS,
            members: &NO_MEMBERS,
            releases: &NO_RELEASES,
            root_key: None,
        }
    }

    fn renew(state: &mut State, lease: u128, time: u64) {
        let renewal = RenewalRequest {
            authorization: Authorization::default(),
            renewal: Renewal::Lease(LeaseId(lease)),
        };
        let requests = vec![Request::internal(Command::Renew(vec![renewal]))];
        state.apply(&Entry { time: Time(time), wall: WallTime(0), requests });
    }

    fn duties() -> Duties {
        let history = HistoryKept { revisions: 100, ..HistoryKept::default() };
        let policy = Policy { history, ..Policy::default() };
        Duties::new(1, policy, Duration::ZERO)
    }

    #[test]
    fn a_pulse_is_due_at_a_deadline_and_only_one_at_a_time() {
        let state = with_lease();
        let mut duties = duties();
        duties.entry_made(Duration::from_secs(9));
        assert_eq!(duties.due(view(&state, 9_999)), None);
        assert_eq!(duties.due(view(&state, 10_000)), Some(Duty::Propose(Command::Pulse)));
        assert_eq!(duties.due(view(&state, 10_001)), None);
        duties.done();
        assert_eq!(duties.due(view(&state, 10_002)), Some(Duty::Propose(Command::Pulse)));
    }

    #[test]
    fn no_pulse_before_the_renewals_that_came_in_time_or_while_applying_lags() {
        let state = with_lease();
        let mut duties = duties();
        duties.entry_made(Duration::from_secs(10));
        let waiting = View { renewal_batches: 2, ..view(&state, 11_000) };
        assert_eq!(duties.due(waiting), None);
        duties.renewals_applied();
        assert_eq!(duties.due(waiting), None);
        duties.renewals_applied();
        let lagging = View { lags: true, ..waiting };
        assert_eq!(duties.due(lagging), None);
        // Renewals that came later delay nothing, even if they never stop coming.
        assert_eq!(duties.due(waiting), Some(Duty::Propose(Command::Pulse)));
    }

    #[test]
    fn a_deadline_that_was_moved_at_the_last_moment_waits_for_renewals_again() {
        let (mut state, mut duties) = (with_lease(), duties());
        duties.entry_made(Duration::from_secs(20));
        assert_eq!(duties.due(View { renewal_batches: 1, ..view(&state, 10_000) }), None);
        renew(&mut state, 7, 10_000);
        duties.renewals_applied();
        assert_eq!(duties.due(view(&state, 10_001)), None);
        assert_eq!(duties.due(View { renewal_batches: 1, ..view(&state, 20_000) }), None);
        duties.renewals_applied();
        assert_eq!(duties.due(view(&state, 20_001)), Some(Duty::Propose(Command::Pulse)));
    }

    #[test]
    fn moved_deadlines_share_a_late_pulse_and_delay_none_that_is_due() {
        let first_pulse = |renewed: u128, dead_ttl: u64| {
            let grant = |id, ttl| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl: Ttl(ttl) });
            let mut state =
                applied((1..=renewed).map(|id| grant(id, 10_000)).chain([grant(9_999, dead_ttl)]));
            (1..=renewed).for_each(|id| renew(&mut state, id, 5_000));
            let mut duties = duties();
            let pulse = Some(Duty::Propose(Command::Pulse));
            (9_000..20_000).step_by(50).find(|time| duties.due(view(&state, *time)) == pulse)
        };
        assert_eq!(first_pulse(512, 60_000), Some(11_000));
        assert_eq!(first_pulse(512, 10_300), Some(10_300));
        assert_eq!(first_pulse(513, 60_000), Some(10_000));
    }

    #[test]
    fn deadlines_close_to_each_other_share_a_pulse() {
        let state = with_lease();
        let mut duties = duties();
        duties.entry_made(Duration::from_secs(10));
        assert!(duties.due(view(&state, 10_000)).is_some());
        duties.done();
        let state = applied([Command::LeaseGrant(LeaseGrant { id: LeaseId(8), ttl: Ttl(10_001) })]);
        assert_eq!(duties.due(view(&state, 10_049)), None);
        assert_eq!(duties.due(view(&state, 10_050)), Some(Duty::Propose(Command::Pulse)));
    }

    #[test]
    fn what_a_pulse_had_to_leave_ends_without_a_pause() {
        let (state, mut duties) = (with_lease(), duties());
        for time in [10_000, 10_001] {
            assert_eq!(duties.due(view(&state, time)), Some(Duty::Propose(Command::Pulse)));
            duties.done();
        }
    }

    #[test]
    fn pulses_are_short_and_a_slow_cluster_gets_several_in_an_entry() {
        let ttl = Ttl::seconds(10);
        let mut state =
            applied((1..=3_000).map(|id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl })));
        state.apply(&Entry {
            time: Time(10_000),
            wall: WallTime(0),
            requests: vec![Request::internal(Command::Pulse)],
        });
        let mut duties = duties();
        let due = [10_000, 10_005, 10_035, 10_335].map(|time| {
            duties.done();
            match duties.due(view(&state, time)) {
                Some(Duty::Propose(Command::Pulse)) => 1,
                Some(Duty::Pulses(count)) => count,
                other => panic!("{other:?}"),
            }
        });
        let ended = (1..=3_000).filter(|id| state.lease_deadline(LeaseId(*id)).is_none());
        assert_eq!((ended.count(), due), (125, [1, 1, 5, 8]));
    }

    #[test]
    fn old_data_is_migrated_before_anything_ends() {
        let mut state = State::new();
        apply(&mut state, Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(10) }));
        let raise = Command::RulesRaise(RULES_MIN);
        assert_eq!(duties().due(view(&state, 10_000)), Some(Duty::Propose(raise.clone())));
        apply(&mut state, raise);
        assert_eq!(duties().due(view(&state, 10_000)), Some(Duty::Propose(Command::Pulse)));
    }

    #[test]
    fn an_entry_every_five_seconds_while_a_deadline_exists() {
        let mut duties = duties();
        assert_eq!(duties.due(view(&applied([]), 5_000)), None);
        let state = with_lease();
        assert_eq!(duties.due(view(&state, 4_999)), None);
        assert_eq!(duties.due(view(&state, 5_000)), Some(Duty::Stamp));
        duties.entry_made(Duration::from_secs(5));
        assert_eq!(duties.due(view(&state, 9_999)), None);
    }

    /// Without it, the wait for a newer feature level would begin anew with each restart of an idle cluster.
    #[test]
    fn an_entry_every_ten_minutes_while_newer_rules_wait() {
        let mut duties = duties();
        let mut state = State::new();
        apply(&mut state, Command::RulesRaise(RULES_MIN));
        assert_eq!(duties.due(view(&state, 599_999)), None);
        assert_eq!(duties.due(view(&state, 600_000)), Some(Duty::Stamp));
        apply(&mut state, Command::RulesRaise(RULES_KNOWN));
        assert_eq!(duties.due(view(&state, 600_000)), None);
    }

    #[test]
    fn history_is_compacted_to_the_configured_revisions() {
        let put = |n: u64| {
            Command::Put(Put {
                key: "k".into(),
                value: n.to_string().into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            })
        };
        let mut duties = duties();
        let few = applied((0..99).map(put));
        assert_eq!(duties.due(view(&few, 60_000)), None);
        let many = applied((0..150).map(put));
        assert_eq!(duties.due(view(&many, 60_001)), None, "not before a minute is over");
        let due = duties.due(view(&many, 120_000));
        assert_eq!(due, Some(Duty::Propose(Command::Compact(Revision(many.revision().0 - 100)))));
    }

    #[test]
    fn compacted_versions_are_deleted_without_further_writes() {
        let put = |n: u64| {
            Command::Put(Put {
                key: "k".into(),
                value: n.to_string().into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            })
        };
        let mut state = applied((0..2_000).map(put));
        let old_versions = |state: &State| state.counts()[1];
        assert!(old_versions(&state).1 >= 1_999);
        let floor = state.revision();
        let mut duties = duties();
        assert_eq!(duties.due(view(&state, 1_000)), None);
        let entry = |requests| Entry { time: Time(0), wall: WallTime(0), requests };
        state.apply(&entry(vec![Request::internal(Command::Compact(floor))]));
        let assert_due_at = |duties: &mut Duties, due| {
            assert_eq!(duties.due(view(&state, due - 1)), None);
            assert_eq!(duties.due(view(&state, due)), Some(Duty::Stamp));
            duties.entry_made(Duration::from_millis(due));
        };
        let at = Duration::from_millis;
        // The pause follows the last empty entry, whatever clients write meanwhile.
        duties.stamp_applied(at(890), at(900));
        duties.entry_made(at(910));
        assert_due_at(&mut duties, 920);
        // Distant servers have several entries in flight.
        assert_due_at(&mut duties, 970);
        duties.stamp_applied(at(920), at(1_000));
        assert_due_at(&mut duties, 1_020);
        let mut stamps = 0;
        let mut now = 1_070;
        while duties.due(view(&state, now)) == Some(Duty::Stamp) {
            state.apply(&entry(Vec::new()));
            duties.entry_made(Duration::from_millis(now));
            now += 50;
            stamps += 1;
        }
        assert!((2..=40).contains(&stamps), "{stamps}");
        assert_eq!(old_versions(&state), ("old versions of keys", 0));
    }

    #[test]
    fn a_server_that_is_no_member_by_the_log_is_removed_from_the_state() {
        let state = applied([Command::MemberUp(member())]);
        let mut duties = duties();
        let named = |members: &[(u64, &str)]| -> BTreeMap<_, _> {
            members.iter().map(|(id, name)| (*id, (*name).to_owned())).collect()
        };
        // The members are unknown, or it is one, or another server of its name has replaced it and is not
        // announced yet.
        for members in [named(&[]), named(&[(1, "n1"), (2, "n2")]), named(&[(1, "n1"), (3, "n2")])] {
            let members = &members;
            let view = view(&state, 50);
            assert_eq!(duties.due(View { members, ..view }), None);
        }
        let members = &named(&[(1, "n1")]);
        let due = duties.due(View { members, ..view(&state, 100) });
        let gone = MemberName { name: member().name, id: 2 };
        assert_eq!(due, Some(Duty::Propose(Command::MemberRemove(gone))));
    }

    fn member() -> spine_core::Member {
        spine_core::Member {
            name: spine_core::NodeName::parse("n2").unwrap(),
            id: 2,
            node_uuid: "uuid".into(),
            host: "127.0.0.1".into(),
            peer_address: "".into(),
            http_address: "".into(),
            grpc_address: "".into(),
            version: "0.1.0".into(),
            rules: 1,
        }
    }

    #[test]
    fn a_failed_server_is_reported_before_a_pulse() {
        let grant = LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(2) };
        let state = applied([Command::MemberUp(member()), Command::LeaseGrant(grant)]);
        let mut duties = duties();
        for time in (0..=1_600).step_by(100) {
            assert_eq!(duties.due(view(&state, time)), None);
        }
        let due = duties.due(View { time: Time(2_000), ..view(&state, 1_700) });
        assert!(matches!(due, Some(Duty::Propose(Command::MemberStatus(report))) if report.id == 2));
        duties.done();
    }
}
