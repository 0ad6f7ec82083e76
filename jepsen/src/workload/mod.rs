//! Workloads of the clients. A workload runs through all faults until it is told to stop. When the cluster
//! has had time to recover, it reads once more everything that must be there.
//!
//! The seed decides the operations of the clients, but not the times of the responses. So two runs with one
//! seed are similar, not identical.

mod append;
mod backup;
mod catalog;
mod cluster;
pub(crate) mod instance;
mod lease;
mod lock;
mod mesh;
mod mirror;
mod outage;
mod owned_lease;
mod register;
mod revocation;
mod secrets;
mod set;
mod sidecars;
mod tenants;
mod watch;

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::{sync::watch as channel, task::JoinSet, time::sleep};

pub(crate) use self::{append::transaction, instance::Instance, watch::PREFIX as WATCHED_PREFIX};
pub use self::{
    backup::BACKUPS,
    cluster::{await_caught_up, await_same_content},
    mirror::{Migration, OLD_DATA},
    sidecars::Sidecars,
    tenants::create_tenants,
};
use crate::{
    access::Access,
    client::{NodeClient, RecordingClient},
    db::Shape,
    endpoint::Endpoints,
    history::{Call, Dialect, Recorder, Response, Workload},
};

/// Dialects with watch streams and queues for locks. Their responses tell the full result of a request.
const NATIVE_AND_ETCD: &[Dialect] = &[Dialect::Native, Dialect::Etcd];
/// Dialects with the catalog, locks of keys, and credentials that the harness can revoke.
const NATIVE_AND_CONSUL: &[Dialect] = &[Dialect::Native, Dialect::Consul];

/// Context that all clients of a run share.
#[derive(Clone, Debug)]
pub struct Context {
    /// Recorder of the history.
    pub recorder: Recorder,
    /// Addresses of the servers. Each worker has its own connections.
    endpoints: Arc<Endpoints>,
    /// Dialects that the clients use; at least one.
    dialects: Arc<[Dialect]>,
    /// Operations per second of one workload, over all its clients.
    rate: u32,
    seed: u64,
    /// Directory for other files, such as snapshots.
    directory: Arc<Path>,
    stopped: channel::Receiver<bool>,
    sidecars: Option<Arc<Sidecars>>,
    migration: Option<Arc<Migration>>,
    shape: Shape,
    /// Set if servers of the previous release take part.
    has_upgrade: bool,
}

/// Handle that stops all workloads.
#[derive(Debug)]
pub struct Stop(channel::Sender<bool>);

impl Stop {
    /// Stops the workloads. Each client ends after its current operation.
    pub fn now(&self) {
        self.0.send_replace(true);
    }
}

impl Context {
    /// Creates a context, and the handle that stops its workloads. `directory` is for files other than the
    /// history.
    pub fn new(
        recorder: Recorder,
        endpoints: Endpoints,
        dialects: &[Dialect],
        rate: u32,
        seed: u64,
        directory: &Path,
    ) -> (Self, Stop) {
        let (sender, stopped) = channel::channel(false);
        let context = Self {
            recorder,
            endpoints: Arc::new(endpoints),
            dialects: dialects.into(),
            rate: rate.max(1),
            seed,
            directory: directory.into(),
            stopped,
            sidecars: None,
            migration: None,
            shape: Shape::default(),
            has_upgrade: false,
        };
        (context, Stop(sender))
    }

    /// Adds the sidecars of the workload `mesh`.
    pub fn with_sidecars(mut self, sidecars: Option<Sidecars>) -> Self {
        self.sidecars = sidecars.map(Arc::new);
        self
    }

    /// Adds the processes of the workload `mirror`.
    pub fn with_migration(mut self, migration: Option<Migration>) -> Self {
        self.migration = migration.map(Arc::new);
        self
    }

    /// Sets the setup of the cluster.
    pub fn with_shape(mut self, shape: Shape) -> Self {
        self.shape = shape;
        self
    }

    /// Says whether servers of the previous release take part.
    pub fn with_upgrade(mut self, has_upgrade: bool) -> Self {
        self.has_upgrade = has_upgrade;
        self
    }

