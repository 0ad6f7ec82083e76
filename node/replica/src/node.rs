//! A node: storage, Raft, state and registry, put together, started and stopped.
//!
//! It has no listeners for clients. Those belong to the [`server`](crate), and an embedder needs none.
//! Several nodes may run in one process.
//!
//! [`Node::stop`] hands leadership over before any stream ends, answers open requests, and writes a checkpoint if
//! there is time. `halt` and dropping it wait for nothing. Invariants: no acknowledged write depends on a step of the
//! stop; nobody writes into a directory that another node has opened.

mod stop;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use spine_core::{Addresses, Member, NodeName, RULES_KNOWN, etcd, limits};
use spine_registry::{
    Registry,
    hub::Hub,
    memory::{Budget, MemoryLimit},
};
use spine_storage::{
    lock::DirLock,
    log::{LogOptions, LogStore},
};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::stop::StopLimits;
use crate::{
    condition::{self, PeerStatus, ReleaseRun},
    digests::{
        Marks,
        peers::{self, DigestComparer},
    },
    embedded::MainRuntime,
    forward::{
        link::LeaderConnection,
        service::{ForwardHandler, ForwardService},
    },
    leader::{ConfiguredGovernance, GivenLimits, HistoryCeiling, HistoryKept, Policy, Quota, RulesHold},
    limits::CHECKPOINT_ASKS_MAX,
    members::{
        self,
        changes::Members,
        replace::{self, Replaced},
        steward,
    },
    metrics_sink::NodeMetrics,
    peer::{
        LateService, Links, PeerTlsSettings, Port,
        relay::{Relay, RelayService},
    },
    probe::peers::PeerProbes,
    raft::{
        Applied, Consensus, ConsensusParts, Leader, NodeBoot, Peer, SpoolDirectory, Timing, TransferError,
        checkpoint_writer::{CheckpointWriter, NewestCheckpoint},
        roster::Roster,
    },
    registry::{NodeRegistry, RegistryParts, RegistrySettings},
    startup::{
        MemberTls, StartError, WaitStatus,
        announcement::announce,
        data_directory::OpenedNode,
        identity::Identity,
        release_start::ReleaseStartRecorder,
        sequence::{PreparedNode, StartSequence, keep_reporting},
    },
    tasks::{NodeFailure, Task},
    world::{World, home::RaftRuntime, net::Listener},
};

/// States received from other nodes that may wait to be made durable. They arrive one at a time.
const STATES_RECEIVED_MAX: usize = 1;

/// Settings of a node that has peers.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// Port for peers.
    pub port: PeerPort,
    /// All servers that found the cluster on its first start, this node included, each with its peer address.
    /// Empty: this node founds a cluster alone.
    pub founders: Vec<Peer>,
    /// Peer addresses of servers of an existing cluster. With an empty directory, the node joins that cluster
    /// instead of founding one. A member also looks for the other members at these addresses.
    pub join: Vec<String>,
    /// Name of a member that this node replaces when it joins. That member is removed once this node is a
    /// voter.
    pub replace: Option<String>,
}

/// Port for peers, to be bound or bound already.
#[derive(Clone, Debug)]
pub enum PeerPort {
    /// Address to bind when the node starts.
    At(SocketAddr),
    /// Listener that is bound already.
    Bound(Arc<dyn Listener>),
}

/// Settings of a node.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Name of the node. Its catalog node has the same name.
    pub name: NodeName,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// Data directory. No other node may use it.
    pub data_dir: PathBuf,
    /// Host part of the addresses at which clients reach the node.
    pub host: Arc<str>,
    /// Address for peers; empty if that port is off.
    pub peer_address: Arc<str>,
    /// Settings for peers. `None`: the node is a cluster of its own.
    pub peers: Option<PeerSettings>,
    /// TLS with the other servers. `None`: plain text.
    pub peer_tls: Option<PeerTlsSettings>,
    /// Address of Consul's API; empty if it is off.
    pub http_address: Arc<str>,
    /// Address of the native API; empty if it is off.
    pub grpc_address: Arc<str>,
    /// Further addresses for clients, such as `https`.
    pub addresses: Addresses,
    /// Part of the keys' history that is kept while this node leads.
    pub history: HistoryKept,
    /// Time for which a newer feature level is held back while this node leads.
    pub rules_hold: RulesHold,
    /// Largest size of the state while this node leads.
    pub quota: Quota,
    /// Mode and first management token of a new cluster.
    pub governance: ConfiguredGovernance,
    /// Heartbeat interval and timeouts. They follow from the round trip time between the servers.
    pub timing: Timing,
    /// Sizes of the log.
    pub log: LogOptions,
    /// Bytes of log that are kept for members that are behind, besides the log that the checkpoints need.
    pub log_kept_for_members: u64,
}

