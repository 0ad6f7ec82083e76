//! Applies committed entries, and publishes the new state.
//!
//! The state and its events are published to the hub before the responses are sent. So a client that has its
//! response also finds the state that belongs to it. Watchers are woken last.

use std::{collections::VecDeque, io, sync::Arc};

use openraft::{
    EntryPayload,
    storage::{ApplyResponder, EntryResponder},
};
use spine_core::{Command, Entry, Event, Index, State};
use spine_registry::{
    hub::{Hub, Woken},
    memory::Budget,
};
use tokio::{runtime::Handle, sync::watch, time::Instant};

use super::{
    ApplyProgress,
    leadership::LeaderContact,
    state_machine::{Applied, decode_supported},
    types::{LogId, RaftEntry, Response, StoredMembership, Types},
};
use crate::{
    digests::Marks,
    limits::{SHORT_APPLY_BYTES_MAX, SHORT_APPLY_STEPS_MAX},
    metrics_sink::NodeMetrics,
    trace::AppliedBatch,
};

/// Number of requests after which the state is published. A response waits for no more than those, and for
/// the rest of the last entry.
const BATCH_REQUESTS: usize = 1_024;
/// Steps of an entry without its requests.
const ENTRY_STEPS: u64 = 100;

/// Entries in the order of the log, each with the sender of its response if it was proposed here.
pub(super) type CommittedEntries = VecDeque<EntryResponder<Types>>;

/// Owner of the newest state.
pub(super) struct Applier {
    /// State with everything applied, also what isn't published yet. Boxed, because tasks pass it around.
    next: Box<Applied>,
    applied: watch::Sender<Applied>,
    hub: Arc<Hub>,
    marks: Arc<Marks>,
    contact: Arc<LeaderContact>,
    metrics: Arc<dyn NodeMetrics>,
    progress: Arc<ApplyProgress>,
}

/// Results that are not published yet.
struct Unpublished {
    /// Index of the first request, and the time at which it began to be applied.
    first: Index,
    began: Instant,
    entries: usize,
    requests: usize,
    events: Vec<Event>,
    answers: Vec<(ApplyResponder<Types>, Response)>,
}

/// Waiters of a published batch. They are also woken if this is dropped.
struct Wakeup {
    waiters: Woken,
    batch: AppliedBatch,
    metrics: Arc<dyn NodeMetrics>,
}

impl Wakeup {
    /// Wakes the waiters, and reports the batch with the time that this took.
    fn run(self) {
        drop(self.waiters);
        self.metrics.published(AppliedBatch { woken: Instant::now(), ..self.batch });
    }
}

impl Applier {
    /// Creates an applier that continues from `applied`.
    pub(super) fn new(
        applied: Applied,
        marks: Arc<Marks>,
        hub: Arc<Hub>,
        contact: Arc<LeaderContact>,
        metrics: Arc<dyn NodeMetrics>,
    ) -> Self {
        Self {
            next: Box::new(applied.clone()),
            applied: watch::Sender::new(applied),
            hub,
            marks,
            contact,
            metrics,
            progress: Arc::new(ApplyProgress::new()),
        }
    }

    /// Watches the applied state.
    pub(super) fn applied(&self) -> watch::Receiver<Applied> {
        self.applied.subscribe()
    }

    /// Progress of this applier.
    pub(super) fn progress(&self) -> Arc<ApplyProgress> {
        self.progress.clone()
    }

    /// Memory of this server.
    pub(super) fn memory(&self) -> &Budget {
        self.hub.memory()
    }

    /// Applies the first of `entries` as far as their work is known to fit into `steps_left`, and subtracts
    /// it. Watchers are woken on `main`, because there may be thousands.
    ///
    /// Returns the first of the remaining entries if it was decoded, for [`apply_all`](Self::apply_all).
    pub(super) fn apply_short(
        &mut self,
        entries: &mut CommittedEntries,
        steps_left: &mut u64,
        main: &Handle,
    ) -> io::Result<Option<Entry>> {
        self.progress.advance();
        let mut unpublished = self.unpublished();
        let mut decoded = None;
        // Until the keys are swept, each entry also drops old versions.
        while let Some((RaftEntry { log_id, payload: EntryPayload::Normal(payload) }, _)) = entries.front()
            && payload.0.len() <= SHORT_APPLY_BYTES_MAX
            && self.next.state.kv().is_swept()
        {
            let log_id = *log_id;
            let entry = decode_supported(&payload.0, log_id).map_err(io::Error::other)?;
            let Some(left) = steps(&self.next.state, &entry).and_then(|steps| steps_left.checked_sub(steps))
            else {
                decoded = Some(entry);
                break;
            };
            *steps_left = left;
            let responder = entries.pop_front().and_then(|(_, responder)| responder);
            self.apply(log_id, Some(&entry), responder, &mut unpublished);
        }
        if let Some(wakeup) = self.publish(unpublished) {
            main.spawn(async move { wakeup.run() });
        }
        self.progress.rest();
        Ok(decoded)
    }

