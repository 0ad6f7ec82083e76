//! Compaction of the keys' history: limits on its size, and the revisions to remove.
//!
//! Three limits are configured: the number of revisions, their age, and the bytes of the old versions. The
//! fourth is the quota: once the state is near it, history is removed before writes are refused. If there are
//! too many bytes, the older half of the revisions is removed, again and again until there are few enough.
//! History is removed by a log entry, so on all servers alike. The entries after it delete the rows.
//!
//! Unless the bytes are given, old versions also take no more than their part of the servers' memory.
//!
//! In a cluster that serves etcd's API, the default limits spare what [its clients](clients) may need. The
//! [`HistoryCeiling`] and the quota spare nothing.
//!
//! A leader knows the age of a revision only if it was leading when the revision was made. So after an
//! election history may be kept for up to twice the configured age, and never for less. While no leader
//! lasts as long as that age, this limit removes nothing.

mod ages;
mod clients;

use std::time::Duration;

use spine_core::{Revision, State, Time, limits};
use spine_registry::memory::MemoryLimit;

use self::{ages::RevisionAges, clients::ClientNeeds};
use super::{Policy, Quota};

/// Newest revisions that are spared when history is removed early, because watchers need them. They are not
/// spared once growth is slowed down, because all that was deleted may lie in the last of them, nor if they
/// hold more bytes than history may.
pub const REVISIONS_MIN: u64 = 1_000;
/// Smallest limit for the bytes of history: old versions of 32 of the largest values.
pub const HISTORY_BYTES_MIN: u64 = 32 * limits::VALUE_BYTES_MAX as u64;
/// Longest interval between two checks whether history is to be removed.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// Time from an election to the first check. It gives watchers time to resume. With a whole interval, leaders
/// that change every minute would never check.
const FIRST_LOOK_AFTER: Duration = Duration::from_secs(10);
/// Interval between two checks while the state is near its quota.
const LOOK_EVERY_WHEN_TIGHT: Duration = Duration::from_secs(1);
/// Shortest time between two warnings that the ceiling has removed what a client may need.
const WARN_EVERY: Duration = Duration::from_mins(30);

/// Part of the keys' history that is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryKept {
    /// Number of revisions.
    pub revisions: u64,
    /// Longest time since a kept version was overwritten; `None` for no limit.
    pub age: Option<Duration>,
    /// Bytes of old versions, however few revisions they are.
    pub bytes: u64,
}

impl Default for HistoryKept {
    /// 100,000 revisions of any age: enough for a watcher that was away for minutes of full load. In 128 MiB
    /// they may have 1.3 KiB each.
    fn default() -> Self {
        Self { revisions: 100_000, age: None, bytes: 128 << 20 }
    }
}

/// Limits that hold even for history which a client of etcd's API may need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCeiling {
    /// Number of revisions; `None` for no limit.
    pub revisions: Option<u64>,
    /// Bytes of old versions.
    pub bytes: u64,
}

impl From<HistoryKept> for HistoryCeiling {
    /// Ceiling that leaves no room above the limits.
    fn from(kept: HistoryKept) -> Self {
        Self { revisions: Some(kept.revisions), bytes: kept.bytes }
    }
}

/// Decides which history is removed.
#[derive(Clone, Debug)]
pub(super) struct Compaction {
    kept: HistoryKept,
    ceiling: HistoryCeiling,
    clients: ClientNeeds,
    next_check: Duration,
    /// Set while history is removed early. Operators have been warned.
    tight: bool,
    next_warning: Duration,
    /// `None` if the age has no limit.
    ages: Option<RevisionAges>,
    are_bytes_given: bool,
    /// Memory that old versions may take.
    memory_max: u64,
}

