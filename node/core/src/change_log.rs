//! Change log: the newest events of all tables, replicated and bounded. Watchers read from it.
//!
//! The events of a request are stored, read and dropped together. Each request also stores the total number
//! and size of all events up to it. So any number of old requests can be dropped in one step, whatever they
//! hold.
//!
//! The event of a key points to the records of the key/value store. It gets the form of an [`Event`] when it
//! is read.

use std::sync::Arc;

use crate::{
    codec,
    event::{Change, Delta, Event, RowId, Topic},
    id::{Index, Revision},
    kv::{Kv, Record},
    limits,
    state::memory::RowWeight,
    tree::{Stamped, Tree},
};

/// Newest events, by request.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    requests: Tree<Index, LoggedRequest>,
    /// Totals of the dropped events.
    dropped_totals: EventTotals,
    pub(crate) dropped: Index,
    /// Dropped requests that still take memory. Each entry frees some, because freeing all at once can take
    /// as long as thousands of writes.
    leftover: Tree<Index, LoggedRequest>,
    /// Memory of the events that were too large for the log.
    skipped_memory: u64,
}

/// Greatest number of requests that are freed as soon as they are dropped. Each entry frees as many anyway.
const FREED_AT_ONCE_MAX: usize = limits::COMPACT_VERSIONS_PER_ENTRY;

/// Events of one request.
#[derive(Clone, Debug)]
struct LoggedRequest {
    events: LoggedEvents,
    /// Totals of all events since the log began, this request's included.
    through: EventTotals,
}

impl LoggedRequest {
    /// Changes of keys, in order. The first key stands for a deletion of many.
    fn key_changes(&self) -> impl DoubleEndedIterator<Item = Delta<&Record>> {
        self.events.iter().filter_map(|event| match event {
            LoggedEvent::Key(delta) => {
                Some(Delta { before: delta.before.as_ref(), after: delta.after.as_ref() })
            }
            LoggedEvent::Other(event) => match &event.change {
                Change::KeysDeleted(keys) => Some(Delta { before: keys.first_row(), after: None }),
                _ => None,
            },
        })
    }
}

impl Stamped for LoggedRequest {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Events of one request. Most requests have one, which then needs no list.
#[derive(Clone, Debug)]
enum LoggedEvents {
    One(LoggedEvent),
    Many(Arc<Vec<LoggedEvent>>),
}

impl LoggedEvents {
    fn iter(&self) -> std::slice::Iter<'_, LoggedEvent> {
        match self {
            Self::One(event) => std::slice::from_ref(event).iter(),
            Self::Many(events) => events.iter(),
        }
    }

    fn and(self, next: LoggedEvent) -> Self {
        let mut events = match self {
            Self::One(first) => Arc::new(vec![first]),
            Self::Many(events) => events,
        };
        Arc::make_mut(&mut events).push(next);
        Self::Many(events)
    }
}

#[derive(Clone, Debug)]
enum LoggedEvent {
    /// Change of a key, with at least one row.
    Key(Delta<Record>),
    Other(Arc<Event>),
}

impl LoggedEvent {
    fn new(event: &Event, kv: &Kv) -> Self {
        match &event.change {
            Change::Key(key, delta) if delta.before.is_some() || delta.after.is_some() => {
                Self::Key(kv.records_of(key, delta))
            }
            _ => Self::Other(Arc::new(event.clone())),
        }
    }

    fn touches(&self, interest: &[Topic]) -> bool {
        match self {
            Self::Other(event) => event.change.touches_any(interest),
            Self::Key(delta) => interest.iter().any(|topic| match topic {
                Topic::Keys(range) => range.contains(any_row(delta).key()),
                _ => matches!(topic, Topic::All),
            }),
        }
    }

    /// Event of the request with this index.
    fn unpack(&self, index: Index) -> Event {
        match self {
            Self::Key(delta) => {
                let [before, after] =
                    [&delta.before, &delta.after].map(|row| row.as_ref().map(Record::shared_row));
                Event { index, change: Change::Key(any_row(delta).to_key(), Delta { before, after }) }
            }
            Self::Other(event) => Event::clone(event),
        }
    }

