//! Raft consensus: replicates log entries to all servers in one order. No other module uses openraft.
//!
//! ```text
//! propose ──► openraft (a thread of its own) ──► log_store ──► storage::log
//!                 │ committed                                   │ flushed
//!                 ▼                                             ▼
//!           state_machine ──► State::apply ──► hub, answers     acknowledged
//!                 │
//!                 └─ checkpoint ──► storage::checkpoint, then the log before it is purged
//! ```
//!
//! [`startup`](crate::startup) opens the storage of a node. [`Consensus`] runs Raft on it.

mod append;
mod applier;
mod apply_progress;
mod campaign_pause;
pub mod checkpoint;
mod checkpoint_schedule;
pub mod checkpoint_writer;
mod commit_hold;
mod confirm;
mod failover;
mod gate;
mod leadership;
mod log_store;
pub(crate) mod log_tail;
mod membership;
mod network;
mod pace;
mod read_ahead;
mod read_index;
pub mod recovery;
pub mod roster;
mod rpc;
mod server;
mod snapshot;
mod state_machine;
mod time_progress;
mod timing;
mod types;
pub(crate) mod wire;
mod write_brake;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{
    Config, LogIdOptionExt, Raft, RaftMetrics, ServerState, SnapshotPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, Fatal, InitializeError, RaftError},
    raft::ClientWriteResult,
    rt::deterministic_rng::DeterministicRng,
};
use openraft_rt_tokio::TokioRuntime;
use spine_registry::hub::Hub;
use spine_storage::log::LogStore;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

use self::{
    applier::Applier,
    campaign_pause::CampaignPause,
    leadership::{LeaderContact, LeadershipPublisher},
    log_store::RaftLog,
    network::{Network, PeerClientFactory},
    read_index::Submitted,
    snapshot::{SnapshotOffers, SnapshotReceiver},
    state_machine::StateMachine,
    types::{Payload, ResponseCallback, SnapshotMeta, Types},
};
pub(crate) use self::{
    apply_progress::ApplyProgress, confirm::Confirmer, gate::NodeBoot, write_brake::WriteBrake,
};
pub use self::{
    gate::{Gate, OpenGate, PeerRefusal, admit, header},
    leadership::{Leader, TransferError},
    membership::{Change, ChangeError, MemberState, MembersView, Phase},
    server::{RaftHandler, RaftService},
    snapshot::SpoolDirectory,
    state_machine::Applied,
    timing::Timing,
    types::Peer,
};
use crate::{
    digests::Marks,
    metrics_sink::NodeMetrics,
    peer::Links,
    startup::{StartError, identity::Identity},
    tasks::Task,
    world::{RaftHome, rng::Rng},
};

/// Maximum number of entries in one message to a follower.
const MESSAGE_ENTRIES_MAX: u64 = 2048;

/// Storage, connections and settings for [`Consensus::start`].
pub struct ConsensusParts {
    /// Cluster id and node id of this node.
    pub identity: Identity,
    /// Number of starts of this server, the current one included.
    pub boot_number: u64,
    /// First voters of a new cluster. Set only on the node that creates it. Without this value, a node with
    /// an unused log waits until a leader contacts it. A node with a used log ignores this value.
    pub first_voters: Option<BTreeMap<u64, Peer>>,
    /// Connections to the other servers.
    pub links: Arc<Links>,
    /// Decides which peers are accepted.
    pub gate: Arc<dyn Gate>,
    /// Raft log.
    pub log: Arc<dyn LogStore>,
    /// State of the newest checkpoint. The log continues from it.
    pub applied: Applied,
    /// Digests of the state, which the servers compare with each other.
    pub marks: Arc<Marks>,
    /// Publishes each new state to readers and watches.
    pub hub: Arc<Hub>,
    /// Runs blocking disk operations.
    pub home: RaftHome,
    /// Runtime that Raft runs on.
    pub runtime: Handle,
    /// Seeds openraft's random numbers.
    pub rng: Arc<dyn Rng>,
    /// Queue of states received from other nodes, to be written as checkpoints.
    pub received: mpsc::Sender<checkpoint_writer::ReceivedState>,
    /// Directory in which such states are kept while they arrive.
    pub spool_directory: SpoolDirectory,
    /// Metrics of the node.
    pub metrics: Arc<dyn NodeMetrics>,
}

