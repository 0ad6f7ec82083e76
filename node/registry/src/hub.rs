//! The hub contains the newest state and the waiters for its next change.
//!
//! The hub only wakes. A waiter enrolls with an interest and gets a [`Ticket`]. A publication that touches
//! the interest marks the ticket with its first index. The waiter then reads the changes from the state
//! itself. So there is no queue for each watcher, which could overflow or lose events.
//!
//! Marking is fast, but waking takes time if there are many waiters. So [`Hub::publish`] only marks and
//! returns a [`Woken`], which wakes the waiters when it is dropped. In between, the publisher can respond to
//! the writers.

pub(crate) mod links;
mod pause;
mod range_index;
mod subscription;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use spine_core::{Change, Event, GovernanceRowId, Index, Revision, ServiceName, State, Topic};
use tokio::sync::Notify;

pub use self::links::LinkConfirmations;
use self::range_index::RangeIndex;
pub use self::{pause::Pause, subscription::Subscription};
use crate::{fair::Workload, limits, memory::Budget, registry::Error, spool::Spools};

/// Message for a reader of a hub whose [`Pause::replace`] has failed.
const STATE_LOST: &str = "this server has lost its state, because a received snapshot couldn't be loaded";

/// Publishes states and wakes the tasks that wait for changes.
pub struct Hub {
    /// `None` only within a [`Pause`], and after one that has failed.
    newest: RwLock<Option<Arc<State>>>,
    waiters: Mutex<Waiters>,
    waiting_max: usize,
    memory: Budget,
    spools: Spools,
    workload: Workload,
    link_confirmations: LinkConfirmations,
    pub(crate) unrecorded_reads: crate::secret_reads::UnrecordedReads,
    #[cfg(feature = "dialects")]
    publisher: crate::feed::PublisherSlot,
    #[cfg(feature = "dialects")]
    workers: crate::workers::Workers,
}

/// Tickets by topic. A ticket has an entry for each topic of its interest.
#[derive(Default)]
struct Waiters {
    next_id: u64,
    waiting: usize,
    by_topic: BTreeMap<Topic, BTreeMap<u64, Arc<Mark>>>,
    /// Waiters for [`Topic::Endpoints`]. Finding the services that an event concerns requires look-ups in the
    /// state, so it is only done if there are such waiters.
    by_service: BTreeMap<ServiceName, BTreeMap<u64, Arc<Mark>>>,
    by_range: RangeIndex<Arc<Mark>>,
    /// Waiters that no event concerns. They are woken when the hub is closed or its state is replaced.
    without_topic: BTreeMap<u64, Arc<Mark>>,
    closed: bool,
}

/// Mark that a publication sets for a ticket.
#[derive(Default)]
struct Mark {
    /// First index of the first publication that touched the ticket; 0 if there was none.
    first: AtomicU64,
    /// Revision of the keys before that publication. Written and read under the lock of the waiters.
    revision_before: AtomicU64,
    notify: Notify,
}

