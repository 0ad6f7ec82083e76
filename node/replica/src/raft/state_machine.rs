//! State machine: applies committed entries, and publishes the new state.
//!
//! openraft passes batches of committed entries, on its own runtime. [`StateMachine`] forwards them to the
//! [`Applier`], a task on the node's main runtime, and waits for it without blocking a thread. The applier
//! decodes and applies the entries, publishes the new state and its events to the hub, and only then sends
//! the responses. So a client that has its response also finds the state that belongs to it. Watches are
//! woken last.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
};

use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use spine_core::{Entry, Event, Index, RULES_KNOWN, State, codec};
use spine_registry::hub::Hub;
use spine_storage::log::{LogStore, Position};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::{
    ApplyProgress,
    snapshot::{ExistingSnapshot, SnapshotData, SnapshotOffers},
    types::{LogId, Membership, Peer, RaftEntry, Response, SnapshotMeta, StoredMembership, Types},
    wire,
};
use crate::{digests::Marks, metrics_sink::NodeMetrics, startup::StartError, trace::AppliedBatch};

/// Maximum number of entries, and of requests in them, that are applied between two publications. A response
/// waits for no more than those, and for the rest of the last entry.
const BATCH_ENTRIES: usize = 64;
const BATCH_REQUESTS: usize = 1_024;
/// Maximum number of batches and received snapshots that wait for the applier.
const BATCHES: usize = 2;

/// State, with its position in the log.
#[derive(Clone)]
pub struct Applied {
    /// Position of the last applied entry.
    pub position: Option<LogId>,
    /// Newest applied membership. Shared, because this struct is cloned for each publication.
    pub membership: Arc<StoredMembership>,
    /// State after that entry.
    pub state: State,
}

impl Applied {
    /// Returns true if the entry at `index` is applied.
    pub fn reaches(&self, index: u64) -> bool {
        self.position.is_some_and(|position| position.index >= index)
    }

    /// Returns true if the entry at `position` is applied, or one of a later term at its index.
    pub(crate) fn includes(&self, position: Position) -> bool {
        self.position >= Some(wire::log_id(position))
    }

    /// Creates the state of a cluster with one voter, whose log continues after `position`.
    pub(crate) fn with_one_voter(
        position: Position,
        node: u64,
        peer: Peer,
        state: State,
    ) -> Result<Self, StartError> {
        let id = Some(wire::log_id(position));
        let membership = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]))
            .map_err(|error| StartError::Raft(error.to_string()))?;
        Ok(Self { position: id, membership: Arc::new(StoredMembership::new(id, membership)), state })
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.position, last_membership: (*self.membership).clone() }
    }
}

/// Interface of the state machine for openraft.
pub(super) struct StateMachine {
    applier: mpsc::Sender<ApplierRequest>,
    applied: watch::Receiver<Applied>,
    checkpointed: watch::Receiver<Option<SnapshotMeta>>,
    offers: Arc<SnapshotOffers>,
    log: Arc<dyn LogStore>,
    progress: Arc<ApplyProgress>,
}

/// Task for the applier, with the channel for its result.
struct ApplierRequest {
    task: ApplierTask,
    done: oneshot::Sender<io::Result<()>>,
}

enum ApplierTask {
    /// Entries to apply.
    Entries(Vec<EntryResponder<Types>>),
    /// State received from another node, which replaces the state of this node.
    ReplaceState(Box<Applied>),
}

/// Applies entries, publishes the state, and sends the responses.
pub(super) struct Applier {
    requests: mpsc::Receiver<ApplierRequest>,
    applied: watch::Sender<Applied>,
    hub: Arc<Hub>,
    marks: Arc<Marks>,
    metrics: Arc<dyn NodeMetrics>,
    progress: Arc<ApplyProgress>,
}

/// Creates a state machine that begins with `applied`, and its applier. `checkpointed` has the newest
/// checkpoint.
pub(super) fn pair(
    applied: Applied,
    marks: Arc<Marks>,
    hub: Arc<Hub>,
    checkpointed: watch::Receiver<Option<SnapshotMeta>>,
    offers: Arc<SnapshotOffers>,
    log: Arc<dyn LogStore>,
    metrics: Arc<dyn NodeMetrics>,
) -> (StateMachine, Applier) {
    let (applier, requests) = mpsc::channel(BATCHES);
    let (publish, published) = watch::channel(applied);
    let progress = Arc::new(ApplyProgress::new());
    let machine =
        StateMachine { applier, applied: published, checkpointed, offers, log, progress: progress.clone() };
    (machine, Applier { requests, applied: publish, hub, marks, metrics, progress })
}

impl StateMachine {
    /// Watches the applied state.
    pub(super) fn applied(&self) -> watch::Receiver<Applied> {
        self.applied.clone()
    }

    /// Progress of the applier.
    pub(super) fn progress(&self) -> Arc<ApplyProgress> {
        self.progress.clone()
    }