/// Raft of this node, running.
pub struct Consensus {
    raft: Raft<Types, StateMachine>,
    service: RaftService,
    node: u64,
    boot: NodeBoot,
    /// Start of Raft, from which all periodic work is timed.
    started: Instant,
    submitted: Arc<Submitted>,
    timing: Timing,
    applied: watch::Receiver<Applied>,
    apply_progress: Arc<ApplyProgress>,
    checkpointed: watch::Sender<Option<SnapshotMeta>>,
    leader: watch::Receiver<Option<Leader>>,
    end_reason: watch::Receiver<Option<String>>,
    contact: Arc<LeaderContact>,
    offers: Arc<SnapshotOffers>,
    snapshot_receiver: Arc<SnapshotReceiver>,
    links: Arc<Links>,
    /// Held during a membership change, so that only one runs at a time.
    change_lock: tokio::sync::Mutex<()>,
    /// Task that runs Raft. Ends after Raft has ended.
    raft_task: tokio::sync::Mutex<Option<Task>>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Error of a proposal. The entry was not applied, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node isn't the leader. The entry was not proposed.
    #[error("this node does not lead")]
    NotLeader,
    /// The leader changed after the proposal. The entry may or may not be applied.
    #[error("leadership changed before it was committed")]
    Unknown,
    /// Raft has ended. The entry was not proposed.
    #[error("raft has ended")]
    Ended,
}

/// Error of a request for a read index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node isn't the leader.
    #[error("this node does not lead")]
    NotLeader,
    /// No majority of the voters confirmed this node as the leader.
    #[error("no quorum confirms the leader")]
    NoQuorum,
    /// Raft has ended.
    #[error("raft has ended")]
    Ended,
}

/// Status of Raft on this node.
#[derive(Clone, Debug)]
pub struct RaftStatus {
    /// Role of this node.
    pub role: spine_registry::Role,
    /// Current leader, if this node knows one.
    pub leader: Option<Peer>,
    /// Current term.
    pub term: u64,
    /// Index of the last log entry. 0 if there is none.
    pub last_log: u64,
    /// Commit index, as far as this node knows it. 0 if nothing is committed.
    pub committed: u64,
    /// Index of the last applied entry, as reported by openraft.
    pub applied: u64,
    /// Names of the voters.
    pub voters: Vec<String>,
    /// Reason why Raft has ended. `None` while it runs.
    pub ended: Option<String>,
}

/// The fields of [`RaftStatus`] with these names.
pub(crate) struct RaftProgress {
    pub(crate) role: spine_registry::Role,
    pub(crate) term: u64,
    pub(crate) last_log: u64,
    pub(crate) committed: u64,
}

impl RaftProgress {
    fn of(metrics: &RaftMetrics<Types>) -> Self {
        Self {
            role: match metrics.state {
                ServerState::Leader => spine_registry::Role::Leader,
                ServerState::Follower => spine_registry::Role::Follower,
                ServerState::Candidate => spine_registry::Role::Candidate,
                ServerState::Learner | ServerState::Shutdown => spine_registry::Role::Learner,
            },
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.index().unwrap_or(0),
        }
    }
}

impl Consensus {
    /// Starts Raft on this node.
    ///
    /// The only voter of a cluster campaigns at once.
    pub async fn start(parts: ConsensusParts) -> Result<Arc<Self>, StartError> {
        Self::start_applying_on(Handle::current(), parts).await
    }