    /// Applies entries of any length. `decoded` is the first of them, if it is decoded already.
    pub(super) async fn apply_all(
        &mut self,
        mut entries: CommittedEntries,
        mut decoded: Option<Entry>,
    ) -> io::Result<()> {
        while !entries.is_empty() {
            let mut unpublished = self.unpublished();
            while unpublished.requests < BATCH_REQUESTS
                && let Some((RaftEntry { log_id, payload }, responder)) = entries.pop_front()
            {
                let entry = match payload {
                    EntryPayload::Blank => None,
                    EntryPayload::Membership(membership) => {
                        self.next.membership = Arc::new(StoredMembership::new(Some(log_id), membership));
                        None
                    }
                    EntryPayload::Normal(payload) => Some(match decoded.take() {
                        Some(entry) => entry,
                        None => decode_supported(&payload.0, log_id).map_err(io::Error::other)?,
                    }),
                };
                self.apply(log_id, entry.as_ref(), responder, &mut unpublished);
            }
            let wakeup = self.publish(unpublished);
            if wakeup.is_some() || !entries.is_empty() {
                // The writers get their responses first.
                tokio::task::yield_now().await;
            }
            if let Some(wakeup) = wakeup {
                wakeup.run();
            }
        }
        Ok(())
    }

    /// Replaces the state by one that was received from another node.
    pub(super) fn replace(&mut self, applied: Applied) {
        // Counted first, so that the count is right for everybody who sees the new state.
        self.metrics.installed();
        *self.next = applied;
        self.hub.replace(self.next.state.clone());
        self.applied.send_replace((*self.next).clone());
    }

    /// Frees the state, and then replaces it by the one that `load` returns. All readers block meanwhile. With
    /// `spares_readers`, it returns false and changes nothing while one of them holds a state.
    ///
    /// If `load` fails, the published state stays empty and has no position, until the node has ended.
    pub(super) fn replace_in_place(
        &mut self,
        spares_readers: bool,
        load: impl FnOnce() -> io::Result<Applied>,
    ) -> io::Result<bool> {
        let mut result = Ok(());
        // Some readers ask the hub while they borrow from this channel, so it is locked first.
        let is_replaced = self.applied.send_if_modified(|published| {
            let pause = self.hub.pause();
            if pause.is_state_held() {
                if spares_readers {
                    return false;
                }
                tracing::warn!("a request still holds the old state, so the snapshot is loaded beside it");
            }
            (self.next.state, published.state) = (State::new(), State::new());
            published.position = None;
            result = pause.replace(|| {
                *published = load()?;
                *self.next = published.clone();
                self.metrics.installed();
                Ok(published.state.clone())
            });
            result.is_ok()
        });
        result.map(|()| is_replaced)
    }