/// Memory of a node, and the limits that depend on it.
#[derive(Clone, Debug)]
pub struct NodeMemory {
    /// Memory of the node.
    pub budget: Budget,
    /// Limits up to which history is kept for clients of etcd's API.
    pub ceiling: HistoryCeiling,
    /// Limits that hold whatever the memory is.
    pub given: GivenLimits,
}

impl NodeSettings {
    /// Default for the bytes of log that are kept for members that are behind.
    pub const LOG_KEPT_FOR_MEMBERS: u64 = 1 << 30;

    /// Creates the settings of a node with this name in `data_dir`, with default values and no addresses.
    pub fn new(name: NodeName, data_dir: PathBuf) -> Self {
        Self {
            name,
            datacenter: "dc1".into(),
            data_dir,
            host: "127.0.0.1".into(),
            peer_address: "".into(),
            peers: None,
            peer_tls: None,
            http_address: "".into(),
            grpc_address: "".into(),
            addresses: Addresses::new(),
            history: HistoryKept::default(),
            rules_hold: RulesHold::default(),
            quota: Quota::default(),
            governance: ConfiguredGovernance::default(),
            timing: Timing::default(),
            log: LogOptions::default(),
            log_kept_for_members: Self::LOG_KEPT_FOR_MEMBERS,
        }
    }

    /// Name and peer address of this node.
    pub(crate) fn peer(&self) -> Peer {
        Peer { name: self.name.to_string(), address: self.peer_address.to_string() }
    }

    /// Member that this node replaces, if it joined in order to replace one.
    fn replaced(&self, opened: &OpenedNode) -> Option<Replaced> {
        let name = self.peers.as_ref()?.replace.as_deref()?;
        let replaced = Replaced::of(opened.joined.as_ref(), name);
        if replaced.is_none() {
            tracing::warn!(name, "no member had this name when this server joined: none is replaced");
        }
        replaced
    }

    fn registry_settings(&self, memory: &NodeMemory, opened: &OpenedNode) -> RegistrySettings {
        RegistrySettings {
            name: self.name.clone(),
            datacenter: self.datacenter.clone(),
            identity: opened.identity,
            policy: Policy {
                history: self.history,
                history_ceiling: Some(memory.ceiling),
                given: memory.given,
                serves_etcd: self.addresses.contains_key(etcd::ADDRESS_NAME),
                rules_hold: self.rules_hold,
                founded_with: founded_with(opened),
                quota: self.quota,
                timing: self.timing,
                governance: self.governance,
            },
            entry_bytes_max: opened.log.payload_bytes_max().min(limits::ENTRY_BYTES_MAX) as u64,
        }
    }

    /// Reports to the other servers since when this release runs here. Returns the task that records it, if
    /// it isn't recorded yet.
    fn report_release(
        &self,
        opened: &OpenedNode,
        world: &World,
        condition: &Arc<PeerStatus>,
    ) -> Option<ReleaseStartRecorder> {
        let since = opened.boots.release_since();
        condition.runs_release(ReleaseRun { since, hold: self.rules_hold.duration() });
        since.is_none().then(|| ReleaseStartRecorder {
            condition: condition.clone(),
            boots: opened.boots.clone(),
            files: world.files.clone(),
            directory: self.data_dir.clone(),
            lock: opened.lock.clone(),
            home: world.raft_home,
        })
    }

    fn member(&self, identity: &Identity) -> Member {
        Member {
            name: self.name.clone(),
            id: identity.node,
            node_uuid: identity.catalog_uuid(),
            host: self.host.clone(),
            peer_address: self.peer_address.clone(),
            http_address: self.http_address.clone(),
            grpc_address: self.grpc_address.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            rules: RULES_KNOWN,
        }
    }
}