    /// Starts Raft with a runtime for long entries.
    pub(crate) async fn start_applying_on(
        apply: Handle,
        parts: ConsensusParts,
    ) -> Result<Arc<Self>, StartError> {
        let ConsensusParts {
            identity,
            first_voters,
            gate,
            log,
            applied,
            marks,
            hub,
            home,
            runtime,
            rng,
            received,
            spool_directory,
            metrics,
            boot_number,
            links,
        } = parts;
        let timing = links.timing();
        let (checkpointed, checkpoint_receiver) = watch::channel(checkpoint::snapshot_meta(&applied));
        let offers = Arc::new(SnapshotOffers::new(hub.memory().clone()));
        let contact = Arc::new(LeaderContact::new(timing));
        let submitted = Arc::new(Submitted::default());
        let applier = Applier::new(applied, marks, hub, contact.clone(), metrics.clone());
        let applied = applier.applied();
        let apply_progress = applier.progress();
        let campaign_pause = Arc::new(CampaignPause::new(timing, rng.clone()));
        let log = RaftLog::new(log, submitted.clone(), campaign_pause.clone(), home);
        let machine =
            StateMachine::new(applier, checkpoint_receiver, offers.clone(), log.clone(), home, apply);
        let (leader_sender, leader) = watch::channel(None);
        let (end_sender, end_reason) = watch::channel(None);
        let (raft_sender, raft) = oneshot::channel();
        let peer_clients = PeerClientFactory(Arc::new(Network {
            metrics: metrics.clone(),
            links: links.clone(),
            identity,
            boot_number,
            contact: contact.clone(),
            submitted: submitted.clone(),
            offers: offers.clone(),
            main: Handle::current(),
        }));
        let publisher = {
            let contact = contact.clone();
            let links = links.clone();
            let gate = gate.clone();
            let applied = applied.clone();
            let observer = metrics.clone();
            move |raft| LeadershipPublisher {
                observer,
                raft,
                cluster: identity.cluster,
                contact,
                campaign_pause,
                links,
                gate,
                applied,
                leader_sender,
            }
        };
        let raft_task = async move {
            let started = start_openraft(identity.node, timing, first_voters, peer_clients, log, machine);
            let started = Box::pin(started).await;
            let raft = started.as_ref().ok().cloned();
            let _ = raft_sender.send(started);
            if let Some(raft) = raft {
                let report_end = async { end_sender.send_replace(Some(await_end(&raft).await)) };
                tokio::join!(leadership::follow(publisher(raft.clone())), report_end);
            }
        };
        let raft_task = DeterministicRng::<TokioRuntime>::scope(rng.bits(), raft_task);
        let raft_task = Task::on(&runtime, raft_task);
        let raft = raft.await.map_err(|_| StartError::Raft("it panicked".to_owned()))??;
        offers.open();
        let snapshot_receiver =
            Arc::new(SnapshotReceiver::new(received, spool_directory, home, metrics.clone()));
        let service = server::service(server::ServiceContext {
            raft: raft.clone(),
            identity,
            gate,
            contact: contact.clone(),
            submitted: submitted.clone(),
            rng,
            metrics,
            snapshot_receiver: snapshot_receiver.clone(),
            main: Handle::current(),
        });
        Ok(Arc::new(Self {
            apply_progress,
            raft,
            service,
            node: identity.node,
            boot: NodeBoot { identity, boot_number },
            started: Instant::now(),
            submitted,
            timing,
            applied,
            checkpointed,
            leader,
            end_reason,
            contact,
            offers,
            snapshot_receiver,
            links,
            change_lock: tokio::sync::Mutex::default(),
            raft_task: tokio::sync::Mutex::new(Some(raft_task)),
        }))
    }

    /// Heartbeat interval and timeouts of this node.
    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// Timer for periodic work. Its first tick is immediate. All such timers count from the same moment, so
    /// that an idle server wakes once for all that are due.
    pub(crate) fn every(&self, period: Duration) -> Interval {
        let mut timer = interval_at(self.started, period);
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        timer
    }

