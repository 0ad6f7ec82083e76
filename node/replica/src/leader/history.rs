//! Compaction of the keys' history: limits on its size, and the revisions to remove.
//!
//! Three limits are configured: the number of revisions, their age, and the bytes of the old versions. The
//! fourth is the quota: once the state is near it, history is removed before writes are refused. If there are
//! too many bytes, the older half of the revisions is removed, again and again until there are few enough.
//! History is removed by a log entry, so on all servers alike. The entries after it delete the rows.
//!
//! A leader knows the age of a revision only if it was leading when the revision was made. So after an
//! election history may be kept for up to twice the configured age, and never for less.

use std::{collections::VecDeque, time::Duration};

use spine_core::{Revision, State, limits};

use super::Quota;

/// Newest revisions that are spared when history is removed early, because watchers need them. They are not
/// spared once growth is slowed down, because all that was deleted may lie in the last of them, nor if they
/// hold more bytes than history may.
pub const REVISIONS_MIN: u64 = 1_000;
/// Smallest limit for the bytes of history: old versions of 32 of the largest values.
pub const HISTORY_BYTES_MIN: u64 = 32 * limits::VALUE_BYTES_MAX as u64;
/// Longest interval between two checks whether history is to be removed.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// Interval between two checks while the state is near its quota.
const LOOK_EVERY_WHEN_TIGHT: Duration = Duration::from_secs(1);
/// Samples of the newest revision that are remembered within the greatest age.
const AGE_SAMPLES: u32 = 256;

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

/// Decides which history is removed.
#[derive(Clone, Debug)]
pub(super) struct Compaction {
    kept: HistoryKept,
    next_check: Duration,
    /// Set while history is removed early. Operators have been warned.
    tight: bool,
    /// Newest revision at earlier times, oldest first.
    samples: VecDeque<(Duration, Revision)>,
}

impl Compaction {
    /// Creates the compaction of a leader that begins at `now` of the monotonic clock.
    pub(super) fn new(kept: HistoryKept, now: Duration) -> Self {
        Self { kept, next_check: now + look_every(kept), tight: false, samples: VecDeque::new() }
    }

    /// Returns the revision to compact to, if a check is due and there is enough to remove for an entry.
    pub(super) fn due(&mut self, state: &State, now: Duration) -> Option<Revision> {
        let quota = Quota(state.quota());
        let used = state.bytes();
        // The state may come near its quota within seconds. That doesn't wait for the next check.
        let becomes_tight = !self.tight && quota.is_tight(used);
        let by_bytes = beyond_bytes(self.kept.bytes, state);
        if now < self.next_check && !becomes_tight {
            return by_bytes.map(Revision);
        }
        let tight = self.is_tight(quota, used);
        self.next_check = now + if tight { LOOK_EVERY_WHEN_TIGHT } else { look_every(self.kept) };
        self.remember(state.revision(), now);
        let newest = state.revision().0;
        let oldest = state.kv().compacted().0;
        let by_count = newest.saturating_sub(self.kept.revisions);
        // Small steps cost entries. So a step is a hundredth of the revisions that are kept, or one sample of
        // the age.
        let worth = (self.kept.revisions / 100).max(1);
        let by_count = (by_count >= oldest + worth).then_some(by_count);
        let by_age = self.older_than_kept(now).filter(|floor| *floor > oldest);
        let spared = if quota.is_alarming(used) { 0 } else { REVISIONS_MIN };
        let by_space = tight.then(|| middle_revision(oldest, newest, spared)).flatten();
        let floor = [by_count, by_age, by_space, by_bytes].into_iter().flatten().max();
        floor.map(Revision)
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

    fn remember(&mut self, newest: Revision, now: Duration) {
        let Some(age) = self.kept.age else { return };
        let apart = age / AGE_SAMPLES;
        if self.samples.back().is_none_or(|(at, _)| now >= *at + apart) {
            self.samples.push_back((now, newest));
        }
    }

    /// Newest revision that existed before the greatest age.
    fn older_than_kept(&mut self, now: Duration) -> Option<u64> {
        let before = now.checked_sub(self.kept.age?)?;
        let mut floor = None;
        while let Some((_, revision)) = self.samples.pop_front_if(|(at, _)| *at <= before) {
            floor = Some(revision.0);
        }
        floor
    }
}

/// Middle of the history, if its old versions have too many bytes. `None` while some of them are being
/// deleted, because they count until they are gone.
fn beyond_bytes(bytes_max: u64, state: &State) -> Option<u64> {
    let kv = state.kv();
    let is_beyond = kv.history_bytes() > bytes_max && kv.is_swept();
    is_beyond.then(|| middle_revision(kv.compacted().0, state.revision().0, 0)).flatten()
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

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_revisions_older_than_the_age_are_removed() {
        let kept =
            HistoryKept { revisions: 1_000, age: Some(Duration::from_mins(10)), ..HistoryKept::default() };
        let mut state = State::new();
        let mut compaction = Compaction::new(kept, Duration::ZERO);
        let mut forgotten = Vec::new();
        // One revision a second, for half an hour.
        for second in 1..=1800 {
            write(&mut state, 1);
            if let Some(floor) = compaction.due(&state, SECOND * second) {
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
            if let Some(floor) = compaction.due(&state, SECOND * second) {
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
        let mut compaction = Compaction::new(kept, Duration::ZERO);
        write(&mut state, 99);
        assert_eq!(compaction.due(&state, SECOND * 600), None);
        write(&mut state, 50);
        assert_eq!(compaction.due(&state, SECOND * 601), None, "it was looked a second ago");
        assert_eq!(compaction.due(&state, SECOND * 660), Some(Revision(state.revision().0 - 100)));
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
        let mut compaction = Compaction::new(kept, Duration::ZERO);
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
            if let Some(floor) = compaction.due(&state, SECOND) {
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
        apply(&mut state, Command::RulesRaise(2));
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
        let mut compaction = Compaction::new(HistoryKept::default(), Duration::ZERO);
        for second in 1..10 {
            if let Some(floor) = compaction.due(&state, SECOND * second) {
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