impl Compaction {
    /// Creates the compaction of a leader that begins at `now` of the monotonic clock.
    pub(super) fn new(policy: &Policy, now: Duration) -> Self {
        let kept = policy.history;
        Self {
            kept,
            ceiling: policy.history_ceiling.unwrap_or(kept.into()),
            clients: ClientNeeds::new(policy.serves_etcd),
            next_check: now + look_every(kept).min(FIRST_LOOK_AFTER),
            tight: false,
            next_warning: now,
            ages: kept.age.map(RevisionAges::new),
            are_bytes_given: policy.given.history_bytes,
            memory_max: u64::MAX,
        }
    }

    pub(super) fn set_memory(&mut self, memory: MemoryLimit) {
        if !self.are_bytes_given {
            self.memory_max = memory.history().max(HISTORY_BYTES_MIN);
        }
    }

    /// Returns the revision to compact to, if a check is due and there is enough to remove for an entry.
    /// `time` is cluster time, and `now` the monotonic clock.
    pub(super) fn due(&mut self, state: &State, time: Time, now: Duration) -> Option<Revision> {
        let quota = Quota(state.quota());
        let used = state.bytes();
        // The state may come near its quota within seconds. That doesn't wait for the next check.
        let becomes_tight = !self.tight && quota.is_tight(used);
        if now < self.next_check && !becomes_tight {
            return self.by_bytes(state, time, now).map(Revision);
        }
        let tight = self.is_tight(quota, used);
        self.next_check = now + if tight { LOOK_EVERY_WHEN_TIGHT } else { look_every(self.kept) };
        let newest = state.revision().0;
        let oldest = state.kv().compacted().0;
        self.clients.record(newest, now);
        let by_age = self.ages.as_mut().map(|ages| ages.record(newest, now)).filter(|floor| *floor > oldest);
        let spared = if quota.is_alarming(used) { 0 } else { REVISIONS_MIN };
        let by_space = tight.then(|| middle_revision(oldest, newest, spared)).flatten();
        let floors = [self.by_count(state, time), by_age, by_space, self.by_bytes(state, time, now)];
        floors.into_iter().flatten().max().map(Revision)
    }

    fn by_count(&self, state: &State, time: Time) -> Option<u64> {
        let keeping = |revisions| state.revision().0.saturating_sub(revisions);
        let unneeded = keeping(self.kept.revisions).min(self.clients.oldest_needed(state, time));
        let floor = unneeded.max(self.ceiling.revisions.map_or(0, keeping));
        // Small steps cost entries. So a step is a hundredth of the revisions that are kept.
        let worth = (self.kept.revisions / 100).max(1);
        (floor >= state.kv().compacted().0 + worth).then_some(floor)
    }

    /// Middle of the history, or less if clients need it, once the old versions have too many bytes.
    fn by_bytes(&mut self, state: &State, time: Time, now: Duration) -> Option<u64> {
        let kv = state.kv();
        let bytes = kv.history_bytes();
        // The estimate visits every table, and this runs with each entry. No version takes ten times its bytes.
        let exceeds_memory = bytes > self.memory_max / 10 && state.memory().history > self.memory_max;
        // Old versions count until they are deleted.
        if (bytes <= self.kept.bytes.min(self.ceiling.bytes) && !exceeds_memory) || !kv.is_swept() {
            return None;
        }
        let oldest = kv.compacted().0;
        let middle = middle_revision(oldest, state.revision().0, 0)?;
        let needed = self.clients.oldest_needed(state, time);
        let limit = self.ceiling_bytes(state).min(self.memory_max);
        if bytes <= limit && !exceeds_memory {
            return Some(middle.min(needed)).filter(|floor| *floor > oldest);
        }
        if middle > needed && now >= self.next_warning {
            self.next_warning = now + WARN_EVERY;
            tracing::warn!(
                limit,
                "old versions of keys exceed their limit in bytes: some are removed that clients of etcd's API may \
                 still need; raise --memory-limit, or --history-bytes if that is given"
            );
        }
        Some(middle)
    }

