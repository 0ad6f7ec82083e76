//! Queries on queues of keys, of which the APIs make locks and elections.
//!
//! The keys directly below a prefix are the places of a queue. The oldest place, which has the lowest create
//! revision, is the first. For example, the queue `job/` has two places here, and `job/7` is the first:
//!
//! ```text
//! job/3        create revision 12
//! job/7        create revision 9
//! job/nightly/4    a place of the queue `job/nightly/`
//! ```
//!
//! A *data key* is one that no lease ends or has locked, such as `job/last-run`. It counts as a place,
//! because etcd's clients count it, and would hold the lock for ever. [`HolderOfQueue`] and
//! [`NoDataKeyAhead`] name it.
//!
//! `consul lock job` locks the key `job/.lock`. That is a place only while it is locked or in its lock delay, and it
//! can be locked only while the queue is empty. So the two kinds of locks exclude each other.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, NamePattern, Need, Reader, Resource},
    command::Locking,
    event::Topic,
    feature::Feature,
    id::{Key, LeaseId, Revision},
    kv::{KeyRange, KvRow, Record, TxnBudget},
    outcome::{Rejection, Unmet},
    state::State,
};

/// End of the key that `consul lock` locks.
const CONSUL_LOCK: &[u8] = b"/.lock";

/// Queue of keys.
#[derive(Clone, Debug)]
pub struct KeyQueue {
    /// Prefix of the keys, with the slash at its end.
    pub prefix: Key,
    /// Greatest number of places that a query reads. It fails if there are more, because a result from only
    /// some of them could name a second holder of a lock.
    pub places_max: usize,
    /// True if keys with further slashes are places of this queue, too, as in etcd.
    pub includes_deeper: bool,
}

/// Place in a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct QueuePlace {
    /// Key of the place.
    pub key: Key,
    /// Row of the key.
    pub row: Arc<KvRow>,
}

impl QueuePlace {
    /// Number for the holder of a lock, which is greater than that of every earlier place. Clients of release 0.7.0
    /// used either of the two, so the larger one doesn't fall at an upgrade.
    pub fn fencing_number(&self) -> u64 {
        self.row.create_index.0.max(self.row.create_revision.0)
    }

    /// Sort key by age. An older place has a lower one.
    fn age(&self) -> (Revision, &Key) {
        (self.row.create_revision, &self.key)
    }

    /// True if the holder is lost, and its lock delay runs.
    fn is_delayed(&self, state: &State) -> bool {
        self.row.is_delayed_place() && state.awaits_end_of_lock_delay(&self.key)
    }

    /// Refuses a data key.
    fn check_ends(&self, state: &State) -> Result<(), Rejection> {
        if self.row.lease.is_some() || self.row.lock.is_some() || self.is_delayed(state) {
            return Ok(());
        }
        let key = String::from_utf8_lossy(&self.key);
        let text = format!(
            "key {key:?} has no lease and would hold the lock for ever: delete it, or give the lock another name"
        );
        Err(Rejection::Invalid(text.into()))
    }
}

impl KeyQueue {
    /// Answer of a query on this queue.
    fn answer<T>(&self, state: &State, value: T) -> Answer<T> {
        Answer::new(state, vec![Topic::Keys(KeyRange::prefix(self.prefix.clone()))], value)
    }

    /// Gives a value only to a reader of the whole queue.
    fn restrict<T>(&self, value: T, reader: &Reader<'_>) -> Result<T, Need> {
        let names = NamePattern::Prefix(self.prefix.clone());
        reader.require(Need { resource: Resource::Key, names, access: Access::Read })?;
        Ok(value)
    }

    /// Rows of all places.
    fn rows<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Record> {
        let includes_deeper = self.includes_deeper;
        self.steps(state).flatten().filter(move |row| includes_deeper || !is_free_consul_lock(row, state))
    }