    async fn run_on_applier(&self, task: ApplierTask) -> io::Result<()> {
        let ended = |()| io::Error::other("the state machine has ended");
        let (done, finished) = oneshot::channel();
        let request = ApplierRequest { task, done };
        // The time in which the applier gets no thread counts, too.
        self.progress.advance();
        self.applier.send(request).await.map_err(|_| ended(()))?;
        finished.await.map_err(|_| ended(()))?
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = ExistingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied.borrow();
        Ok((applied.position, (*applied.membership).clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES);
        while let Some(batch) = batches.next().await {
            self.run_on_applier(ApplierTask::Entries(batch.into_iter().collect::<io::Result<_>>()?)).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<ExistingSnapshot> {
        let checkpointed = self.checkpointed.borrow().clone();
        match checkpointed {
            Some(meta) => Some(ExistingSnapshot {
                meta,
                data: SnapshotData(self.applied.borrow().state.clone().into()),
            }),
            None if force => Some(self.get_snapshot_builder().await),
            None => None,
        }
    }

    async fn get_snapshot_builder(&mut self) -> ExistingSnapshot {
        let applied = self.applied.borrow();
        ExistingSnapshot { meta: applied.meta(), data: SnapshotData(applied.state.clone().into()) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        // The state is already durable: see `SnapshotReceiver`.
        self.run_on_applier(ApplierTask::ReplaceState(Box::new(Applied {
            position: meta.last_log_id,
            membership: Arc::new(meta.last_membership.clone()),
            state: *snapshot.0,
        })))
        .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        let newest = self.applied.borrow().clone();
        if newest.position.is_none() {
            return Ok(None);
        }
        let purged = self.log.state().purged.map(|purged| purged.index);
        let applied = self.offers.offer(&newest, purged);
        Ok(Some(openraft::Snapshot { meta: applied.meta(), snapshot: SnapshotData(applied.state.into()) }))
    }
}

impl Applier {
    /// Runs until openraft drops the state machine, or until an entry can't be applied.
    pub(super) async fn run(mut self) {
        let mut next = self.applied.borrow().clone();
        while let Some(ApplierRequest { task, done }) = self.requests.recv().await {
            let result = match task {
                ApplierTask::Entries(entries) => self.apply_batch(&mut next, entries).await,
                ApplierTask::ReplaceState(applied) => {
                    next = *applied;
                    self.hub.replace(next.state.clone());
                    self.applied.send_replace(next.clone());
                    self.metrics.installed();
                    Ok(())
                }
            };
            self.progress.rest();
            let failed = result.is_err();
            let _ = done.send(result);
            if failed {
                return;
            }
        }
    }

    async fn apply_batch(&self, next: &mut Applied, entries: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let mut unpublished = Unpublished::after(&next.state);
        for (entry, responder) in entries {
            let before = next.state.index();
            let response = apply(next, entry, &mut unpublished.events)?;
            self.marks.record(before, &next.state);
            self.metrics.applied(response.0.len());
            self.progress.advance();
            unpublished.requests += response.0.len();
            unpublished.answers.extend(responder.map(|responder| (responder, response)));
            if unpublished.requests >= BATCH_REQUESTS {
                self.publish(next, unpublished).await;
                // Lets other tasks use the thread.
                tokio::task::yield_now().await;
                unpublished = Unpublished::after(&next.state);
            }
        }
        self.publish(next, unpublished).await;
        Ok(())
    }

    async fn publish(&self, next: &Applied, unpublished: Unpublished) {
        let Unpublished { first, began, events, answers, .. } = unpublished;
        let applying = began..Instant::now();
        // The hub is first: when a reader learns that an entry is applied, it must find the state there.
        let woken = self.hub.publish(next.state.clone(), &events);
        self.applied.send_replace(next.clone());
        for (responder, response) in answers {
            responder.send(response);
        }
        if !woken.is_empty() {
            // There may be thousands of watches. The writer gets its response before they are woken.
            tokio::task::yield_now().await;
            drop(woken);
        }
        self.metrics.published(AppliedBatch {
            indexes: first..next.state.index().next(),
            applying,
            woken: Instant::now(),
        });
    }
}

/// Results that are not published yet.
struct Unpublished {
    /// Index of the first request, and the time at which it began to be applied.
    first: Index,
    began: Instant,
    requests: usize,
    events: Vec<Event>,
    answers: Vec<(ApplyResponder<Types>, Response)>,
}

impl Unpublished {
    fn after(published: &State) -> Self {
        Self {
            first: published.index().next(),
            began: Instant::now(),
            requests: 0,
            events: Vec::new(),
            answers: Vec::new(),
        }
    }
}

fn apply(next: &mut Applied, entry: RaftEntry, events: &mut Vec<Event>) -> io::Result<Response> {
    next.position = Some(entry.log_id);
    match entry.payload {
        EntryPayload::Blank => Ok(Response::default()),
        EntryPayload::Membership(membership) => {
            next.membership = Arc::new(StoredMembership::new(Some(entry.log_id), membership));
            Ok(Response::default())
        }
        EntryPayload::Normal(payload) => {
            let entry = decode_supported(&payload.0, entry.log_id).map_err(io::Error::other)?;
            let batch = next.state.apply(&entry);
            events.extend(batch.events);
            Ok(Response(batch.applied))
        }
    }
}

/// Decodes the log entry at `position`, and checks that this release supports it. To be called for each entry
/// before it is applied: an unsupported entry would lead to another state than on the other servers.
///
/// # Errors
/// The reason why it can't be applied, and what to do.
pub(super) fn decode_supported(payload: &[u8], position: impl fmt::Display) -> Result<Entry, String> {
    let impossible = |why: String| format!("the log entry at {position} can't be applied: {why}");
    let entry = codec::decode_entry(payload).map_err(|error| {
        impossible(format!("{error}; if this server ran a newer release before, use that one again"))
    })?;
    match entry.unknown_rules() {
        Some(rules) => Err(impossible(format!(
            "it raises the rules to {rules}, and this release knows up to {RULES_KNOWN}: take the release that the servers of \
             this cluster run"
        ))),
        None => Ok(entry),
    }
}