impl Mark {
    /// Sets the mark and returns true if it was not set yet. Only the first one counts, because the waiter
    /// reads all changes from there.
    fn touch(&self, index: Index) -> bool {
        self.first.compare_exchange(0, index.0.max(1), Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Waiters that a publication has marked. They are woken when this value is dropped.
pub struct Woken {
    marks: Vec<Arc<Mark>>,
    /// Revision of the keys before the publication.
    revision_before: Revision,
}

impl Woken {
    fn after(before: &State) -> Self {
        Self { marks: Vec::new(), revision_before: before.revision() }
    }

    /// Returns true if there are no waiters to wake.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    fn touch(&mut self, mark: &Arc<Mark>, index: Index) {
        if mark.touch(index) {
            mark.revision_before.store(self.revision_before.0, Ordering::Relaxed);
            self.marks.push(mark.clone());
        }
    }
}

impl Drop for Woken {
    fn drop(&mut self) {
        for mark in &self.marks {
            mark.notify.notify_one();
        }
    }
}

impl Hub {
    /// Creates a hub with an initial state.
    pub fn new(state: State) -> Self {
        Self::with_bound(state, limits::WAITERS_MAX)
    }

    /// Creates a hub with another limit on the number of waiters.
    pub(crate) fn with_bound(state: State, waiting_max: usize) -> Self {
        Self::with_limits(state, waiting_max, Budget::unlimited())
    }

    /// Creates the hub of a server with this memory.
    pub fn with_memory(state: State, memory: Budget) -> Self {
        Self::with_limits(state, limits::WAITERS_MAX, memory)
    }

    fn with_limits(state: State, waiting_max: usize, memory: Budget) -> Self {
        memory.follow(&state);
        let workload = Workload::default();
        Self {
            #[cfg(feature = "dialects")]
            workers: crate::workers::Workers::new(&workload),
            newest: RwLock::new(Some(Arc::new(state))),
            waiters: Mutex::default(),
            waiting_max,
            memory,
            spools: Spools::default(),
            workload,
            link_confirmations: LinkConfirmations::default(),
            unrecorded_reads: crate::secret_reads::UnrecordedReads::default(),
            #[cfg(feature = "dialects")]
            publisher: crate::feed::PublisherSlot::default(),
        }
    }

    /// Memory of this server, of which the newest state takes its part.
    pub fn memory(&self) -> &Budget {
        &self.memory
    }

    /// Times up to which the copies of links are known to be complete.
    pub fn link_confirmations(&self) -> &LinkConfirmations {
        &self.link_confirmations
    }

    /// Recent work of this server's clients.
    pub fn workload(&self) -> &Workload {
        &self.workload
    }

    /// Threads of this server for large requests and long responses.
    #[cfg(feature = "dialects")]
    pub fn workers(&self) -> &crate::workers::Workers {
        &self.workers
    }

    /// Place of this server for the file of a restore.
    pub fn spools(&self) -> &Spools {
        &self.spools
    }

    /// Place of the task that follows this hub for all streams of the feed.
    #[cfg(feature = "dialects")]
    pub(crate) fn publisher(&self) -> &crate::feed::PublisherSlot {
        &self.publisher
    }

    /// Newest published state.
    pub fn newest(&self) -> Arc<State> {
        self.newest.read().clone().expect(STATE_LOST)
    }

    /// Publishes a state. The waiters whose interest the events touch are woken when the returned value is
    /// dropped.
    pub fn publish(&self, state: State, events: &[Event]) -> Woken {
        self.memory.follow(&state);
        let state = Arc::new(state);
        let mut woken = Woken::after(&self.newest());
        let before = {
            // Locked until the marks are set; see `Ticket::quiet_through`.
            let waiters = self.waiters.lock();
            let before = self.newest.write().replace(state.clone()).expect(STATE_LOST);
            if state.has_skipped_since(&before) {
                let first = before.index().next();
                waiters.all().for_each(|mark| woken.touch(mark, first));
            }
            if let Some(first) = events.first() {
                waiters.mark(first.index, events, &state, &mut woken);
            }
            // Not every recorded request has an event.
            let recorded = state.newest_record();
            if recorded > before.newest_record() {
                waiters.mark_topic(&Topic::Audit, recorded, &mut woken);
            }
            before
        };
        // The old state may be freed here, which takes time, so it is dropped outside the lock.
        drop(before);
        woken
    }

    /// Publishes a state that was received as a whole, such as a snapshot. The changes since the previous
    /// state are unknown, so all waiters are woken. They continue in the change log of the new state, or
    /// learn that it doesn't go back far enough.
    pub fn replace(&self, state: State) {
        self.memory.replace(&state);
        let state = Arc::new(state);
        let mut woken = Woken::after(&self.newest());
        let before = {
            let waiters = self.waiters.lock();
            let before = self.newest.write().replace(state).expect(STATE_LOST);
            let first = before.index().next();
            waiters.all().for_each(|mark| woken.touch(mark, first));
            before
        };
        drop(before);
    }

    /// Adds a waiter, which is removed when the ticket is dropped.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there are too many waiters, [`Error::ShuttingDown`] after [`Hub::close`].
    pub fn enroll(&self, interest: &[Topic]) -> Result<Ticket<'_>, Error> {
        let mut waiters = self.waiters.lock();
        if waiters.closed {
            return Err(Error::ShuttingDown);
        }
        if waiters.waiting >= self.waiting_max {
            return Err(Error::Overloaded {
                what: "waiting requests".into(),
                limit: self.waiting_max as u64,
            });
        }
        let mark = Arc::<Mark>::default();
        let id = waiters.add(interest, &mark);
        Ok(Ticket { hub: self, id, interest: interest.to_vec(), mark })
    }

    /// Number of waiters.
    pub fn waiting(&self) -> usize {
        self.waiters.lock().waiting
    }

    /// Wakes all waiters and accepts no new ones.
    pub fn close(&self) {
        let mut waiters = self.waiters.lock();
        waiters.closed = true;
        waiters.all().for_each(|mark| mark.notify.notify_one());
    }

    pub(crate) fn closed(&self) -> bool {
        self.waiters.lock().closed
    }
}

impl Waiters {
    fn all(&self) -> impl Iterator<Item = &Arc<Mark>> {
        let by_topic = self.by_topic.values().flat_map(BTreeMap::values);
        let by_service = self.by_service.values().flat_map(BTreeMap::values);
        by_topic.chain(by_service).chain(self.by_range.values()).chain(self.without_topic.values())
    }