/// A running node. It has threads of its own, so it doesn't depend on the runtime that has started it.
///
/// [`stop`](Self::stop) ends it in order, [`halt`](Self::halt) at once. A node that is dropped ends at once
/// as well, in the background: its tasks, its threads, and everything that it has open. A caller that still
/// holds its [`registry`](Self::registry) gets the error that the node is shutting down. The directory stays
/// locked until the last write there has finished. The next start waits a few seconds for that.
pub struct Node {
    /// Background tasks. They are dropped first, so that none of them reports the end of the other parts as a
    /// failure.
    tasks: NodeTasks,
    shared: SharedHandles,
    consensus: Arc<Consensus>,
    /// Port on which peers are answered, if the node has one.
    port: Option<Port>,
    raft_runtime: RaftRuntime,
    log: Arc<dyn LogStore>,
    identity: Identity,
    boot_number: u64,
    fatal: NodeFailure,
    submitting: Task,
    keeping: Task,
    stop_keeping: oneshot::Sender<()>,
    /// Tasks that reads need: the rounds for read indexes, and the readiness check.
    read_tasks: [Task; 2],
    members: Arc<Members>,
    condition: Arc<PeerStatus>,
    marks: Arc<Marks>,
    peer_probes: PeerProbes,
    relay_for_peers: LateService<RelayService>,
    peer_tls: Option<MemberTls>,
    /// Lock of the directory. It is dropped after the parts that write there, which hold clones.
    _lock: Arc<dyn DirLock>,
    main_runtime: MainRuntime,
}

/// Background tasks of a node.
struct NodeTasks {
    announcing: Option<Task>,
    /// Watches Raft, and ends the node when Raft has ended.
    _watching: Task,
    /// Compares digests of the state with the other servers.
    _comparing: Task,
    /// Polls the condition of the other servers, and hands leadership over if this node's disk is far slower.
    _watching_disks: Task,
    /// Promotes learners and updates addresses of members while this node leads.
    _managing_members: Task,
    /// Reports to the other servers what is durable here, if there are any.
    _reporting: Option<Task>,
    /// Tasks that run once after a start. One removes the member that this node replaces. Another one records
    /// since when this release runs here. A third one ends plain text between servers.
    once: Vec<Task>,
}

/// Handles that callers may hold for longer than the node exists. They are closed when this is dropped.
struct SharedHandles {
    registry: Arc<NodeRegistry>,
    links: Arc<Links>,
}

impl Drop for SharedHandles {
    fn drop(&mut self) {
        self.registry.close();
        self.links.close();
    }
}

impl Node {
    /// Opens the data directory, or prepares it on a first start, and starts the node. The node serves once
    /// [`ready`](Self::ready) returns.
    ///
    /// A node with peers waits here for other servers: on a first start for all founders, on every later
    /// start for one other voter.
    ///
    /// # Errors
    /// [`StartError`] says what doesn't fit and what to do.
    pub fn start(
        settings: NodeSettings,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_waiting(settings, world, metrics, &WaitStatus::default())
    }

    /// Starts a node like [`start`](Self::start). Meanwhile `wait_status` shows which servers it waits for.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start).
    pub fn start_waiting(
        settings: NodeSettings,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
        wait_status: &WaitStatus,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let ceiling = settings.history.into();
        Self::start_with_ceiling(settings, ceiling, world, metrics, wait_status)
    }

    /// Starts a node like [`start_waiting`](Self::start_waiting). If its cluster serves etcd's API, it keeps
    /// more history than its settings say while clients may need it, up to `ceiling`.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start).
    pub(crate) fn start_with_ceiling(
        settings: NodeSettings,
        ceiling: HistoryCeiling,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
        wait_status: &WaitStatus,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let given = GivenLimits {
            quota: settings.quota != Quota::default(),
            history_bytes: ceiling.bytes != HistoryKept::default().bytes,
        };
        let memory =
            NodeMemory { budget: Budget::new(crate::world::memory::of_embedded_node()), ceiling, given };
        Self::start_with_memory(settings, memory, world, metrics, wait_status)
    }

    /// Sets the bytes of memory that this node may use. The default is half of what its process may use.
    pub fn set_memory_limit(&self, bytes: u64) {
        self.shared.registry.hub().memory().set_limit(MemoryLimit(bytes));
    }