    /// Sends an additional heartbeat at once, if this node is the leader.
    pub(crate) async fn send_heartbeat(&self) {
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// gRPC service for Raft requests of other servers.
    pub fn service(&self) -> RaftService {
        self.service.clone()
    }

    /// Proposes an entry. `answer` is called with the results of its requests, and must not block: it may run
    /// on Raft's thread. If Raft ends first, `answer` is dropped without being called.
    pub async fn propose(
        &self,
        entry: Bytes,
        answer: impl FnOnce(Result<Vec<spine_core::Applied>, ProposeError>) + Send + 'static,
    ) -> Result<(), ProposeError> {
        let answer = ResponseCallback::new(move |result: ClientWriteResult<Types>| {
            answer(result.map(|written| written.data.0).map_err(|error| propose_error(&error)));
        });
        let written = self.raft.client_write_ff(Payload(entry), Some(answer)).await;
        written.map_err(|_| ProposeError::Ended)
    }

    /// Returns the read index: a linearizable read that starts now must wait until the entry at this index is
    /// applied.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        Confirmer::new().read_index(self).await
    }

    /// Returns true if Raft has ended.
    fn has_ended(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_err()
    }

    /// Progress of the apply loop.
    pub(crate) fn apply_progress(&self) -> Arc<ApplyProgress> {
        self.apply_progress.clone()
    }

    /// Watches the applied state.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.applied.clone()
    }

    /// Returns the current status of Raft.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        // openraft can't publish its metrics during this borrow, which is shorter than one for a clone of
        // them.
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let RaftProgress { role, term, last_log, committed } = RaftProgress::of(&metrics);
        let peer = |id: u64| members.get_node(&id).cloned();
        RaftStatus {
            role,
            leader: metrics.current_leader.and_then(peer),
            term,
            last_log,
            committed,
            applied: metrics.last_applied.index().unwrap_or(0),
            voters: members.voter_ids().filter_map(|id| Some(members.get_node(&id)?.name.clone())).collect(),
            ended: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// Returns the part of the status that needs no allocation. Most responses show some of it.
    pub(crate) fn progress(&self) -> RaftProgress {
        RaftProgress::of(&self.raft.metrics().borrow_watched())
    }

    /// Returns true if this node believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Commit index, as far as this node knows it. 0 if nothing is committed.
    pub fn committed(&self) -> u64 {
        self.raft.metrics().borrow_watched().local_committed.index().unwrap_or(0)
    }

    /// Waits until Raft has ended, and returns the reason.
    pub async fn ended(&self) -> String {
        let mut end_reason = self.end_reason.clone();
        let reason = end_reason.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_else(|| GONE.to_owned())
    }

    /// Reports a checkpoint to openraft and purges the log up to and including `covered`. Entries that a
    /// lagging member still needs are kept. But if `exceeds_log_limit` is set, too much log is kept already:
    /// it is purged all the same, and the member gets a snapshot.
    pub async fn checkpointed(
        &self,
        applied: &Applied,
        covered: Option<u64>,
        exceeds_log_limit: bool,
    ) -> Result<(), ProposeError> {
        let Some(meta) = checkpoint::snapshot_meta(applied) else {
            return Ok(());
        };
        let position = meta.last_log_id;
        self.checkpointed.send_replace(Some(meta));
        let ended = |_: Fatal<Types>| ProposeError::Ended;
        self.raft.trigger().snapshot().await.map_err(ended)?;
        // openraft learns of the checkpoint on another task. A purge before that would remove less.
        let knows = |metrics: &RaftMetrics<Types>| metrics.snapshot >= position;
        self.raft
            .wait(Some(CHECKPOINT_TIMEOUT))
            .metrics(knows, "openraft knows the checkpoint")
            .await
            .map_err(|_| ProposeError::Ended)?;
        let covered = if exceeds_log_limit { covered } else { self.unneeded(covered) };
        if let Some(covered) = covered {
            self.raft.trigger().purge_log(covered).await.map_err(ended)?;
            // Usually done at once. It takes longer while the entries to be purged are being sent to a
            // follower. Then nothing waits for it.
            let purged = |metrics: &RaftMetrics<Types>| metrics.purged.index() >= Some(covered);
            let _ = self.raft.wait(Some(PURGE_TIMEOUT)).metrics(purged, "the log is purged").await;
        }
        Ok(())
    }

    /// Returns the last index up to `covered` that no other member needs. A member needs the entries after
    /// its last one. If it is receiving a snapshot, it needs the entries after that. A member that needs
    /// purged entries gets a snapshot, so it needs no log.
    fn unneeded(&self, covered: Option<u64>) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let purged = metrics.purged.index();
        let others = metrics.replication.into_iter().flatten();
        let others = others.filter(|(id, _)| *id != self.node);
        let needing = others.map(|(_, matched)| matched.index()).filter(|matched| *matched >= purged);
        let offered = self.offers.held().map(Some);
        needing.chain(offered).fold(covered, Option::min)
    }

    /// Drops the snapshot that was kept for lagging members once none of them fetches it any more. Also drops
    /// a partly received snapshot whose transfer wasn't resumed.
    pub(crate) fn drop_expired_snapshots(&self) {
        self.offers.held();
        self.snapshot_receiver.drop_expired();
    }

    /// Ends Raft. Proposals that are still pending get no result.
    pub async fn stop(&self) {
        let _ = self.raft.shutdown().await;
        if let Some(raft_task) = self.raft_task.lock().await.take() {
            // The task holds a clone of Raft. Raft's metrics stay open as long as there is one.
            raft_task.end().await;
        }
    }
}

