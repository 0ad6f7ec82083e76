//! A migration: `spine mirror` copies keys between a real Consul or etcd and the cluster, while everything
//! around it is disturbed.
//!
//! ```text
//!            ┌───────────── writers, at the owner of their prefix ─────────────┐
//!            ▼                                                                 ▼
//!      old registry ◄──────────────────── spine mirror ────────────────────► cluster
//!            ▲                             ▲        ▲
//!            └── disturber: kills, rights ─┘        └── operator: cutovers, confirmations
//! ```
//!
//! The operator makes one cutover after another, so each disturbance meets one. The next disturbance waits
//! until a cutover has succeeded, because only that brings a wrong copy to the owner.

mod disturber;
mod migration;
mod old_registry;
mod operator;
mod program;

use std::{
    collections::{BTreeSet, HashSet},
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng};
use tokio::{
    sync::{Notify, RwLock, watch as channel},
    task::JoinSet,
    time::{sleep, timeout},
};

pub use self::{migration::Migration, old_registry::OLD_DATA};
use self::{old_registry::User, operator::Operator};
use super::{Context, Stop, Worker};
use crate::{
    checker::mirror::EQUAL_WITHIN,
    client::{Failure, NodeClient},
    history::{Call, Dialect, Disturbance, MirrorEvent, Observation, Response, Side, Workload},
    run::OVERLOAD_FACTOR,
};

/// Prefixes that the mirror is started with.
const ROOTS: [&str; 2] = ["mirror/app/", "mirror/jobs/"];
/// Prefixes with an owner of their own. Two share a root, so that one copier works in both directions.
const PREFIXES: [&str; 3] = ["mirror/app/a/", "mirror/app/b/", "mirror/jobs/"];
/// Folders in each prefix. Each has one writer.
const FOLDERS: [&str; 2] = ["x/", "y/"];
/// Number of folders in all prefixes.
const WRITERS: u32 = 6;
/// Keys that a writer uses at a time.
const KEYS: usize = 30;
/// Deletions a second, whatever the rate. The mirror holds some of them. With many more, its plans would
/// change faster than the operator can confirm them.
const DELETIONS: f64 = 2.0;
/// Share of the changes that go to Spine, whoever owns the key.
const MISDIRECTED: f64 = 0.1;
/// Pause between two lists, and before a failed step is repeated.
const PAUSE: Duration = Duration::from_millis(300);
/// Longest time for which the workload outlasts the others, if a disturbance has had no effect yet, or a
/// kind of call no response. All disturbances take about a minute, and faults may have prevented each.
const OVERTIME: Duration = Duration::from_mins(2);

/// State that the tasks of the workload share.
struct Shared {
    /// Context whose stop includes the overtime.
    context: Context,
    migration: Arc<Migration>,
    /// Owner of each of [`PREFIXES`]. Clients hold the lock during an operation, and the operator during a
    /// cutover: so the writers are stopped for it, as the manual demands.
    owners: [RwLock<Side>; 3],
    /// Keys whose write was acknowledged, and that no client has tried to delete since.
    needed: Mutex<BTreeSet<String>>,
    effects: channel::Sender<BTreeSet<Disturbance>>,
    /// Kinds of calls that have had a response.
    answered: channel::Sender<HashSet<(Side, Dialect, Discriminant<Call>)>>,
    cutover_begun: Notify,
}

impl Shared {
    fn record(&self, event: MirrorEvent) {
        self.context.recorder.saw(Workload::Mirror, "", Observation::Mirror { event });
    }

    fn record_effect(&self, of: Disturbance, evidence: String) {
        self.record(MirrorEvent::Effect { of, evidence });
        self.effects.send_modify(|effects| effects.extend([of]));
    }
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let (sender, stopped) = channel::channel(false);
    let shared = Arc::new(Shared {
        context: Context { stopped, ..context.clone() },
        migration: context.migration.clone().expect("a run with this workload has started it"),
        owners: PREFIXES.map(|_| RwLock::new(Side::Old)),
        needed: Mutex::default(),
        effects: channel::Sender::default(),
        answered: channel::Sender::default(),
        cutover_begun: Notify::new(),
    });
    for prefix in PREFIXES {
        shared.record(MirrorEvent::Owner { prefix: prefix.to_owned(), side: Some(Side::Old) });
    }
    workers.spawn(stop_in_time(context.clone(), Arc::clone(&shared), Stop(sender)));
    workers.spawn(run(shared));
}

/// Stops the workload after the others, once it has tested everything or has used up its [`OVERTIME`].
async fn stop_in_time(run: Context, shared: Arc<Shared>, stop: Stop) {
    run.stop().await;
    // Writes, deletions and lists: through each dialect at Spine, and through one at the old registry.
    let kinds = 3 * (run.dialects.len() + 1);
    let (mut effects, mut answered) = (shared.effects.subscribe(), shared.answered.subscribe());
    let tested = async {
        let _ = effects.wait_for(|effects| effects.len() == Disturbance::ALL.len()).await;
        let _ = answered.wait_for(|answered| answered.len() == kinds).await;
    };
    let _ = timeout(OVERTIME, tested).await;
    stop.now();
}