    /// Like [`Event::each`].
    fn each(&self, index: Index, interest: &[Topic]) -> impl Iterator<Item = Event> + use<> {
        let (key, other) = match self {
            Self::Key(_) => (self.touches(interest).then(|| self.unpack(index)), None),
            Self::Other(event) => (None, Some(event.each(interest))),
        };
        key.into_iter().chain(other.into_iter().flatten())
    }
}

/// True if the change of a key is known to belong to `revision` or an earlier one. `revision` must be readable.
fn is_included(change: &Delta<&Record>, revision: Revision, kv: &Kv) -> bool {
    match (change.before, change.after) {
        (_, Some(written)) => written.revision() <= revision,
        // The event of a deletion has no revision, but the history shows whether the row was gone by then.
        (Some(deleted), None) => {
            deleted.revision() <= revision
                && kv.row_at(deleted.key(), revision).is_none_or(|then| then.revision() != deleted.revision())
        }
        (None, None) => false,
    }
}

fn any_row(delta: &Delta<Record>) -> &Record {
    delta.after.as_ref().or(delta.before.as_ref()).expect("the change has a row")
}

/// Greatest number and encoded size of the events that the log keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogBounds {
    events: u64,
    bytes: u64,
}

impl LogBounds {
    /// Bounds under a quota. `is_short` is true since feature level 8.
    pub(crate) fn new(quota: u64, is_short: bool) -> Self {
        let bytes = limits::LOG_BYTES_MAX * quota / limits::STATE_BYTES_MAX;
        if is_short {
            Self {
                events: limits::SHORT_LOG_EVENTS_MAX as u64,
                bytes: bytes.min(limits::SHORT_LOG_BYTES_MAX),
            }
        } else {
            Self { events: limits::LOG_EVENTS_MAX as u64, bytes }
        }
    }
}

/// Number of events and their encoded size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct EventTotals {
    events: u64,
    bytes: u64,
    memory: LogMemory,
}

/// Memory that events keep in use, in bytes. The rows that a change has written count in their tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogMemory {
    /// Versions of keys that were replaced or deleted.
    pub(crate) replaced_keys: u64,
    /// The events themselves, and the replaced rows of other tables.
    pub(crate) rest: u64,
}

impl LogMemory {
    fn add(&mut self, change: &Change, encoded_bytes: u64) {
        self.rest += RowWeight::POINTER.of(2, 0);
        match change {
            Change::Key(key, delta) => {
                let replaced = delta.before.as_ref().map(|row| (key.len() + row.value.len()) as u64);
                self.replaced_keys += replaced.map_or(0, |bytes| RowWeight::PACKED.of(1, bytes));
            }
            Change::KeysDeleted(keys) => {
                self.replaced_keys += RowWeight::PACKED.of(keys.len(), encoded_bytes);
            }
            Change::Node(_, delta) => {
                self.add_row(delta, encoded_bytes, |row, bytes| {
                    RowWeight::CATALOG.of(1, bytes) + row.lists_memory()
                });
            }
            Change::Instance(_, delta) => {
                self.add_row(delta, encoded_bytes, |row, bytes| {
                    RowWeight::CATALOG.of(1, bytes) + row.lists_memory()
                });
            }
            Change::Check(_, _, delta) => {
                self.add_row(delta, encoded_bytes, |_, bytes| RowWeight::CHECK.of(1, bytes));
            }
            _ => self.rest += RowWeight::STRUCTURED.of(1, encoded_bytes) / 2,
        }
    }

    /// Adds an event of the catalog, and the row before it. `memory` gets that row and its encoded size.
    fn add_row<T>(&mut self, delta: &Delta<T>, encoded_bytes: u64, memory: impl Fn(&T, u64) -> u64) {
        let row_bytes = if delta.after.is_some() { encoded_bytes / 2 } else { encoded_bytes };
        self.rest +=
            size_of::<Event>() as u64 + delta.before.as_ref().map_or(0, |row| memory(row, row_bytes));
    }

    fn total(self) -> u64 {
        self.replaced_keys + self.rest
    }
}

impl EventTotals {
    fn add(&mut self, event: &Event) {
        let (events, bytes) = match &event.change {
            Change::KeysDeleted(keys) => (keys.len() as u64, keys.bytes()),
            _ => (1, codec::encoded_len(event)),
        };
        self.events += events;
        self.bytes += bytes;
        self.memory.add(&event.change, bytes);
    }