    /// Bytes of old versions beyond which nothing is spared. What is kept for clients alone takes at most
    /// half of the room that the rest of the state leaves, so that it never brings the state near its quota.
    fn ceiling_bytes(&self, state: &State) -> u64 {
        let rest = state.bytes().saturating_sub(state.kv().history_bytes());
        let room = Quota(state.quota()).tight_from().saturating_sub(rest);
        (room / 2).max(self.kept.bytes).min(self.ceiling.bytes)
    }

    /// Returns whether the state is near its quota. Logs it when that has changed.
    fn is_tight(&mut self, quota: Quota, used: u64) -> bool {
        let tight = quota.is_tight(used);
        if tight && !self.tight {
            tracing::warn!(
                used,
                quota = quota.0,
                "the state is near its quota: old versions of keys are removed early, and later writes that make it grow are slowed \
                 down, then refused; delete what isn't needed"
            );
        } else if self.tight && !tight {
            tracing::info!(used, quota = quota.0, "the state is far from its quota again");
        }
        self.tight = tight;
        tight
    }
}

/// Middle of the history, as long as there are more revisions than `spared`.
fn middle_revision(oldest: u64, newest: u64, spared: u64) -> Option<u64> {
    let floor = oldest + (newest - oldest).div_ceil(2);
    let floor = floor.min(newest.saturating_sub(spared));
    (floor > oldest).then_some(floor)
}

