//! Deletions of many keys in one request.
//!
//! Such a deletion is one revision like any other. Reads, blocking queries and watches see it as complete at
//! once. But moving each row into the history would delay all following requests. So the rows are taken out
//! of the table in one piece and kept as a [`Deletion`]. The following entries archive them, a bounded number
//! each. Once all rows are archived, the store is the same as if each key had been deleted separately.
//!
//! | location of key `a` | reads of the present | reads at older revisions | newest index of `a` |
//! |---|---|---|---|
//! | `rows` | its row | its row, from the row's revision on | that of the row |
//! | a deletion | nothing | its row, before the deletion's revision | that of the deletion |
//! | `history` | nothing | its versions, before the tombstone's revision | that of the tombstone |
//!
//! Invariants:
//! - A deletion is the first change of its keys in its revision. So versions of the same revision in
//!   `history` are newer.
//! - Digest and size of `rows` include the rows of a deletion until they are archived.
//! - The indexes by lease and by lock don't include them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{
    ByKey, KeyRange, Kv, OpenRevision, Record,
    tables::{KeyOf, RowTree, Stamp},
};
use crate::{
    codec::{self, DecodeError},
    event::{Change, Delta, Event, Topic},
    id::{Index, Key, LeaseId, Revision},
    limits,
    tree::{Stamped, Tree},
    writer::Writer,
};

/// Number of rows that are processed together, so that they fit into the processor's cache.
const ROWS_FETCHED: usize = 32;

/// Deleted rows that are not archived yet.
#[derive(Clone, Debug)]
pub(crate) struct Deletion {
    /// Index of the request that deleted them.
    pub(crate) index: Index,
    pub(crate) rows: RowTree,
}

/// Row of a deletion in a snapshot. The rows of its keys follow it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DeletionRow {
    index: Index,
    /// Number of rows that are not archived yet.
    keys: u64,
}

impl DeletionRow {
    pub(crate) fn of(deletion: &Deletion) -> Self {
        Self { index: deletion.index, keys: deletion.rows.len() as u64 }
    }
}

impl Stamped for Deletion {
    fn index(&self) -> Index {
        self.index
    }
}

/// Keys that one request deleted, with their last rows. There is at least one.
#[derive(Clone, Debug)]
pub struct DeletedKeys {
    rows: RowTree,
    /// First and last key.
    ends: Box<[Key; 2]>,
    /// Encoded size of their events, in bytes.
    bytes: u64,
}

impl PartialEq for DeletedKeys {
    fn eq(&self, other: &Self) -> bool {
        self.rows.all_records().eq(other.rows.all_records())
    }
}

impl DeletedKeys {
    /// Number of keys.
    #[expect(clippy::len_without_is_empty, reason = "there is at least one")]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// First and last key.
    pub fn span(&self) -> RangeInclusive<&Key> {
        let [first, last] = &*self.ends;
        first..=last
    }

    /// Last row of the first key.
    pub(crate) fn first_row(&self) -> Option<&Record> {
        self.rows.all_records().next()
    }

    /// True if `key` was deleted.
    pub fn contains(&self, key: &Key) -> bool {
        self.rows.record(key).is_some()
    }

    /// True if one of the keys lies in an interval.
    pub fn any_in(&self, range: &KeyRange) -> bool {
        self.rows.count_within(range) > 0
    }

    /// Last rows of the keys in an interval.
    pub(crate) fn records(&self, range: &KeyRange) -> impl Iterator<Item = &Record> + use<'_> {
        self.rows.records(range)
    }

    /// Leases to which the keys were attached, or which had locked them. A lease is repeated for each key.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.rows.all_records().map(Record::head).flat_map(|row| [row.lease, row.lock]).flatten()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// One event for each deleted key that touches `interest`.
    pub(crate) fn events(&self, index: Index, interest: &[Topic]) -> Vec<Event> {
        let ranges = interest.iter().filter_map(|topic| match topic {
            Topic::Keys(range) => Some(range.clone()),
            Topic::All => Some(KeyRange::all()),
            _ => None,
        });
        let ranges: Vec<_> = ranges.collect();
        let cover = ranges.iter().cloned().reduce(KeyRange::spanning);
        let Some(cover) = cover else { return Vec::new() };
        let rows = self.rows.records(&cover);
        let touched = rows.filter(|row| ranges.iter().any(|range| range.contains(row.key())));
        let event = |row: &Record| {
            let (key, before) = row.entry();
            Event { index, change: Change::Key(key, Delta { before: Some(before), after: None }) }
        };
        touched.map(event).collect()
    }
}