    fn add(&mut self, interest: &[Topic], mark: &Arc<Mark>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.waiting += 1;
        if interest.is_empty() {
            self.without_topic.insert(id, mark.clone());
        }
        for topic in interest {
            match topic.folded() {
                Topic::Keys(range) => self.by_range.insert(&range, id, mark.clone()),
                Topic::Endpoints(service) => add(&mut self.by_service, &service, id, mark),
                other => add(&mut self.by_topic, &other, id, mark),
            }
        }
        id
    }

    fn remove(&mut self, interest: &[Topic], id: u64) {
        self.waiting -= 1;
        self.without_topic.remove(&id);
        for topic in interest {
            match topic.folded() {
                Topic::Keys(range) => self.by_range.remove(&range, id),
                Topic::Endpoints(service) => remove(&mut self.by_service, &service, id),
                other => remove(&mut self.by_topic, &other, id),
            }
        }
    }

    fn mark_topic(&self, topic: &Topic, index: Index, woken: &mut Woken) {
        let marks = self.by_topic.get(topic).into_iter().flat_map(BTreeMap::values);
        marks.for_each(|mark| woken.touch(mark, index));
    }

    /// Marks the waiters that the events touch. `state` is the state after the events.
    fn mark(&self, first: Index, events: &[Event], state: &State, woken: &mut Woken) {
        let mut touch = |marks: Option<&BTreeMap<u64, Arc<Mark>>>| {
            for mark in marks.into_iter().flat_map(BTreeMap::values) {
                woken.touch(mark, first);
            }
        };
        touch(self.by_topic.get(&Topic::All));
        for event in events {
            for topic in event.change.topics() {
                touch(self.by_topic.get(&topic.folded()));
            }
        }
        let mut concerns_all_rights = false;
        for event in events {
            match &event.change {
                Change::Governance(GovernanceRowId::Token(accessor)) => {
                    touch(self.by_topic.get(&Topic::Rights(accessor.clone())));
                }
                change => {
                    concerns_all_rights |= matches!(change, Change::Governance(row) if row.concerns_rights());
                }
            }
        }
        if concerns_all_rights {
            let from_first = self.by_topic.range(Topic::Rights("".into())..);
            let rights = from_first.take_while(|(topic, _)| matches!(topic, Topic::Rights(_)));
            rights.for_each(|(_, marks)| touch(Some(marks)));
        }
        if !self.by_service.is_empty() {
            for service in state.services_touched(events) {
                touch(self.by_service.get(&service));
            }
        }
        for event in events {
            if let Change::KeysDeleted(keys) = &event.change {
                self.by_range.containing_any(keys, |mark| woken.touch(mark, first));
            } else if let Some(key) = event.change.key() {
                self.by_range.containing(key, |_, mark| woken.touch(mark, first));
            }
        }
    }
}

fn add<K: Ord + Clone>(
    places: &mut BTreeMap<K, BTreeMap<u64, Arc<Mark>>>,
    at: &K,
    id: u64,
    mark: &Arc<Mark>,
) {
    places.entry(at.clone()).or_default().insert(id, mark.clone());
}

fn remove<K: Ord>(places: &mut BTreeMap<K, BTreeMap<u64, Arc<Mark>>>, at: &K, id: u64) {
    if let Some(marks) = places.get_mut(at) {
        marks.remove(&id);
        if marks.is_empty() {
            places.remove(at);
        }
    }
}

/// Registration of a waiter in the hub. Dropping it removes the waiter.
pub struct Ticket<'a> {
    hub: &'a Hub,
    id: u64,
    interest: Vec<Topic>,
    mark: Arc<Mark>,
}