    /// Creates clients for all servers, with their own connections.
    pub fn clients(&self) -> Vec<NodeClient> {
        self.endpoints.nodes.iter().map(NodeClient::new).collect()
    }

    /// Creates clients for all servers, which send a credential.
    fn clients_with(&self, secret: &str) -> Vec<NodeClient> {
        let nodes = self.endpoints.nodes.iter();
        nodes.map(|node| NodeClient::new(&node.with_secret(secret))).collect()
    }

    /// Creates clients for the agents through which a workload sends some of its calls.
    fn agents(&self, workload: Workload) -> Vec<NodeClient> {
        // An agent answers other calls for its host, or from its cache.
        let is_on_keys = matches!(workload, Workload::Register | Workload::Set | Workload::Append);
        if !(is_on_keys || workload == Workload::Secrets) || self.used_of(NATIVE_AND_CONSUL).is_empty() {
            return Vec::new();
        }
        self.endpoints.agents.iter().map(NodeClient::new).collect()
    }

    /// Creates a client that uses all servers, and moves between them by itself.
    fn client_of_all(&self) -> spine_client::Client {
        let addresses: Vec<_> = self.endpoints.nodes.iter().map(|node| node.grpc.to_string()).collect();
        self.access().native(&addresses.join(",")).build().expect("socket addresses are addresses")
    }

    /// Returns CA and credential for the servers.
    fn access(&self) -> &Access {
        &self.endpoints.nodes[0].access
    }

    /// Returns an address of this process that the servers can reach.
    fn harness(&self) -> IpAddr {
        self.endpoints.harness
    }

    fn uses(&self, dialect: Dialect) -> bool {
        self.dialects.contains(&dialect)
    }

    /// Returns those of some dialects that the clients use.
    fn used_of(&self, dialects: &[Dialect]) -> Vec<Dialect> {
        dialects.iter().copied().filter(|one| self.uses(*one)).collect()
    }

    /// Returns one dialect after another for rising numbers.
    fn dialect_in_turn(&self, turn: usize) -> Dialect {
        self.dialects[turn % self.dialects.len()]
    }

    fn nodes(&self) -> usize {
        self.endpoints.nodes.len()
    }