/// Encoded size of the event of one deleted key, in bytes.
///
/// It clones nothing: counting references to many rows takes longer than the rest of their deletion.
fn event_len(index: Index, row: &ByKey) -> u64 {
    // Number of the variant `Change::Key`, the key, and a `Delta` without a row after the change.
    codec::encoded_len(&(index, 0_u32, Some(row), None::<()>))
}

impl Kv {
    /// True if a deletion leaves the archiving of its rows to later entries. `count` is the number of its
    /// keys, and `newest` the index of their last change.
    pub(super) fn archives_later(&self, w: &Writer, count: usize, newest: Index) -> bool {
        let has_room = self.deletions.len() < limits::DELETIONS_UNARCHIVED_MAX
            || (w.extends_backlog && count > limits::DELETE_ARCHIVED_IN_BACKLOG_MAX);
        w.archives_later && count > limits::DELETE_ARCHIVED_AT_ONCE_MAX && newest < w.index && has_room
    }

    /// Deletes rows that were taken out of the table, all in one revision.
    pub(super) fn delete_taken(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        rows: RowTree,
    ) -> u64 {
        let position = (self.revision_for_write(open_revision), open_revision.changes);
        let count = u32::try_from(rows.len()).expect("all rows are in memory");
        open_revision.changes += count;
        let mut bytes = 0;
        let mut rest = rows.iter().peekable();
        while rest.peek().is_some() {
            // Processes a few rows at a time, in two loops. The first loop does so little work for a row that
            // the processor fetches the next rows meanwhile. A single loop takes twice as long.
            let few: Vec<_> = rest.by_ref().take(ROWS_FETCHED).collect();
            for (ByKey(record), _) in &few {
                self.follow_leases(w, record.key(), Some(&record.head()), None);
            }
            for (row, _) in few {
                bytes += event_len(w.index, row);
            }
        }
        let index = w.index;
        let ends = [rows.first(), rows.last()].map(|end| end.expect("many keys were taken").0.0.to_key());
        w.emit(Change::KeysDeleted(DeletedKeys { rows: rows.clone(), ends: Box::new(ends), bytes }));
        self.deletions.insert(position, Deletion { index, rows });
        count.into()
    }

    /// Archives up to `budget` deleted rows, the oldest first. Returns the number of archived rows.
    pub(crate) fn archive(&mut self, budget: usize) -> usize {
        let mut archived = 0;
        while archived < budget
            && let Some((&(revision, first), deletion)) = self.deletions.first()
        {
            let Deletion { index, mut rows } = deletion.clone();
            self.deletions.remove(&(revision, first));
            let mut position = (revision, first);
            while archived < budget
                && let Some((row, &stamp)) = rows.first()
            {
                let row = row.clone();
                rows.remove(&row);
                self.rows.uncount(&row, &stamp);
                self.archive_row(position, index, row.0);
                position.1 += 1;
                archived += 1;
            }
            if !rows.is_empty() {
                self.deletions.insert(position, Deletion { index, rows });
            }
        }
        archived
    }

    fn archive_row(&mut self, position: (Revision, u32), index: Index, row: Record) {
        let key = row.to_key();
        let tombstone = Record::tombstone(&key, position.0);
        if self.history.record(&key, position.0).is_none() {
            self.history.put_record(tombstone.clone());
        }
        self.history.put_record(row);
        let deleted_again = self.tombstones.by_key.get(&key).is_some_and(|later| *later > index);
        if self.record(&key).is_none() && !deleted_again {
            self.tombstones.insert(key, index);
        }
        self.revisions.insert(position, KeyOf(tombstone));
    }

    /// Loads a deletion from a snapshot.
    pub(crate) fn load_deletion(&mut self, position: (Revision, u32), row: DeletionRow) {
        let deletion = Deletion { index: row.index, rows: Tree::new() };
        self.deletions.insert(position, deletion);
    }