    /// Starts a node like [`start_waiting`](Self::start_waiting), with memory that its server shares.
    // Boxed, like `stop`, so that this crate holds the machine code: an async function is compiled where it
    // is awaited, which is once for each program and test.
    pub fn start_with_memory(
        settings: NodeSettings,
        memory: NodeMemory,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
        wait_status: &WaitStatus,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let wait_status = wait_status.clone();
        let open = move |world| Self::open(settings, memory, world, metrics, wait_status).boxed();
        async move {
            let (node, main_runtime) = MainRuntime::start(world, open).await?;
            Ok(Self { main_runtime, ..node })
        }
        .boxed()
    }

    async fn open(
        settings: NodeSettings,
        memory: NodeMemory,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
        wait_status: WaitStatus,
    ) -> Result<Self, StartError> {
        let fatal = NodeFailure::default();
        let condition = PeerStatus::new(world.clock.clone(), settings.timing);
        let condition = Arc::new(condition.with_memory(memory.budget.clone()));
        let raft_runtime = world.raft_home.open(settings.name.as_str());
        let raft_runtime = raft_runtime.map_err(StartError::io("starting Raft's threads"))?;
        let start = StartSequence {
            settings: &settings,
            world: &world,
            metrics: &metrics,
            condition: &condition,
            fatal: &fatal,
            wait_status: &wait_status,
            raft_runtime: raft_runtime.handle(),
        };
        let mut prepared = match start.run().await {
            Ok(prepared) => prepared,
            Err(error) => return abandon(raft_runtime, error).await,
        };
        log_opened(&prepared.opened);
        let replaced = settings.replaced(&prepared.opened);
        let recorder = settings.report_release(&prepared.opened, &world, &condition);
        let transition = prepared.tls_transition.take();
        let begun =
            Self::begin((prepared, raft_runtime), &settings, memory, world, metrics, condition, fatal);
        let mut node = Box::pin(begun).await?;
        let replacing = replaced.map(|replaced| node.replace_member(replaced));
        let recording = recorder.map(|recorder| {
            let recording = recorder.run(node.shared.registry.clone());
            node.fatal.spawn("recording the release", recording)
        });
        let requiring = transition
            .map(|transition| node.fatal.spawn("going over to TLS between servers", transition.run()));
        let once = replacing.into_iter().chain(recording).chain(requiring);
        node.tasks.once.extend(once);
        Ok(node)
    }

    fn replace_member(&self, replaced: Replaced) -> Task {
        let taking = replace::run(self.consensus.clone(), self.members.clone(), self.identity, replaced);
        self.fatal.spawn("replacing a member", taking)
    }