    fn since(self, before: Self) -> Self {
        Self {
            events: self.events.saturating_sub(before.events),
            bytes: self.bytes.saturating_sub(before.bytes),
            memory: LogMemory {
                replaced_keys: self.memory.replaced_keys.saturating_sub(before.memory.replaced_keys),
                rest: self.memory.rest.saturating_sub(before.memory.rest),
            },
        }
    }

    fn is_within(self, bounds: LogBounds) -> bool {
        self.events <= bounds.events && self.bytes <= bounds.bytes
    }
}

impl ChangeLog {
    /// Oldest index from which a watcher can read without missing events.
    pub fn oldest(&self) -> Index {
        self.dropped.next()
    }

    /// Number of events.
    pub fn len(&self) -> usize {
        usize::try_from(self.totals().events).expect("all events are in memory")
    }

    /// True if there are no events.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Encoded size of the events, in bytes.
    pub fn bytes(&self) -> u64 {
        self.totals().bytes
    }

    /// Memory that the events keep in use.
    pub(crate) fn memory(&self) -> LogMemory {
        self.totals().memory
    }

    /// The same for all events since the log began.
    pub(crate) fn memory_passed(&self) -> u64 {
        self.through().memory.total() + self.skipped_memory
    }

    fn totals(&self) -> EventTotals {
        self.through().since(self.dropped_totals)
    }

    /// Totals of all events since the log began.
    fn through(&self) -> EventTotals {
        self.requests.last().map_or(self.dropped_totals, |(_, last)| last.through)
    }

    /// Events from index `from` on that touch `interest`, about `max` at most. The events of one request are
    /// never split. If events are left out, the second value is the index up to which the result is complete.
    /// It is `None` if the result has all events.
    pub fn since(&self, from: Index, interest: &[Topic], max: usize) -> (Vec<Event>, Option<Index>) {
        let mut found: Vec<Event> = Vec::new();
        for (index, request) in self.requests.range(from..) {
            if let Some(last) = found.last()
                && found.len() >= max
            {
                let through = last.index;
                return (found, Some(through));
            }
            found.extend(request.events.iter().flat_map(|event| event.each(*index, interest)));
        }
        (found, None)
    }

    /// Index after which the log has every change of a key since a readable revision that isn't the newest.
    /// If it has dropped some of them, a read of the log after that index is refused.
    pub(crate) fn index_of(&self, revision: Revision, kv: &Kv) -> Index {
        let from_rank = |rank| {
            let first = self.requests.nth(rank).map(|(index, _)| *index);
            first.into_iter().flat_map(|first| self.requests.range(first..))
        };
        // The requests before `low` belong to the revision or to earlier ones, as far as they change keys.
        let (mut low, mut high) = (0, self.requests.len());
        while low < high {
            let middle = low.midpoint(high);
            let mut requests = (middle..high).zip(from_rank(middle));
            let last_change =
                requests.find_map(|(rank, (_, request))| Some((rank, request.key_changes().next_back()?)));
            match last_change {
                Some((rank, change)) if is_included(&change, revision, kv) => low = rank + 1,
                _ => high = middle,
            }
        }
        match from_rank(low).find_map(|(index, request)| Some((index, request.key_changes().next()?))) {
            Some((index, next)) if low > 0 || is_included(&next, revision.next(), kv) => Index(index.0 - 1),
            _ => Index(self.dropped.0.saturating_sub(1)),
        }
    }

    /// Events among the newest `max` that are not about one key, in reverse order.
    pub(crate) fn newest_without_keys(&self, max: usize) -> impl Iterator<Item = &Event> {
        let requests = self.requests.iter().rev();
        let events = requests.flat_map(|(_, request)| request.events.iter().rev());
        events.take(max).filter_map(|event| match event {
            LoggedEvent::Key(_) => None,
            LoggedEvent::Other(event) => Some(&**event),
        })
    }

    /// Requests before an index with their events, the newest first.
    pub(crate) fn before(&self, index: Index) -> impl Iterator<Item = (Index, impl Iterator<Item = Event>)> {
        let requests = self.requests.range(..index).rev();
        requests.map(|(&index, request)| (index, request.events.iter().map(move |event| event.unpack(index))))
    }