    /// Loads a row of the deletion that was loaded last.
    pub(crate) fn load_deleted(&mut self, row: ByKey) -> Result<(), DecodeError> {
        let Some((&position, last)) = self.deletions.last() else {
            return Err(DecodeError::Malformed("a deleted key without its deletion".into()));
        };
        let Deletion { index, mut rows } = last.clone();
        self.deletions.remove(&position);
        let stamp = Stamp::of(&row.0);
        self.rows.count_in(&row, &stamp);
        rows.insert(row, stamp);
        self.deletions.insert(position, Deletion { index, rows });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{prelude::*, sample::select};

    use super::*;
    use crate::{
        command::{Command, Delete, Entry, Guard, Put, Repeat, Request},
        kv::{PastIndex, RangeRead},
        state::State,
        time::{Time, WallTime},
    };

    /// Smallest number of keys whose rows a deletion leaves to later entries.
    const MANY: usize = limits::DELETE_ARCHIVED_AT_ONCE_MAX + 1;

    fn apply(state: &mut State, commands: impl IntoIterator<Item = Command>) {
        let batch = state.apply(&Entry {
            time: Time(0),
            wall: WallTime(0),
            requests: commands.into_iter().map(Request::internal).collect(),
        });
        assert!(batch.applied.iter().all(|applied| applied.result.is_ok()));
    }

    fn put(prefix: usize, number: usize) -> Command {
        Command::Put(Put {
            key: format!("{prefix}/{number:02}").into(),
            value: Key::new(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Skip,
        })
    }

    fn delete(prefix: usize) -> Delete {
        Delete { range: KeyRange::prefix(format!("{prefix}/").into()), guard: Guard::Always }
    }

    impl Kv {
        /// Number of deleted rows that are not archived yet.
        fn unarchived(&self) -> usize {
            self.deletions.iter().map(|(_, deletion)| deletion.rows.len()).sum()
        }
    }

    /// Digests and sizes of the present rows and of the history.
    fn sums(kv: &Kv) -> [(u128, u64); 2] {
        [(kv.rows.digest(), kv.rows.bytes()), (kv.history.digest(), kv.history.bytes())]
    }

    fn writer(state: &State) -> Writer {
        let mut w = Writer::new(state.index().next(), Time(0), WallTime(0));
        w.archives_later = true;
        w
    }

    #[test]
    fn a_deletion_past_the_limit_archives_its_rows_at_once() {
        let mut state = State::new().with_newest_rules();
        let prefixes = 0..=limits::DELETIONS_UNARCHIVED_MAX;
        for prefix in prefixes.clone() {
            apply(&mut state, (0..MANY).map(|number| put(prefix, number)));
        }
        let (mut kv, mut w) = (state.kv().clone(), writer(&state));
        for prefix in prefixes {
            kv.delete(&mut w, &delete(prefix));
        }
        assert!(kv.is_empty());
        assert_eq!(kv.unarchived(), MANY * limits::DELETIONS_UNARCHIVED_MAX);
        assert_eq!(kv.history.len(), 2 * MANY);
    }

    #[test]
    fn a_very_large_deletion_past_the_limit_waits_since_level_8() {
        let (waiting, large) = (limits::DELETIONS_UNARCHIVED_MAX, limits::DELETE_ARCHIVED_IN_BACKLOG_MAX);
        let mut state = State::new();
        apply(&mut state, [Command::RulesRaise(7)]);
        let sizes = std::iter::repeat_n(MANY, waiting).chain([large, large + 1]);
        for (prefix, size) in sizes.enumerate() {
            apply(&mut state, (0..size).map(|number| put(prefix, number)));
        }
        let keys_with_events = |mut state: State| {
            let deletions = (0..waiting + 2).map(|prefix| Request::internal(Command::Delete(delete(prefix))));
            let batch =
                state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: deletions.collect() });
            assert!(state.kv().is_empty());
            let changes = batch.events.iter().map(|event| &event.change);
            changes.filter(|change| matches!(change, Change::Key(..))).count()
        };
        assert_eq!(keys_with_events(state.clone()), 2 * large + 1);
        apply(&mut state, [Command::RulesRaise(8)]);
        assert_eq!(keys_with_events(state), large);
    }

    #[test]
    fn archiving_later_gives_the_same_store_as_archiving_at_once() {
        let mut state = State::new().with_newest_rules();
        apply(&mut state, (0..MANY).map(|number| put(1, number)));
        apply(&mut state, [put(2, 0)]);
        let (mut later, mut at_once) = (state.kv().clone(), state.kv().clone());
        let mut w = writer(&state);
        later.delete(&mut w, &delete(1));
        assert!(matches!(w.events[..], [Event { change: Change::KeysDeleted(_), .. }]));
        let later_events: Vec<_> = w.events.iter().flat_map(|event| event.each(&[Topic::All])).collect();
        w = writer(&state);
        w.archives_later = false;
        at_once.delete(&mut w, &delete(1));
        assert_eq!(later_events, w.events);
        assert_eq!((later.unarchived(), at_once.unarchived()), (MANY, 0));
        assert!(!later.is_swept());

        assert_eq!(later.archive(MANY - 1), MANY - 1);
        assert_eq!(later.archive(usize::MAX), 1);
        assert_eq!(sums(&later), sums(&at_once));
        assert_eq!(later.revisions, at_once.revisions);
        assert_eq!(later.tombstones.by_key, at_once.tombstones.by_key);
        assert_eq!(later.tombstones.floor, at_once.tombstones.floor);
    }