    /// Starts Raft, the registry and the background tasks of a prepared node.
    async fn begin(
        (prepared, raft_runtime): (PreparedNode, RaftRuntime),
        settings: &NodeSettings,
        memory: NodeMemory,
        world: World,
        metrics: Arc<dyn NodeMetrics>,
        condition: Arc<PeerStatus>,
        fatal: NodeFailure,
    ) -> Result<Self, StartError> {
        let PreparedNode { opened, links, services, gate, .. } = prepared;
        let boot_number = opened.boots.current().number;
        let first_voters = first_voters(&opened, settings.peer());
        let registry_settings = settings.registry_settings(&memory, &opened);
        let marks = Arc::new(Marks::default());
        let OpenedNode { identity, log, loaded, .. } = opened;

        let newest = NewestCheckpoint::of(&loaded);
        let hub = Arc::new(Hub::with_memory(loaded.applied.state.clone(), memory.budget));
        hub.spools().keep_in(crate::spool::in_directory(world.files.clone(), settings.data_dir.clone()));
        let (hand_over_state, received) = mpsc::channel(STATES_RECEIVED_MAX);
        let consensus_parts = ConsensusParts {
            identity,
            boot_number,
            first_voters,
            links: links.clone(),
            gate: gate.clone(),
            log: log.clone(),
            // Moved, because a clone would keep all rows in memory that the replay of the log replaces.
            applied: loaded.applied,
            marks: marks.clone(),
            hub: hub.clone(),
            home: world.raft_home,
            runtime: raft_runtime.handle().clone(),
            rng: world.rng.clone(),
            received: hand_over_state,
            spool_directory: SpoolDirectory {
                files: world.files.clone(),
                path: settings.data_dir.clone(),
                lock: Arc::downgrade(&opened.lock),
            },
            metrics: metrics.clone(),
        };
        let consensus = match Consensus::start_applying_on(raft_runtime.apply.clone(), consensus_parts).await
        {
            Ok(consensus) => consensus,
            Err(error) => return abandon(raft_runtime, error).await,
        };

        let me = NodeBoot { identity, boot_number };
        let comparing = DigestComparer::new(&links, (identity, boot_number), &consensus, &marks, &metrics);
        let watching_disks = condition::steward::run(&links, me, &consensus, &condition, &metrics);
        let members =
            Members::new(consensus.clone(), links.clone(), (identity, boot_number), world.clock.clone());
        let members = Arc::new(members);
        let (ask_checkpoint, requests) = mpsc::channel(CHECKPOINT_ASKS_MAX);
        let leader_client = LeaderConnection::new(links.clone(), identity, boot_number);
        let parts = RegistryParts {
            hub,
            consensus: consensus.clone(),
            leader_client: Arc::new(leader_client.with_consensus(consensus.clone())),
            checkpoints: ask_checkpoint,
            members: members.clone(),
            condition: condition.clone(),
            clock: world.clock.clone(),
            rng: world.rng.clone(),
            metrics: metrics.clone(),
        };
        let (registry, submitting, read_tasks) = {
            let _entered = raft_runtime.submit.enter();
            let (registry, submitter, read_tasks) = NodeRegistry::new(registry_settings, parts);
            (registry, fatal.spawn("submitting writes", submitter), read_tasks)
        };

        // Until here, these services have answered UNAVAILABLE.
        services.raft.begin(consensus.service());
        services.membership.begin(members::service::service(members.clone(), identity, gate.clone()));
        services.digests.begin(peers::service(identity, gate.clone(), marks.clone()));
        services.condition.begin(condition::peers::service(identity, gate.clone(), condition.clone()));
        let forward = ForwardHandler::new(registry.clone(), identity, gate.clone());
        services.forward.begin(ForwardService::new(forward.renewing_on(raft_runtime.submit.clone())));

        let checkpoint_writer = CheckpointWriter {
            consensus: consensus.clone(),
            checkpoints: opened.checkpoints,
            identity,
            log: log.clone(),
            newest,
            requests,
            received,
            kept_for_members: settings.log_kept_for_members,
            clock: world.clock.clone(),
            metrics,
            memory: registry.hub().memory().clone(),
            home: world.raft_home,
        };
        let (stop_keeping, stop) = oneshot::channel();
        let member = settings.member(&identity);
        let announcing = announce(registry.clone(), member, settings.addresses.clone());
        let tasks = NodeTasks {
            announcing: Some(fatal.spawn("announcing this node", announcing)),
            _watching: fatal.spawn("watching Raft", watch_raft(consensus.clone(), fatal.clone())),
            _comparing: fatal.spawn("comparing digests", compare(comparing, fatal.clone())),
            _watching_disks: fatal.spawn("watching the disks", watching_disks),
            _managing_members: fatal.spawn("managing the members", steward::run(members.clone())),
            _reporting: prepared
                .reporter
                .map(|reporter| keep_reporting(reporter, log.clone(), consensus.leader(), &members, &fatal)),
            once: Vec::new(),
        };
        Ok(Self {
            tasks,
            peer_probes: PeerProbes::new(links.clone(), (identity, boot_number), gate, services.probes),
            relay_for_peers: services.relay,
            shared: SharedHandles { registry, links },
            submitting,
            keeping: fatal.spawn("writing checkpoints", checkpoint_writer.run(stop)),
            read_tasks,
            members,
            condition,
            marks,
            consensus,
            peer_tls: prepared.peer_tls,
            port: prepared.port,
            raft_runtime,
            log,
            identity,
            boot_number,
            fatal,
            stop_keeping,
            _lock: opened.lock,
            main_runtime: MainRuntime::default(),
        })
    }

    /// Begins to answer the questions that other servers pass on, from this server's native API. Returns the service
    /// that passes those of clients on.
    pub fn relay(&self, own_api: tonic::service::Routes) -> RelayService {
        Relay::begin(self.registry(), own_api, self.shared.links.clone(), &self.relay_for_peers)
    }

    /// Registry of this node, for reads and writes.
    pub fn registry(&self) -> Arc<dyn Registry> {
        self.shared.registry.clone()
    }

    /// Cluster id and node id.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Number of starts on this data, the present one included.
    pub fn boot_number(&self) -> u64 {
        self.boot_number
    }

    /// Condition of this node and of the other servers.
    pub fn condition(&self) -> Arc<PeerStatus> {
        self.condition.clone()
    }