impl Ticket<'_> {
    /// Waits until a publication touches the interest, and returns the first index of that publication.
    ///
    /// # Errors
    /// [`Error::ShuttingDown`] when the hub is closed.
    pub async fn touched(&mut self) -> Result<Index, Error> {
        loop {
            let first = self.mark.first.load(Ordering::Acquire);
            if first > 0 {
                return Ok(Index(first));
            }
            if self.hub.closed() {
                return Err(Error::ShuttingDown);
            }
            self.mark.notify.notified().await;
        }
    }

    /// Newest published index, if no publication up to it has touched the interest since the ticket was
    /// created.
    pub fn quiet_through(&self) -> Option<Index> {
        // A publication holds this lock until all marks are set, so the marks for the state seen here are
        // complete.
        let _publishing = self.hub.waiters.lock();
        let touched = self.mark.first.load(Ordering::Acquire) > 0;
        (!touched).then(|| self.hub.newest().index())
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.hub.waiters.lock().remove(&self.interest, self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::atomic::AtomicBool,
        task::{Context, Wake},
    };

    use spine_core::{
        Command, Delete, Entry, Guard, Key, KeyRange, LeaseId, Put, RULES_KNOWN, Repeat, Request, Time,
        WallTime,
    };

    use super::*;

    #[test]
    fn the_number_of_waiters_is_limited() {
        let hub = Hub::with_bound(State::new(), 2);
        let held = hub.enroll(&[Topic::Nodes]).expect("room");
        let also_held = hub.enroll(&[Topic::Keys(KeyRange::all())]).expect("room");
        let refused = hub.enroll(&[Topic::Nodes]).map(drop);
        let overloaded = Error::Overloaded { what: "waiting requests".into(), limit: 2 };
        assert_eq!(refused, Err(overloaded));
        drop(held);
        assert!(hub.enroll(&[Topic::Nodes]).is_ok());
        drop(also_held);
        assert_eq!(hub.waiting(), 0);
    }

    /// Waker that records whether it was called.
    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn waiters_are_woken_when_the_publication_is_dropped() {
        let hub = Hub::new(State::new());
        let mut ticket = hub.enroll(&[Topic::Leases]).expect("room");
        let flag = Arc::new(WakeFlag::default());
        let waker = flag.clone().into();
        let mut touched = pin!(ticket.touched());
        assert!(touched.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let event = Event { index: Index(1), change: Change::Lease(LeaseId(1), true) };
        let woken = hub.publish(State::new(), &[event]);
        assert!(!flag.0.load(Ordering::Relaxed));
        drop(woken);
        assert!(flag.0.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn a_replaced_state_wakes_all_waiters() {
        let hub = Hub::new(State::new());
        let mut nodes = hub.enroll(&[Topic::Nodes]).expect("room");
        let mut keys = hub.enroll(&[Topic::Keys(KeyRange::all())]).expect("room");
        hub.replace(State::new());
        assert_eq!(nodes.quiet_through(), None);
        assert_eq!(nodes.touched().await, Ok(Index(1)));
        assert_eq!(keys.touched().await, Ok(Index(1)));
    }

    #[test]
    fn a_deletion_of_many_keys_wakes_the_waiters_for_each_of_them() {
        let entry = |commands: Vec<Command>| Entry {
            time: Time(0),
            wall: WallTime(0),
            requests: commands.into_iter().map(Request::internal).collect(),
        };
        let key = |number: usize| Key::from(format!("k/{number:03}"));
        let put = |number| {
            Command::Put(Put {
                key: key(number),
                value: Key::new(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            })
        };
        let mut state = State::new();
        state.apply(&entry(vec![Command::RulesRaise(RULES_KNOWN)]));
        state.apply(&entry((0..400).map(put).collect()));
        let hub = Hub::new(state.clone());
        let wait = |range| hub.enroll(&[Topic::Keys(range)]).expect("room");
        let to =
            |start: &'static str, end: &'static str| KeyRange { start: start.into(), end: Some(end.into()) };
        let touched =
            [KeyRange::one(key(10)), KeyRange::prefix("k/3".into()), KeyRange::all(), to("a", "k/0100")]
                .map(wait);
        let quiet = [
            KeyRange::one(key(0)),
            KeyRange::one("k/010/".into()),
            KeyRange::prefix("k/4".into()),
            to("a", "k/010"),
        ]
        .map(wait);
        let range = KeyRange { start: key(10), end: None };
        let guard = Guard::Always;
        let batch = state.apply(&entry(vec![Command::Delete(Delete { range, guard })]));
        assert!(matches!(batch.events[0].change, Change::KeysDeleted(_)));
        let index = state.index();
        hub.publish(state, &batch.events);
        for ticket in &touched {
            assert_eq!(ticket.quiet_through(), None, "{:?}", ticket.interest);
        }
        for ticket in &quiet {
            assert_eq!(ticket.quiet_through(), Some(index), "{:?}", ticket.interest);
        }
    }
}