    #[test]
    fn rows_written_by_the_same_request_are_archived_at_once() {
        let mut state = State::new().with_newest_rules();
        apply(&mut state, (0..MANY).map(|number| put(1, number)));
        let (mut kv, mut w, mut open_revision) =
            (state.kv().clone(), writer(&state), OpenRevision::default());
        let Command::Put(again) = put(1, 0) else { unreachable!("it is a put") };
        let again = Put { repeat: Repeat::Write, ..again };
        assert!(kv.put_within(&mut w, &mut open_revision, &again).is_ok());
        assert_eq!(kv.remove_range(&mut w, &mut open_revision, &delete(1).range), MANY as u64);
        assert_eq!(kv.unarchived(), 0);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(usize),
        Delete(usize, usize),
        /// The following steps belong to another request.
        NextRequest,
        /// Compacts at this number of revisions before the present one.
        Compact(u64),
        /// Archives rows, and drops compacted versions, up to these numbers.
        CleanUp(usize, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = 0..3 * MANY;
        prop_oneof![
            12 => key.clone().prop_map(Step::Put),
            3 => (key.clone(), key).prop_map(|(start, end)| Step::Delete(start, end)),
            6 => Just(Step::NextRequest),
            1 => (0..4_u64).prop_map(Step::Compact),
            2 => (0..6_usize, select(&[0, 3, 1_000][..])).prop_map(|(rows, versions)| Step::CleanUp(rows, versions)),
        ]
    }

    /// Store whose deletions are archived later or at once, with the request that changes it.
    struct TestStore {
        kv: Kv,
        w: Writer,
        open_revision: OpenRevision,
    }

    impl TestStore {
        fn new(archives_later: bool) -> Self {
            let mut w = Writer::new(Index(1), Time(0), WallTime(0));
            w.archives_later = archives_later;
            Self { kv: Kv::default(), w, open_revision: OpenRevision::default() }
        }

        fn take(&mut self, step: &Step) {
            match *step {
                Step::Put(number) => {
                    let Command::Put(put) = put(0, number) else { unreachable!("it is a put") };
                    let put = Put { repeat: Repeat::Write, ..put };
                    let done = self.kv.put_within(&mut self.w, &mut self.open_revision, &put);
                    assert!(done.is_ok());
                }
                Step::Delete(start, end) => {
                    self.kv.remove_range(&mut self.w, &mut self.open_revision, &range(start, end));
                }
                Step::NextRequest => {
                    self.w.index = self.w.index.next();
                    self.open_revision = OpenRevision::default();
                }
                Step::Compact(before) => {
                    self.take(&Step::NextRequest);
                    let at = Revision(self.kv.revision().0.saturating_sub(before));
                    // Rejected if it was compacted there before.
                    let _ = self.kv.compact(at);
                }
                Step::CleanUp(rows, versions) => {
                    self.kv.archive(rows);
                    self.kv.sweep(versions);
                }
            }
        }

        /// Checks that a watcher from each revision on reaches the present rows, and that a selection equals
        /// the list.
        fn check_history(&self) {
            let (kv, all) = (&self.kv, KeyRange::all());
            for at in (kv.compacted().0..=kv.revision().0).map(Revision) {
                let mut rows = BTreeMap::from_iter(kv.list_at(&all, at, None).unwrap().rows);
                let read = RangeRead { revision: Some(at), ..RangeRead::of(all.clone()) };
                assert_eq!(kv.select(&read).unwrap().count, rows.len() as u64);
                let mut through = at;
                while through < kv.revision() {
                    let batch = kv.changes_from(through.next(), &|_| true).unwrap();
                    assert!(batch.changes.is_sorted_by_key(|change| change.revision));
                    for change in batch.changes {
                        assert_eq!(change.before, rows.remove(&change.key));
                        rows.extend(change.after.map(|row| (change.key, row)));
                    }
                    through = batch.through;
                    assert!(rows.clone().into_iter().eq(kv.list_at(&all, through, None).unwrap().rows));
                }
            }
        }

        /// Checks that counts, pages and the index of the past agree with a scan.
        fn check_past_reads(&self) {
            let kv = &self.kv;
            let reads = (kv.compacted().0..=kv.revision().0).flat_map(|at| {
                [KeyRange::all(), range(2, 9), range(7, 3)]
                    .map(|range| RangeRead { revision: Some(Revision(at)), ..RangeRead::of(range) })
            });
            let reads: Vec<_> = reads.collect();
            let index = PastIndex::new(kv, &reads.iter().collect::<Vec<_>>());
            for RangeRead { range, revision, .. } in &reads {
                let at = revision.unwrap();
                let rows: Vec<_> = kv.rows_at(range, at).collect();
                assert_eq!(index.rows(range, at), rows);
                let page = kv.list_at(range, at, Some(1)).unwrap();
                let counts = [index.count(range, at), kv.corrected_count(range, at), page.count];
                assert_eq!(counts, [rows.len() as u64; 3]);
            }
        }

        /// Checks that each key's newest index is that of its last change, or the floor of the tombstones.
        fn check_newest(&self, changed: &BTreeMap<Key, Index>) {
            for (key, index) in changed {
                let newest = self.kv.newest(&KeyRange::one(key.clone()));
                assert_eq!(newest, self.kv.tombstones.floor.max(*index), "{key:?}");
            }
            let deleted = self.kv.tombstones.by_key.iter();
            assert!(deleted.map(|(key, _)| key).all(|key| self.kv.get(key).is_none()));
        }
    }

    fn range(start: usize, end: usize) -> KeyRange {
        let key = |number| Key::from(format!("0/{number:02}"));
        KeyRange { start: key(start), end: Some(key(end)) }
    }

    #[test]
    fn a_watcher_gets_one_event_for_each_of_its_keys() {
        let mut store = TestStore::new(true);
        (0..MANY).for_each(|number| store.take(&Step::Put(number)));
        store.take(&Step::NextRequest);
        store.take(&Step::Delete(0, MANY));
        let deletion = store.w.events.last().expect("keys were deleted");
        let deleted_keys = |interest: &[Topic]| {
            let keys = deletion.each(interest).map(|event| event.change.key().cloned());
            keys.collect::<Option<Vec<_>>>().expect("each is of a key")
        };
        let overlapping = [range(2, 4), range(1, 3)].map(Topic::Keys);
        assert_eq!(deleted_keys(&overlapping), ["0/01", "0/02", "0/03"]);
        assert!(deleted_keys(&[Topic::Nodes, Topic::Keys(range(MANY, MANY + 1))]).is_empty());
    }

    #[test]
    fn no_revision_is_swept_before_its_rows_are_archived() {
        let mut store = TestStore::new(true);
        (0..MANY).for_each(|number| store.take(&Step::Put(number)));
        for step in [
            Step::NextRequest,
            Step::Delete(0, MANY),
            Step::NextRequest,
            Step::Put(MANY),
            Step::Compact(0),
            Step::CleanUp(0, usize::MAX),
            Step::CleanUp(1, usize::MAX),
        ] {
            assert!(store.kv.unarchived() == 0 || !store.kv.is_swept());
            store.take(&step);
        }
        store.take(&Step::CleanUp(usize::MAX, usize::MAX));
        assert!(store.kv.is_swept());
        assert_eq!(store.kv.history.len(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn reads_do_not_depend_on_when_rows_are_archived(steps in prop::collection::vec(step(), 1..100)) {
            let (mut later, mut at_once) = (TestStore::new(true), TestStore::new(false));
            let mut changed = BTreeMap::new();
            for step in &steps {
                let seen = later.w.events.len();
                later.take(step);
                at_once.take(step);
                for event in later.w.events[seen..].iter().flat_map(|event| event.each(&[Topic::All])) {
                    changed.extend(event.change.key().map(|key| (key.clone(), event.index)));
                }
                later.check_newest(&changed);
                at_once.check_newest(&changed);
                for at in 0..=later.kv.revision().0 {
                    let at = |store: &TestStore| store.kv.list_at(&KeyRange::all(), Revision(at), None);
                    assert_eq!(at(&later), at(&at_once));
                }
            }
            for store in [&mut later, &mut at_once] {
                store.check_history();
                store.check_past_reads();
                store.take(&Step::CleanUp(usize::MAX, usize::MAX));
                assert!(store.kv.is_swept());
            }
            let rest = |store: TestStore| (sums(&store.kv), store.kv.revisions);
            assert_eq!(rest(later), rest(at_once));
        }
    }
}