    /// True if at most `max` events follow from index `from` on, and none of them touches `interest`.
    pub(crate) fn has_no_match(&self, from: Index, max: usize, interest: &[Topic]) -> bool {
        let requests = self.requests.range(from..);
        let events = requests.flat_map(|(_, request)| request.events.iter());
        let mut numbered = events.zip(1..);
        !numbered.any(|(event, number)| number > max || event.touches(interest))
    }

    /// Events of one row, the oldest first, as far as the log goes back. It scans all events. Spine itself
    /// only reads by topic; this is for programs that embed the core and want the history of one row.
    pub fn of_row(&self, row: &RowId) -> impl Iterator<Item = Event> {
        self.events().map(|(_, event)| event).filter(move |event| event.change.row() == *row)
    }

    /// All events with their positions: the index of the request, and the number of the event within it.
    pub(crate) fn events(&self) -> impl Iterator<Item = ((Index, u32), Event)> {
        self.requests.iter().flat_map(|(index, request)| {
            let places = (0..).map(|sub| (*index, sub));
            places.zip(request.events.iter().flat_map(|event| event.each(*index, &[Topic::All])))
        })
    }

    /// Adds the events of one request, which has changed `kv` already.
    pub(crate) fn append(&mut self, events: &[Event], bounds: LogBounds, kv: &Kv) {
        if let Some(first) = events.first() {
            let before = self.through();
            let mut through = before;
            for event in events {
                through.add(event);
            }
            if through.since(before).is_within(bounds) {
                let logged = |event| LoggedEvent::new(event, kv);
                let events = match events {
                    [only] => LoggedEvents::One(logged(only)),
                    _ => LoggedEvents::Many(Arc::new(events.iter().map(logged).collect())),
                };
                self.requests.insert(first.index, LoggedRequest { events, through });
            } else {
                // The request is larger than the whole log, so its events and all before them are dropped.
                self.skipped_memory += through.since(before).memory.total();
                self.drop_through(first.index, before);
            }
        }
        self.trim(bounds);
    }

    /// Loads an event from a snapshot. Events must come in order, and after the rows of `kv`.
    pub(crate) fn load(&mut self, (index, _): (Index, u32), event: &Event, kv: &Kv) {
        let mut through = self.through();
        through.add(event);
        let event = LoggedEvent::new(event, kv);
        let events = match self.requests.remove(&index) {
            Some(request) => request.events.and(event),
            None => LoggedEvents::One(event),
        };
        self.requests.insert(index, LoggedRequest { events, through });
    }

    /// Drops the events of the oldest requests until the log is within its limits.
    fn trim(&mut self, bounds: LogBounds) {
        let through = self.through();
        let dropped_with = |count: usize| match count.checked_sub(1) {
            None => (self.dropped, self.dropped_totals),
            Some(rank) => {
                let (index, last) =
                    self.requests.nth(rank).expect("`count` is at most the number of requests");
                (*index, last.through)
            }
        };
        let enough = |count| through.since(dropped_with(count).1).is_within(bounds);
        // Finds the number of requests to drop. It is nearly always 0 or 1, but a large request may push out
        // many.
        let mut too_few = 0;
        let mut count = 0;
        while !enough(count) {
            too_few = count;
            count = (2 * count).clamp(1, self.requests.len());
        }
        while count - too_few > 1 {
            let middle = too_few.midpoint(count);
            if enough(middle) {
                count = middle;
            } else {
                too_few = middle;
            }
        }
        if count > 0 {
            let (last, totals) = dropped_with(count);
            self.drop_through(last, totals);
        }
    }

    /// Drops all requests up to and including this one.
    fn drop_through(&mut self, last: Index, totals: EventTotals) {
        self.dropped = last;
        self.dropped_totals = totals;
        if self.requests.first().is_some_and(|(first, _)| *first == last) {
            // This is the usual case, and much cheaper than taking a range.
            self.requests.remove(&last);
            return;
        }
        let dropped = self.requests.take_range(..=last);
        if dropped.len() > FREED_AT_ONCE_MAX {
            self.leftover = dropped;
        }
    }