/// Interval between two checks. It is short enough that nothing stays a quarter longer than it should.
fn look_every(kept: HistoryKept) -> Duration {
    let age = kept.age.map_or(LOOK_EVERY, |age| age / 4);
    age.clamp(LOOK_EVERY_WHEN_TIGHT, LOOK_EVERY)
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Delete, Guard, KeyRange, Put, Repeat};

    use super::*;
    use crate::leader::applied::apply;

    fn write(state: &mut State, puts: u64) {
        for number in 0..puts {
            let put = Command::Put(Put {
                key: "k".into(),
                value: number.to_string().into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            });
            apply(state, put);
        }
    }

    fn compaction_of(history: HistoryKept) -> Compaction {
        Compaction::new(&Policy { history, ..Policy::default() }, Duration::ZERO)
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_revisions_older_than_the_age_are_removed() {
        let kept =
            HistoryKept { revisions: 1_000, age: Some(Duration::from_mins(10)), ..HistoryKept::default() };
        let mut state = State::new();
        let mut compaction = compaction_of(kept);
        let mut forgotten = Vec::new();
        // One revision a second, for half an hour.
        for second in 1..=1800 {
            write(&mut state, 1);
            if let Some(floor) = compaction.due(&state, Time(0), SECOND * second) {
                forgotten.push((second, floor.0));
                apply(&mut state, Command::Compact(floor));
            }
        }
        assert!(forgotten.len() > 10, "{forgotten:?}");
        for (second, floor) in &forgotten {
            // The revision that was written at `at` is `at + 1`.
            let at = floor - 1;
            let age = u64::from(*second) - at;
            assert!((600..=720).contains(&age), "at {second} s the floor is {age} s old");
        }
        // While nothing is written, the rest of it becomes older as well, but the newest state always stays.
        let mut last = None;
        for second in 1801..=3600 {
            if let Some(floor) = compaction.due(&state, Time(0), SECOND * second) {
                apply(&mut state, Command::Compact(floor));
                last = Some(floor);
            }
        }
        assert_eq!(last, Some(state.revision()));
    }

    #[test]
    fn without_an_age_only_the_count_matters() {
        let kept = HistoryKept { revisions: 100, ..HistoryKept::default() };
        let mut state = State::new();
        let mut compaction = compaction_of(kept);
        write(&mut state, 99);
        assert_eq!(compaction.due(&state, Time(0), SECOND * 600), None);
        write(&mut state, 50);
        assert_eq!(compaction.due(&state, Time(0), SECOND * 601), None, "it was looked a second ago");
        assert_eq!(compaction.due(&state, Time(0), SECOND * 660), Some(Revision(state.revision().0 - 100)));
    }

    #[test]
    fn leaders_that_last_less_than_a_minute_remove_history_too() {
        let history = HistoryKept { revisions: 100, ..HistoryKept::default() };
        let policy = Policy { history, ..Policy::default() };
        let mut state = State::new();
        for began in (0..5).map(|term| SECOND * 59 * term) {
            write(&mut state, 200);
            let mut compaction = Compaction::new(&policy, began);
            assert_eq!(compaction.due(&state, Time(0), began + SECOND * 9), None, "watchers still resume");
            let floor = compaction.due(&state, Time(0), began + SECOND * 10);
            assert_eq!(floor, Some(Revision(state.revision().0 - 100)));
            apply(&mut state, Command::Compact(floor.unwrap()));
        }
    }

    #[test]
    fn near_the_quota_the_older_half_is_removed_until_the_spared_revisions_are_left() {
        let (mut oldest, newest) = (0, 100_000);
        let mut looks = 0;
        while let Some(floor) = middle_revision(oldest, newest, REVISIONS_MIN) {
            assert!(floor > oldest && newest - floor >= REVISIONS_MIN);
            oldest = floor;
            looks += 1;
        }
        assert_eq!((newest - oldest, looks), (REVISIONS_MIN, 7));
        assert_eq!(middle_revision(0, REVISIONS_MIN, REVISIONS_MIN), None);
        assert_eq!(middle_revision(0, 5, REVISIONS_MIN), None);
        assert_eq!(middle_revision(4, 5, 0), Some(5));
        assert_eq!(middle_revision(5, 5, 0), None);
    }

    /// A few revisions of large values. The number of revisions that are usually spared doesn't protect them.
    #[test]
    fn old_versions_stay_within_their_limit_of_bytes() {
        let kept = HistoryKept { bytes: HISTORY_BYTES_MIN, ..HistoryKept::default() };
        let mut state = State::new();
        let mut compaction = compaction_of(kept);
        let (mut most, mut least) = (0, u64::MAX);
        for number in 0..150 {
            let put = Command::Put(Put {
                key: "k".into(),
                value: vec![0; limits::VALUE_BYTES_MAX].into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            });
            apply(&mut state, put);
            most = most.max(state.kv().history_bytes());
            // No check is due, but too many bytes are noticed at once.
            if let Some(floor) = compaction.due(&state, Time(0), SECOND) {
                apply(&mut state, Command::Compact(floor));
            }
            if number > 40 {
                least = least.min(state.kv().history_bytes());
            }
        }
        let one = limits::VALUE_BYTES_MAX as u64 + 100;
        assert!(most <= HISTORY_BYTES_MIN + one, "{most}");
        assert!(least >= HISTORY_BYTES_MIN / 2 - one, "no more goes than must: {least}");
        assert!(state.revision().0 < REVISIONS_MIN);
    }

    /// All keys are deleted at once, so their old versions belong to the last revision.
    #[test]
    fn no_revision_is_spared_while_growth_is_slowed_down() {
        let quota = 16 << 20;
        let mut state = State::new();
        apply(&mut state, Command::RulesRaise(spine_core::RULES_KNOWN));
        apply(&mut state, Command::QuotaSet(quota));
        for number in 0..30 {
            let put = Command::Put(Put {
                key: format!("k/{number}").into(),
                value: vec![0; 500 << 10].into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            });
            apply(&mut state, put);
        }
        let delete = Command::Delete(Delete { range: KeyRange::prefix("k".into()), guard: Guard::Always });
        apply(&mut state, delete);
        assert!(Quota(quota).is_alarming(state.bytes()), "{}", state.bytes());
        let mut compaction = compaction_of(HistoryKept::default());
        for second in 1..10 {
            if let Some(floor) = compaction.due(&state, Time(0), SECOND * second) {
                apply(&mut state, Command::Compact(floor));
            }
        }
        // The next entries delete the old versions.
        for _ in 0..4 {
            apply(&mut state, Command::Pulse);
        }
        assert!(!Quota(quota).is_tight(state.bytes()), "{}", state.bytes());
    }
}