    /// Rows below the prefix, with `None` for each folder that is passed over.
    fn steps<'a>(&self, state: &'a State) -> impl Iterator<Item = Option<&'a Record>> + use<'a> {
        let name = self.prefix.len();
        let includes_deeper = self.includes_deeper;
        let KeyRange { start, end } = KeyRange::prefix(self.prefix.clone());
        let rows_from = move |start| state.kv().records(&KeyRange { start, end: end.clone() });
        let mut rest = rows_from(start);
        std::iter::from_fn(move || {
            let row = rest.next()?;
            let key = row.key();
            let slash = key[name..].iter().position(|&byte| byte == b'/');
            let Some(slash) = slash.filter(|_| !includes_deeper) else {
                return Some(Some(row));
            };
            let after = [&key[..name + slash], &[b'/' + 1]].concat();
            rest = rows_from(after.into());
            Some(None)
        })
    }

    /// Calls `each` for every place.
    fn read(&self, state: &State, mut each: impl FnMut(QueuePlace)) -> Result<(), Rejection> {
        for (count, record) in self.rows(state).enumerate() {
            if count == self.places_max {
                return Err(self.too_many());
            }
            let (key, row) = record.entry();
            each(QueuePlace { key, row });
        }
        Ok(())
    }

    fn front(&self, state: &State) -> Result<QueueFront, Rejection> {
        let (mut first, mut count): (Option<QueuePlace>, usize) = (None, 0);
        self.read(state, |place| {
            count += 1;
            if first.as_ref().is_none_or(|first| place.age() < first.age()) {
                first = Some(place);
            }
        })?;
        Ok(QueueFront { first, waiting: count.saturating_sub(1) })
    }

    fn too_many(&self) -> Rejection {
        Rejection::too_many("places in the queue of one lock", self.places_max)
    }
}

/// True for a key that `consul lock` has left behind, and that anybody may lock.
fn is_free_consul_lock(record: &Record, state: &State) -> bool {
    record.key().ends_with(CONSUL_LOCK)
        && state.has(Feature::ConsulLocksWaitForQueues)
        && record.head().lock.is_none()
        && !state.awaits_end_of_lock_delay(&Key::copy_from_slice(record.key()))
}

impl State {
    /// Reason for which the queue of its name keeps a key of `consul lock` from being locked.
    pub(crate) fn queue_refusal(
        &self,
        Locking { key, lease, .. }: &Locking,
        budget: &mut TxnBudget,
    ) -> Option<Unmet> {
        let name = key.strip_suffix(CONSUL_LOCK).filter(|_| self.has(Feature::ConsulLocksWaitForQueues));
        let is_held = || self.kv().head(key).is_some_and(|row| row.lock == Some(*lease));
        let name = name.filter(|_| !is_held())?;
        let queue = KeyQueue { prefix: key.slice(..=name.len()), places_max: 0, includes_deeper: false };
        for step in queue.steps(self) {
            // So many keys are data, and no lock could have been taken beside them.
            budget.rows(1).ok()?;
            let Some((row, own_name)) =
                step.map(|record| (record.head(), &record.key()[queue.prefix.len()..]))
            else {
                continue;
            };
            if row.is_delayed_place() {
                return Some(Unmet::LockDelay);
            }
            // Programs for Consul also hold other keys beside their lock, such as `NAME/leader`.
            if let Some(holder) = row.lease.or(row.lock).filter(|it| it != lease && is_name_of(own_name, *it))
            {
                return Some(Unmet::Locked(holder));
            }
        }
        None
    }
}

/// True for the id of a lease as one of the APIs writes it.
fn is_name_of(name: &[u8], lease: LeaseId) -> bool {
    let digits: Vec<u8> = name.iter().copied().filter(|byte| *byte != b'-').collect();
    name == lease.to_string().as_bytes() || digits == format!("{:032x}", lease.0).as_bytes()
}

/// First place of a queue.
#[derive(Clone, Debug)]
pub struct FirstInQueue(pub KeyQueue);

/// First place of a queue, and the length of the queue after it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueFront {
    /// First place. `None` if the queue is empty.
    pub first: Option<QueuePlace>,
    /// Number of places after the first.
    pub waiting: usize,
}