    /// Returns the random generator of one worker. It is the same in every run with this seed.
    fn rng(&self, workload: Workload, worker: u64) -> StdRng {
        let place = (workload as u64 + 1) << 32 | worker;
        StdRng::seed_from_u64(self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ place)
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Waits until the workloads are told to stop.
    async fn stop(&self) {
        let mut stopped = self.stopped.clone();
        // An error means that the handle is gone, so nothing can stop the workloads later.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }

    /// Waits before the next operation of one of `workers` workers. Returns false if the worker must stop
    /// instead.
    async fn pace(&self, rng: &mut StdRng, workers: u32) -> bool {
        let mean = f64::from(workers) / f64::from(self.rate);
        // The pauses are those of independent users: sometimes several operations come at once, sometimes
        // none.
        let pause = -mean * rng.random_range(f64::EPSILON..1.0_f64).ln();
        self.rest(Duration::from_secs_f64(pause.min(10.0 * mean))).await
    }

    /// Waits for `pause`. Returns false if the worker must stop instead.
    async fn rest(&self, pause: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stop() => false,
            () = sleep(pause) => true,
        }
    }
}

/// Running workload, with the data for its final reads.
#[derive(Debug)]
pub struct RunningWorkload {
    workload: Workload,
    workers: JoinSet<()>,
    context: Context,
    set: Option<Arc<set::AddedMembers>>,
    watch: Option<Arc<watch::WatchProgress>>,
    append: Option<Arc<append::Lists>>,
    revocation: Option<Arc<revocation::Rounds>>,
    secrets: Option<Arc<secrets::Versions>>,
}

/// Starts a workload.
pub fn start(workload: Workload, context: &Context) -> RunningWorkload {
    let mut context = context.clone();
    if !workload.has_all_dialects() {
        context.dialects = NATIVE_AND_CONSUL.into();
    }
    let context = &context;
    let mut running = RunningWorkload {
        workload,
        workers: JoinSet::new(),
        context: context.clone(),
        set: None,
        watch: None,
        append: None,
        revocation: None,
        secrets: None,
    };
    let workers = &mut running.workers;
    match workload {
        Workload::Register => register::start(context, workers),
        Workload::Set => running.set = Some(set::start(context, workers)),
        Workload::Watch => running.watch = Some(watch::start(context, workers)),
        Workload::Catalog => catalog::start(context, workers),
        Workload::Outage => outage::start(context, workers),
        Workload::Append => running.append = Some(append::start(context, workers)),
        Workload::Lock => lock::start(context, workers),
        Workload::Lease => running.watch = Some(lease::start(context, workers)),
        Workload::Backup => backup::start(context, workers),
        Workload::Revocation => running.revocation = Some(revocation::start(context, workers)),
        Workload::Mesh => mesh::start(context, workers),
        Workload::Mirror => mirror::start(context, workers),
        Workload::Secrets => running.secrets = Some(secrets::start(context, workers)),
        Workload::Tenants => tenants::start(context, workers),
        Workload::Cluster => cluster::start(context, workers),
        Workload::Hosts => unreachable!("it has a run of its own: `hosts::run`"),
    }
    running
}

impl RunningWorkload {
    /// Waits for the workers, which must have been told to stop, and does the final reads. Call it when all
    /// servers have caught up.
    ///
    /// # Errors
    /// A worker panicked. The error contains the name of the workload and the message.
    pub async fn finish(mut self) -> Result<(), String> {
        if let Some(progress) = &self.watch {
            watch::finish(&self.context, progress).await;
        }
        while let Some(ended) = self.workers.join_next().await {
            ended.map_err(|error| format!("{}: {error}", self.workload))?;
        }
        if let Some(progress) = &self.set {
            set::finish(&self.context, progress).await;
        }
        if let Some(lists) = &self.append {
            append::finish(&self.context, lists).await;
        }
        if let Some(rounds) = &self.revocation {
            revocation::finish(&self.context, rounds).await;
        }
        if let Some(versions) = &self.secrets {
            secrets::finish(&self.context, versions).await;
        }
        if self.workload == Workload::Lock {
            lock::finish(&self.context).await;
        }
        Ok(())
    }
}

/// Client that uses one server at a time, and changes it now and then.
struct Worker {
    context: Context,
    workload: Workload,
    nodes: Vec<NodeClient>,
    agents: Vec<NodeClient>,
    current: usize,
    client: RecordingClient,
    rng: StdRng,
}

impl Worker {
    fn new(context: &Context, workload: Workload, number: u64) -> Self {
        let mut rng = context.rng(workload, number);
        Self {
            nodes: context.clients(),
            agents: context.agents(workload),
            current: rng.random_range(0..context.nodes()),
            client: RecordingClient::new(&context.recorder, workload),
            context: context.clone(),
            workload,
            rng,
        }
    }

    /// Returns a random duration from a range of milliseconds.
    fn between(&mut self, milliseconds: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(milliseconds))
    }

    /// Sends a call to the current server, or chooses another one first. A few go through an agent.
    async fn call(&mut self, dialect: Dialect, call: Call) -> Option<Response> {
        if dialect != Dialect::Etcd
            && let Some(agent) = self.agents.choose(&mut self.rng)
            && self.rng.random_bool(0.25)
        {
            return self.client.call(agent, dialect, call).await;
        }
        if self.rng.random_bool(0.3) {
            self.current = self.rng.random_range(0..self.nodes.len());
        }
        self.client.call(&self.nodes[self.current], dialect, call).await
    }

    /// Draws one of some dialects. There must be at least one.
    fn one_of(&mut self, dialects: &[Dialect]) -> Dialect {
        *dialects.choose(&mut self.rng).expect("the caller names a dialect")
    }

    fn any_dialect(&mut self) -> Dialect {
        self.one_of(&Arc::clone(&self.context.dialects))
    }

    /// Draws a dialect, but seldom Consul's, whose responses don't tell the full result of a request.
    fn seldom_consul(&mut self) -> Dialect {
        let others = self.context.used_of(NATIVE_AND_ETCD);
        if others.is_empty() || self.rng.random_bool(0.2) { self.any_dialect() } else { self.one_of(&others) }
    }
}