    /// Digests of the state at the newest indexes at which nodes compare them.
    pub fn marks(&self) -> Arc<Marks> {
        self.marks.clone()
    }

    /// Interface through which nodes run probes for each other.
    pub fn peer_probes(&self) -> PeerProbes {
        self.peer_probes.clone()
    }

    /// Applied state, as it changes.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.consensus.applied()
    }

    /// Raft, for the figures that etcd's API reports.
    pub fn consensus(&self) -> Arc<Consensus> {
        self.consensus.clone()
    }

    /// Current leader, as it changes.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.consensus.leader()
    }

    /// Members of the cluster, by the newest committed entry that this node knows; `None` before it knows
    /// one.
    pub fn roster(&self) -> Option<Roster> {
        self.consensus.roster(self.identity.cluster)
    }

    /// Hands leadership to the voter with the most complete log.
    ///
    /// # Errors
    /// This node doesn't lead, or no voter takes over.
    pub async fn hand_over(&self) -> Result<Leader, TransferError> {
        self.consensus.transfer().await
    }

    /// First index that the log holds, or would hold. Everything before it is in the checkpoints.
    pub fn log_begins(&self) -> u64 {
        self.log.state().purged.map_or(0, |purged| purged.index + 1)
    }

    /// TLS with the other members of the cluster; `None` if it is off.
    pub fn peer_tls(&self) -> Option<&MemberTls> {
        self.peer_tls.as_ref()
    }

    /// Address on which the node listens for peers.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.port.as_ref().map(Port::address)
    }

    /// Returns whether the node has caught up and serves.
    pub fn is_ready(&self) -> bool {
        *self.shared.registry.ready().borrow()
    }

    /// Waits until the node serves.
    ///
    /// # Errors
    /// The reason why it never will.
    pub async fn ready(&self) -> Result<(), Arc<str>> {
        let mut ready = self.shared.registry.ready();
        tokio::select! {
            result = ready.wait_for(|ready| *ready) => {
                result.map(|_| ()).map_err(|_| "the node has ended".into())
            }
            reason = self.fatal.reason() => Err(reason),
        }
    }

    /// Waits until the node can't go on, and returns the reason: its disk failed, or an invariant is broken.
    /// The process should then exit with an error.
    pub async fn fatal(&self) -> Arc<str> {
        self.fatal.reason().await
    }

    /// Returns whether the node ended because the cluster refuses it. A new start on this directory would be
    /// refused at once.
    pub fn is_refused(&self) -> bool {
        self.fatal.is_refusal()
    }

    /// Waits until the node has left its cluster at its own request. It should then be stopped.
    pub async fn left(&self) {
        self.members.departure().left().await;
    }
}

/// Ends a start that has failed. A task on Raft's runtime holds the port for peers, so the port is free for the
/// next start only when that runtime has ended.
async fn abandon(raft_runtime: RaftRuntime, error: StartError) -> Result<Node, StartError> {
    raft_runtime.end().await;
    Err(error)
}

/// Newest feature level that all founders of this node's cluster know. 0: unknown, or the node joined the
/// cluster later.
fn founded_with(opened: &OpenedNode) -> u32 {
    match (&opened.bootstrap, &opened.joined) {
        (_, Some(_)) => 0,
        (Some(bootstrap), None) => bootstrap.rules,
        (None, None) => RULES_KNOWN,
    }
}

/// First voters of the cluster, if this node is the one that begins its log.
fn first_voters(opened: &OpenedNode, this: Peer) -> Option<BTreeMap<u64, Peer>> {
    let node = opened.identity.node;
    if opened.joined.is_some() {
        return None;
    }
    match &opened.bootstrap {
        Some(bootstrap) => bootstrap.is_first(node).then(|| bootstrap.members.clone()),
        None => Some(BTreeMap::from([(node, this)])),
    }
}

fn log_opened(opened: &OpenedNode) {
    tracing::info!(
        identity = %opened.identity,
        boot_number = opened.boots.current().number,
        generation = opened.loaded.generation.0,
        index = %opened.loaded.applied.state.index(),
        "storage opened"
    );
}

async fn compare(comparing: DigestComparer, fatal: NodeFailure) {
    fatal.report(comparing.run().await);
}

async fn watch_raft(consensus: Arc<Consensus>, fatal: NodeFailure) {
    fatal.report(format!("raft has ended: {}", consensus.ended().await));
}