impl Query for FirstInQueue {
    type Value = Result<QueueFront, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.0.answer(state, self.0.front(state))
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.answer(state, ())
    }

    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.restrict(value, reader)
    }
}

/// Holder of a lock: the first place of its queue, or none during a lock delay. The answer is a rejection if
/// a data key is the first.
#[derive(Clone, Debug)]
pub struct HolderOfQueue(pub KeyQueue);

impl Query for HolderOfQueue {
    type Value = Result<QueueFront, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let holder = self.0.front(state).and_then(|QueueFront { first, waiting }| {
            first.iter().try_for_each(|first| first.check_ends(state))?;
            Ok(QueueFront { first: first.filter(|first| !first.is_delayed(state)), waiting })
        });
        self.0.answer(state, holder)
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.answer(state, ())
    }

    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.restrict(value, reader)
    }
}

/// Check that a place can become the first. The answer is a rejection if a data key is before it.
#[derive(Clone, Debug)]
pub struct NoDataKeyAhead {
    /// Queue of the place.
    pub queue: KeyQueue,
    /// Place.
    pub place: QueuePlace,
}

impl Query for NoDataKeyAhead {
    type Value = Result<(), Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = self.queue.rows(state).take(self.queue.places_max);
        let checked = rows
            .filter(|record| record.head().lease.is_none())
            .map(Record::entry)
            .map(|(key, row)| QueuePlace { key, row })
            .filter(|other| other.age() < self.place.age())
            .try_for_each(|other| other.check_ends(state));
        self.queue.answer(state, checked)
    }

    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.queue.restrict(value, reader)
    }
}

/// Position of one place in its queue.
#[derive(Clone, Debug)]
pub struct PlaceInQueue {
    /// Queue of the place.
    pub queue: KeyQueue,
    /// Key of the place.
    pub key: Key,
    /// Revision that created the place. A key that was created again is another place.
    pub created: Revision,
}

/// Place with its position in the queue.
#[derive(Clone, Debug, PartialEq)]
pub struct QueuePosition {
    /// Place.
    pub place: QueuePlace,
    /// Key of the place directly before it. `None` if it is the first. As long as both keys exist, no other
    /// place can come between them.
    pub before: Option<Key>,
    /// Number of places before it.
    pub ahead: usize,
}

impl QueuePosition {
    /// True if no place is before this one.
    pub fn is_first(&self) -> bool {
        self.before.is_none()
    }
}

impl Query for PlaceInQueue {
    type Value = Result<Option<QueuePosition>, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(self.position(state))
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.queue.answer(state, ())
    }

    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.queue.restrict(value, reader)
    }
}

impl PlaceInQueue {
    fn position(&self, state: &State) -> Result<Option<QueuePosition>, Rejection> {
        let row = state.kv().get(&self.key);
        let Some(row) = row.filter(|row| row.create_revision == self.created) else {
            return Ok(None);
        };
        let place = QueuePlace { key: self.key.clone(), row };
        let (mut before, mut ahead): (Option<QueuePlace>, usize) = (None, 0);
        self.queue.read(state, |other| {
            if other.age() >= place.age() {
                return;
            }
            ahead += 1;
            if before.as_ref().is_none_or(|before| before.age() < other.age()) {
                before = Some(other);
            }
        })?;
        Ok(Some(QueuePosition { before: before.map(|before| before.key), ahead, place }))
    }
}

/// Room for another place in a queue. The answer is a rejection if the queue has `places_max` places.
#[derive(Clone, Debug)]
pub struct RoomInQueue(pub KeyQueue);

impl Query for RoomInQueue {
    type Value = Result<(), Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let is_full = self.0.rows(state).take(self.0.places_max).count() == self.0.places_max;
        let room = if is_full { Err(self.0.too_many()) } else { Ok(()) };
        self.0.answer(state, room)
    }

    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.restrict(value, reader)
    }
}