    fn unpublished(&self) -> Unpublished {
        Unpublished {
            first: self.next.state.index().next(),
            began: Instant::now(),
            entries: 0,
            requests: 0,
            events: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// Applies one log entry. `entry` is `None` for those of Raft itself.
    fn apply(
        &mut self,
        log_id: LogId,
        entry: Option<&Entry>,
        responder: Option<ApplyResponder<Types>>,
        unpublished: &mut Unpublished,
    ) {
        let before = self.next.state.index();
        self.next.position = Some(log_id);
        let batch = entry.map_or_default(|entry| self.next.state.apply(entry));
        self.marks.record(before, &self.next.state);
        self.metrics.applied(batch.applied.len());
        self.progress.advance();
        unpublished.entries += 1;
        unpublished.requests += batch.applied.len();
        unpublished.events.extend(batch.events);
        unpublished.answers.extend(responder.map(|responder| (responder, Response(batch.applied))));
    }

    /// Publishes the state and sends the responses. Returns the waiters to be woken, if there are any.
    fn publish(&self, unpublished: Unpublished) -> Option<Wakeup> {
        let Unpublished { first, began, entries, events, answers, .. } = unpublished;
        if entries == 0 {
            return None;
        }
        let applying = began..Instant::now();
        // The hub is first: when a reader learns that an entry is applied, it must find the state there.
        let waiters = self.hub.publish(self.next.state.clone(), &events);
        self.applied.send_replace((*self.next).clone());
        for (responder, response) in answers {
            responder.send(response);
        }
        let indexes = first..self.next.state.index().next();
        let batch = AppliedBatch { indexes, applying, woken: Instant::now() };
        if waiters.is_empty() {
            self.metrics.published(batch);
            return None;
        }
        self.contact.await_commits();
        Some(Wakeup { waiters, batch, metrics: self.metrics.clone() })
    }
}

/// Steps of [work](spine_core::Work) that an entry takes. `None` unless it has only frequent commands, whose
/// work is quickly counted.
fn steps(state: &State, entry: &Entry) -> Option<u64> {
    let mut steps = ENTRY_STEPS;
    for request in &entry.requests {
        let is_frequent = matches!(
            request.command,
            Command::Put(_)
                | Command::Delete(_)
                | Command::Txn(_)
                | Command::NestedTxn(_)
                | Command::Renew(_)
                | Command::LeaseGrant(_)
                | Command::LeaseRevoke(_)
                | Command::Register(_)
                | Command::Registration(_)
                | Command::PartialRegistration(_)
                | Command::Deregister(_)
                | Command::CheckUpdate(_)
                | Command::HostTiming(_)
        );
        if !is_frequent || steps > SHORT_APPLY_STEPS_MAX {
            return None;
        }
        steps += state.check_work(&request.command).ok()?.0 + state.side_work(&request.command).0;
    }
    Some(steps)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;
    use spine_core::{Guard, Put, Repeat, Request, Time, Topic, WallTime, codec};
    use spine_storage::log::Position;
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::raft::{Timing, types::Payload, wire};

    /// Time that the waking took for each reported batch.
    #[derive(Default)]
    struct WakingTimes(Mutex<Vec<Duration>>);

    impl NodeMetrics for WakingTimes {
        fn published(&self, batch: AppliedBatch) {
            self.0.lock().push(batch.woken - batch.applying.end);
        }
    }

    fn applier(hub: Arc<Hub>, metrics: Arc<WakingTimes>) -> Applier {
        let applied = Applied { position: None, membership: Arc::default(), state: State::new() };
        Applier::new(applied, Arc::default(), hub, Arc::new(LeaderContact::new(Timing::default())), metrics)
    }

    fn put(key: &'static str) -> Entry {
        entry(Command::Put(Put {
            key: key.into(),
            value: "v".into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        }))
    }

    fn entry(command: Command) -> Entry {
        Entry { time: Time(1), wall: WallTime(1), requests: vec![Request::internal(command)] }
    }

    fn committed(entries: &[Entry]) -> CommittedEntries {
        let logged = (1..).zip(entries).map(|(index, entry)| {
            let payload = Payload(codec::encode_entry(entry).into());
            let log_id = wire::log_id(Position { term: 1, leader: 1, index });
            (RaftEntry { log_id, payload: EntryPayload::Normal(payload) }, None)
        });
        logged.collect()
    }

    #[tokio::test]
    async fn each_entry_is_applied_once_across_the_change_of_threads() {
        let hub = Arc::new(Hub::new(State::new()));
        let mut applier = applier(hub.clone(), Arc::default());
        let entries = [put("a"), entry(Command::Pulse), put("b")];
        let (mut rest, mut steps_left) = (committed(&entries), SHORT_APPLY_STEPS_MAX);
        let decoded = applier.apply_short(&mut rest, &mut steps_left, &Handle::current()).unwrap();
        assert_eq!((rest.len(), decoded.as_ref()), (2, Some(&entries[1])));
        applier.apply_all(rest, decoded).await.unwrap();
        let mut expected = State::new();
        for entry in &entries {
            expected.apply(entry);
        }
        assert_eq!(hub.newest().digest(), expected.digest());
    }

    #[tokio::test]
    async fn a_state_that_is_lost_has_no_position() {
        let mut applier = applier(Arc::new(Hub::new(State::new())), Arc::default());
        applier.apply_all(committed(&[put("a")]), None).await.unwrap();
        assert!(applier.replace_in_place(false, || Err(io::Error::other("damaged"))).is_err());
        assert!(applier.applied().borrow().position.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_reported_once_its_watchers_are_woken() {
        const DELAY: Duration = Duration::from_millis(7);
        let (hub, times) = (Arc::new(Hub::new(State::new())), Arc::new(WakingTimes::default()));
        let mut applier = applier(hub.clone(), times.clone());
        let _watcher = hub.enroll(&[Topic::All]).unwrap();
        let (mut entries, mut steps_left) = (committed(&[put("a")]), SHORT_APPLY_STEPS_MAX);
        applier.apply_short(&mut entries, &mut steps_left, &Handle::current()).unwrap();
        // The task that wakes gets the thread only after this time, and ends before the clock goes on.
        advance(DELAY).await;
        sleep(DELAY).await;
        assert_eq!(*times.0.lock(), [DELAY]);
    }
}