    /// Frees up to `budget` dropped requests. No result, digest or snapshot depends on it.
    pub(crate) fn free_dropped(&mut self, budget: usize) {
        match self.leftover.nth(budget).map(|(index, _)| *index) {
            Some(stays) => drop(self.leftover.take_range(..stays)),
            None if self.leftover.is_empty() => {}
            None => self.leftover = Tree::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::{
        Command, Delete, Entry, Guard, KeyRange, LeaseGrant, LeaseId, Put, Repeat, Request, State, Time, Ttl,
        Txn, TxnOp, WallTime,
    };

    /// Events of a request with this number of changes.
    fn request(index: u64, events: usize) -> Vec<Event> {
        let event = |number| Event {
            index: Index(index),
            change: Change::Key(
                Bytes::from(format!("{index}/{number}")),
                Delta { before: None, after: None },
            ),
        };
        (0..events).map(event).collect()
    }

    /// Naive model of the log: drops the oldest whole requests one by one.
    #[derive(Default)]
    struct Naive {
        requests: Vec<Vec<Event>>,
        dropped: Index,
    }

    impl Naive {
        fn append(&mut self, events: Vec<Event>, quota: u64) {
            self.requests.extend(Some(events).filter(|events| !events.is_empty()));
            while self.len() > limits::LOG_EVENTS_MAX || self.bytes() > LogBounds::new(quota, false).bytes {
                self.dropped = self.requests.remove(0)[0].index;
            }
        }

        fn len(&self) -> usize {
            self.requests.iter().map(Vec::len).sum()
        }

        fn bytes(&self) -> u64 {
            self.requests.iter().flatten().map(codec::encoded_len).sum()
        }
    }

    /// Puts and deletions of a few keys, alone and in transactions, and requests that change no key.
    fn command(random: u64) -> Command {
        let key = |shift: u64| Bytes::from(format!("k{}", (random >> shift) % 6));
        let put = |key| Put {
            key,
            value: Bytes::new(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        };
        let delete = |range| Delete { range, guard: Guard::Always };
        match (random >> 40) % 12 {
            0..5 => Command::Put(put(key(20))),
            5 | 6 => Command::Delete(delete(KeyRange::one(key(20)))),
            7 => Command::Delete(delete(KeyRange::all())),
            8 => Command::Txn(Txn {
                when: Vec::new(),
                then: vec![TxnOp::Put(put("t".into())), TxnOp::Delete(delete(KeyRange::one(key(20))))],
                otherwise: Vec::new(),
            }),
            _ => Command::LeaseGrant(LeaseGrant { id: LeaseId(random.into()), ttl: Ttl::seconds(9) }),
        }
    }

    #[test]
    fn a_revision_has_its_last_index_or_one_that_is_compacted() {
        let (mut known, mut lost) = (0, 0);
        for mut random in 1..100_u64 {
            let (mut state, mut last_indexes) = (State::new().with_newest_rules(), BTreeMap::new());
            for _ in 0..40 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let requests = vec![Request::internal(command(random))];
                state.apply(&Entry { time: Time(0), wall: WallTime(0), requests });
                last_indexes.insert(state.revision(), state.index());
                for (revision, last) in &last_indexes {
                    let found = state.index_of_revision(*revision).expect("nothing is compacted");
                    if last.next() >= state.changes().oldest() {
                        known += 1;
                        assert_eq!(found, *last);
                    } else {
                        lost += 1;
                        assert!(found.next() < state.changes().oldest());
                    }
                }
            }
        }
        assert!(known > 1_000 && lost > 1_000);
    }

    #[test]
    fn oldest_requests_are_dropped_whole() {
        let (mut log, mut naive) = (ChangeLog::default(), Naive::default());
        // In unit tests the limit is 12 events. A quota that is a fraction of the default leaves room for
        // about as many bytes.
        let plays = (1..400_u64)
            .map(|index| (index, index * index % 15, [1, 1, 1, 20, 40][(index / 7 % 5) as usize]));
        for (index, events, fraction) in plays {
            let events = request(index, usize::try_from(events).expect("it is small"));
            let quota = limits::STATE_BYTES_MAX / fraction;
            log.append(&events, LogBounds::new(quota, false), &Kv::default());
            naive.append(events, quota);
            let restored = log.events().fold(ChangeLog::default(), |mut restored, (position, event)| {
                restored.load(position, &event, &Kv::default());
                restored
            });
            for kept in [&log, &restored] {
                assert_eq!((kept.len(), kept.bytes()), (naive.len(), naive.bytes()));
                assert!(kept.events().map(|(_, event)| event).eq(naive.requests.iter().flatten().cloned()));
            }
            assert_eq!(log.dropped, naive.dropped);
        }
    }
}