/// Time limit for openraft to notice a checkpoint. It takes less than a heartbeat interval.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for waiting until the log is purged after a checkpoint.
const PURGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason for the end of a Raft that gave none.
const GONE: &str = "raft is gone";

/// Waits until Raft has ended, and returns the reason. To be run on Raft's thread: the metrics change several
/// times for each entry, and each change would wake another thread.
async fn await_end(raft: &Raft<Types, StateMachine>) -> String {
    let mut metrics = raft.metrics();
    loop {
        if let Err(error) = &metrics.borrow_watched().running_state {
            return error.to_string();
        }
        if metrics.changed().await.is_err() {
            return GONE.to_owned();
        }
    }
}

/// Starts openraft, on its own runtime.
async fn start_openraft(
    node: u64,
    timing: Timing,
    first_voters: Option<BTreeMap<u64, Peer>>,
    peer_clients: PeerClientFactory,
    log: RaftLog,
    machine: StateMachine,
) -> Result<Raft<Types, StateMachine>, StartError> {
    let failed = |error: &dyn fmt::Display| StartError::Raft(error.to_string());
    let config = config(timing).validate().map_err(|error| failed(&error))?;
    let raft = Box::pin(Raft::new(node, Arc::new(config), peer_clients, log, machine))
        .await
        .map_err(|error| failed(&error))?;
    if raft.is_initialized().await.map_err(|error| failed(&error))? {
        let voters: Vec<_> = raft.voter_ids().collect();
        if voters == [node] {
            // No other node can be elected, so there is no reason to wait for the election timeout.
            raft.trigger().elect(false).await.map_err(|error| failed(&error))?;
        }
        return Ok(raft);
    }
    let Some(first_voters) = first_voters else {
        return Ok(raft);
    };
    match raft.initialize(first_voters).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(raft),
        Err(error) => Err(failed(&error)),
    }
}

fn config(timing: Timing) -> Config {
    let millis = |time: Duration| u64::try_from(time.as_millis()).expect("a few seconds");
    Config {
        cluster_name: "spine".to_owned(),
        heartbeat_interval: millis(timing.heartbeat()),
        election_timeout_min: millis(timing.campaign_delay_min()),
        election_timeout_max: millis(timing.lease()),
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        // See `pace`.
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A restarted leader must be elected again, because reads in its old term may be stale.
        enable_leader_restore: Some(false),
        // Never, because a node whose log became shorter runs on an old copy of its disk.
        allow_log_reversion: Some(false),
        // The checkpoint writer decides when a checkpoint is due and when the log is purged.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        // With a probe, openraft would pause heartbeats as soon as the leader lease ends.
        // `Timing::sends_heartbeats` waits longer.
        quorum_loss_probe_interval: None,
        ..Config::default()
    }
}

fn propose_error(error: &ClientWriteError<Types>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}