async fn run(shared: Arc<Shared>) {
    let mut clients = JoinSet::new();
    let places = (0..PREFIXES.len()).flat_map(|prefix| FOLDERS.map(|folder| (prefix, folder)));
    for (number, (prefix, folder)) in (0..).zip(places) {
        clients.spawn(write(Client::new(&shared, number, User::Client), prefix, folder));
    }
    let [reader, operator, disturber] = [0, 1, 2].map(|number| u64::from(WRITERS) + number);
    clients.spawn(read(Client::new(&shared, reader, User::Root)));
    clients.spawn(disturber::run(Arc::clone(&shared), shared.context.rng(Workload::Mirror, disturber)));
    let calm = Notify::new();
    let time_limit = async {
        clients.join_all().await;
        shared.record(MirrorEvent::Calm);
        calm.notify_one();
        sleep(EQUAL_WITHIN * OVERLOAD_FACTOR).await;
    };
    tokio::select! {
        () = Operator::new(Client::new(&shared, operator, User::Root)).run(&calm) => {}
        () = time_limit => {}
        () = shared.migration.keep_running() => {}
    }
    for message in shared.migration.end() {
        shared.record(MirrorEvent::Panic(message));
    }
}

/// Changes the keys of one folder. A key is left after its deletion, and after an unknown outcome.
async fn write(mut client: Client, prefix: usize, folder: &str) {
    let shared = Arc::clone(&client.shared);
    let mut numbers = 0_u64..;
    let mut new_key = || format!("{}{folder}{}", PREFIXES[prefix], numbers.next().unwrap_or_default());
    let mut keys: Vec<String> = (0..KEYS).map(|_| new_key()).collect();
    let deletions = (DELETIONS / f64::from(shared.context.rate)).min(0.5);
    let mut written = 0_u64;
    while shared.context.pace(client.rng(), WRITERS).await {
        let Ok(owner) = shared.owners[prefix].try_read() else {
            continue;
        };
        let side = if client.rng().random_bool(MISDIRECTED) { Side::Spine } else { *owner };
        let key = &mut keys[client.rng().random_range(0..KEYS)];
        let is_deletion = client.rng().random_bool(deletions) && shared.needed.lock().remove(key);
        written += 1;
        let call = if is_deletion {
            Call::Delete { key: key.clone() }
        } else {
            Call::Write { key: key.clone(), value: written.to_string() }
        };
        match (client.call(side, call).await, is_deletion) {
            (Ok(_), false) | (Err(Failure::Fail(_)), true) => shared.needed.lock().extend([key.clone()]),
            (Ok(_), true) | (Err(Failure::Unknown(_)), _) => *key = new_key(),
            (Err(Failure::Fail(_)), false) => {}
        }
    }
}

/// Lists one prefix after another at its owner.
async fn read(mut client: Client) {
    let shared = Arc::clone(&client.shared);
    for (prefix, owner) in PREFIXES.into_iter().zip(&shared.owners).cycle() {
        if !shared.context.rest(PAUSE).await {
            return;
        }
        if let Ok(owner) = owner.try_read() {
            client.list(*owner, prefix).await;
        }
    }
}

/// Client of both registries.
struct Client {
    shared: Arc<Shared>,
    worker: Worker,
    /// Its user in the old registry.
    user: User,
    /// Connection to the old registry. It is made anew after an error, because etcd forgets its logins.
    old: Option<NodeClient>,
}

impl Client {
    fn new(shared: &Arc<Shared>, number: u64, user: User) -> Self {
        let worker = Worker::new(&shared.context, Workload::Mirror, number);
        Self { shared: Arc::clone(shared), worker, user, old: None }
    }

    fn rng(&mut self) -> &mut StdRng {
        &mut self.worker.rng
    }

    /// Sends a call to the old registry or to any server, and records it.
    async fn call(&mut self, side: Side, call: Call) -> Result<Response, Failure> {
        let (worker, old) = (&mut self.worker, &self.shared.migration.old);
        let (node, dialect) = match side {
            Side::Spine => {
                let (dialect, node) = (worker.any_dialect(), worker.rng.random_range(0..worker.nodes.len()));
                (&worker.nodes[node], dialect)
            }
            Side::Old => {
                let node = match self.old.take() {
                    Some(node) => node,
                    None => old.connect(self.user).await.map_err(Failure::Fail)?,
                };
                (&*self.old.insert(node), old.dialect)
            }
        };
        let recorder = &worker.context.recorder;
        let invocation =
            recorder.invoke(recorder.process(), Workload::Mirror, &node.node, dialect, call.clone());
        let result = node.perform(dialect, &call).await;
        invocation.end(result.clone());
        if result.is_ok() {
            self.shared.answered.send_if_modified(|kinds| kinds.insert((side, dialect, discriminant(&call))));
        }
        self.old.take_if(|_| side == Side::Old && result.is_err());
        result
    }

    /// Returns the keys and values of a prefix.
    async fn list(&mut self, side: Side, prefix: &str) -> Option<Vec<(String, String)>> {
        match self.call(side, Call::List { prefix: prefix.to_owned(), stale: false }).await {
            Ok(Response::Rows { rows, .. }) => {
                Some(rows.into_iter().map(|row| (row.key, row.value)).collect())
            }
            _ => None,
        }
    }
}
