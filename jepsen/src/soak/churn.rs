//! Load of a soak. Each round creates something under a new name, uses it, and ends it.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    fs::File,
    io::{self, Write},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{
    runtime::Handle,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{
    login,
    watcher::{KeyWatcher, WAITS_FOR, watch_and_vanish},
};
use crate::{
    client::{Consul, Failure, NodeClient, resolve, uuid},
    endpoint::{Endpoint, Endpoints},
    history::{Call, Dialect, Response},
    workload::Instance,
};

const ROUND_WITHIN: Duration = Duration::from_mins(1);
/// Time limit for the part of a round before it cleans up.
pub(super) const USE_WITHIN: Duration = Duration::from_secs(30);
/// Pause between two questions whether something has expired.
const POLL_EVERY: Duration = Duration::from_secs(4);
/// Port of DNS at servers and agents.
const DNS: u16 = 8600;

/// Kind of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum RoundKind {
    Key,
    /// A key, written by a new native client, which leaves a request session behind.
    NewClient,
    AgentTtlCheck,
    AgentProbe,
    ServerTtlCheck,
    ServerProbe,
    RevokedLease,
    ExpiredLease,
    Watch,
    DroppedWatch,
    /// A DNS lookup of a service that doesn't exist. The rounds with instances look up those that do.
    Lookup,
    Logout,
    ExpiredLogin,
    LeadershipTransfer,
}

impl RoundKind {
    /// All kinds, each with its rounds in a minute. The times at which the histories are full, in
    /// `jepsen/docs/soak.md`, follow from these rates.
    pub(super) const RATES: [(Self, u32); 14] = [
        (Self::Key, 240),
        (Self::NewClient, 12),
        (Self::AgentTtlCheck, 60),
        (Self::AgentProbe, 60),
        (Self::ServerTtlCheck, 30),
        (Self::ServerProbe, 30),
        (Self::RevokedLease, 45),
        (Self::ExpiredLease, 45),
        (Self::Watch, 90),
        (Self::DroppedWatch, 45),
        (Self::Lookup, 180),
        (Self::Logout, 30),
        (Self::ExpiredLogin, 30),
        (Self::LeadershipTransfer, 1),
    ];
}

/// Numbers of the rounds of one kind that have ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct RoundCounts {
    pub(super) ok: u64,
    pub(super) failed: u64,
}

/// Server or agent, with clients that keep their connections.
pub(super) struct Machine {
    pub(super) endpoint: Endpoint,
    pub(super) client: NodeClient,
}

/// Clients of the load, and its results.
pub(super) struct Churn {
    /// The servers, and then the agents.
    machines: Vec<Machine>,
    servers: usize,
    /// Target of all probes.
    instance: Instance,
    names: AtomicU64,
    rounds: Mutex<BTreeMap<RoundKind, RoundCounts>>,
    failures: Mutex<File>,
}

impl Churn {
    /// Creates the clients. The errors of rounds go to the file `failures`.
    pub(super) async fn new(endpoints: &Endpoints, failures: File) -> io::Result<Self> {
        let machine = |at: &Endpoint| Machine { endpoint: at.clone(), client: NodeClient::new(at) };
        Ok(Self {
            machines: endpoints.nodes.iter().chain(&endpoints.agents).map(machine).collect(),
            servers: endpoints.nodes.len(),
            instance: Instance::start(endpoints.harness).await?,
            names: AtomicU64::default(),
            rounds: Mutex::default(),
            failures: failures.into(),
        })
    }

    /// Starts rounds at their rates until the runtime ends. A slow round delays no other.
    pub(super) fn start(self: &Arc<Self>, runtime: &Handle) {
        for (kind, rate) in RoundKind::RATES {
            let churn = Arc::clone(self);
            runtime.spawn(async move {
                let mut ticks = interval(Duration::from_mins(1) / rate);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
                for turn in 0..usize::MAX {
                    ticks.tick().await;
                    tokio::spawn(Arc::clone(&churn).count_round(kind, turn));
                }
            });
        }
    }

    pub(super) fn rounds(&self) -> BTreeMap<RoundKind, RoundCounts> {
        self.rounds.lock().clone()
    }

    /// Returns a name that was never used. All have one length, so a full history keeps its size.
    pub(super) fn new_name(&self) -> String {
        format!("soak-{:027}", self.names.fetch_add(1, Relaxed))
    }

    pub(super) fn server(&self, turn: usize) -> &Machine {
        &self.machines[turn % self.servers]
    }

    pub(super) fn agents(&self) -> &[Machine] {
        &self.machines[self.servers..]
    }

    async fn count_round(self: Arc<Self>, kind: RoundKind, turn: usize) {
        let result = within(ROUND_WITHIN, self.round(kind, turn)).await;
        let mut rounds = self.rounds.lock();
        let counts = rounds.entry(kind).or_default();
        let Err(failure) = result else {
            counts.ok += 1;
            return;
        };
        counts.failed += 1;
        let now = humantime::format_rfc3339_millis(SystemTime::now());
        // The verdict rests on the counts, not on this file.
        let _ = writeln!(self.failures.lock(), "{now} {kind:?} {turn}: {}", failure.into_text());
    }

    /// Carries out a round. `turn` chooses dialect and machine, so that each possible pair comes up.
    async fn round(&self, kind: RoundKind, turn: usize) -> Result<(), Failure> {
        let name = &self.new_name();
        let dialect = Dialect::ALL[turn % Dialect::ALL.len()];
        let server = self.server(turn / Dialect::ALL.len());
        let agent = &self.agents()[turn % self.agents().len()];
        let any = &self.machines[turn % self.machines.len()];
        let at = if dialect == Dialect::Etcd { server } else { any };
        match kind {
            RoundKind::Key => {
                let read = Call::Read { key: name.clone(), stale: false };
                let read = async { at.client.perform(dialect, &read).await.map(drop) };
                with_key(&at.client, dialect, name, read).await
            }
            RoundKind::NewClient => {
                with_key(&NodeClient::new(&any.endpoint), Dialect::Native, name, async { Ok(()) }).await
            }
            RoundKind::AgentTtlCheck => self.offer(agent, name, false).await,
            RoundKind::AgentProbe => self.offer(agent, name, true).await,
            RoundKind::ServerTtlCheck => self.offer(server, name, false).await,
            RoundKind::ServerProbe => self.offer(server, name, true).await,
            RoundKind::RevokedLease => {
                let lease = lock(&at.client, dialect, name).await?;
                match at.client.perform(dialect, &Call::Revoke { lease }).await? {
                    Response::Written { done: true, .. } => Ok(()),
                    other => Err(unexpected(other)),
                }
            }
            RoundKind::ExpiredLease => {
                let alive = &Call::Alive { lease: lock(&at.client, dialect, name).await?, stale: false };
                until(|| async {
                    Ok(matches!(at.client.perform(dialect, alive).await?, Response::Lives { alive: false }))
                })
                .await
            }
            RoundKind::Watch => {
                let watch = async {
                    let mut watcher = KeyWatcher::open(&at.client, dialect, name).await?;
                    let delete = async {
                        sleep(WAITS_FOR).await;
                        at.client.perform(dialect, &Call::Delete { key: name.clone() }).await
                    };
                    tokio::try_join!(watcher.changed(), delete).map(drop)
                };
                Box::pin(with_key(&at.client, dialect, name, watch)).await
            }
            RoundKind::DroppedWatch => {
                let watch = watch_and_vanish(at.endpoint.clone(), dialect, name.clone());
                with_key(&at.client, dialect, name, watch).await
            }
            RoundKind::Lookup => look_up(any, name).await.map(drop),
            RoundKind::Logout => login::log_out(any, name).await,
            RoundKind::ExpiredLogin => login::let_expire(any, name).await,
            RoundKind::LeadershipTransfer => self.transfer_leadership(turn).await,
        }
    }

    /// Registers a service, waits until a blocking query and DNS find it healthy, and deregisters it.
    async fn offer(&self, at: &Machine, name: &str, is_probed: bool) -> Result<(), Failure> {
        let (consul, address) = (&at.client.consul, self.instance.address());
        let check = if is_probed {
            json!({ "HTTP": format!("http://{address}/health"), "Interval": "2s" })
        } else {
            json!({ "TTL": "1m" })
        };
        let service =
            json!({ "Name": name, "Address": address.ip(), "Port": address.port(), "Check": check });
        let used = within(USE_WITHIN, async {
            put(consul, "/agent/service/register", &service).await?;
            if !is_probed {
                put(consul, &format!("/agent/check/pass/service:{name}"), &Value::Null).await?;
            }
            let mut index = 0;
            loop {
                let path = format!("/health/service/{name}?passing&index={index}&wait=3s");
                let (newest, instances) = consul.exchange(Method::GET, &path, String::new()).await?;
                if instances.contains(name) {
                    break;
                }
                index = newest.ok_or_else(|| unexpected("a response without an index"))?;
            }
            until(|| look_up(at, name)).await
        });
        let used = used.await;
        used.and(put(consul, &format!("/agent/service/deregister/{name}"), &Value::Null).await)
    }

    /// Lets the servers lead in turn, so that each has both roles in each part of the run that is compared.
    async fn transfer_leadership(&self, turn: usize) -> Result<(), Failure> {
        let next = &self.server(turn + 1).client;
        next.native.client().members.transfer_leadership(Some(&next.node)).await?;
        Ok(())
    }
}

/// Writes a key, and deletes it after `work`, also if that has failed.
async fn with_key(
    at: &NodeClient,
    dialect: Dialect,
    key: &str,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let used = within(USE_WITHIN, async {
        at.perform(dialect, &Call::Write { key: key.to_owned(), value: key.to_owned() }).await?;
        work.await
    });
    let used = used.await;
    used.and(at.perform(dialect, &Call::Delete { key: key.to_owned() }).await.map(drop))
}

/// Grants a lease, takes a lock with it, and renews it. Returns the lease, whose end deletes the lock's key.
async fn lock(at: &NodeClient, dialect: Dialect, name: &str) -> Result<String, Failure> {
    let id = uuid(&rand::random::<[u8; 16]>());
    let grant = Call::Grant { lease: id, ttl_ms: 10_000, lock_delay_ms: 1_000, deletes: true };
    let lease = match at.perform(dialect, &grant).await? {
        Response::Granted { lease, .. } => lease,
        other => return Err(unexpected(other)),
    };
    let queue = dialect != Dialect::Consul;
    let acquire = Call::Acquire { lock: name.to_owned(), lease: lease.clone(), queue, wait_ms: 5_000 };
    match at.perform(dialect, &acquire).await? {
        Response::Acquired { fence: Some(_), .. } => {}
        other => return Err(unexpected(other)),
    }
    at.perform(dialect, &Call::Renew { lease: lease.clone() }).await?;
    Ok(lease)
}

/// Returns whether DNS has an address of a service.
async fn look_up(at: &Machine, service: &str) -> Result<bool, Failure> {
    let addresses = resolve(SocketAddr::new(at.endpoint.http.ip(), DNS), service).await;
    Ok(!addresses.map_err(Failure::Fail)?.is_empty())
}

/// Sends JSON to Consul's API.
pub(super) async fn put(consul: &Consul, path: &str, body: &Value) -> Result<(), Failure> {
    consul.exchange(Method::PUT, path, body.to_string()).await.map(drop)
}

/// Repeats a question until the answer is true. The round's time limit ends it otherwise.
pub(super) async fn until<F: Future<Output = Result<bool, Failure>>>(
    ask: impl Fn() -> F,
) -> Result<(), Failure> {
    while !ask().await? {
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Sets a time limit for `work`, and boxes it, because the futures of the clients are large.
fn within(
    limit: Duration,
    work: impl Future<Output = Result<(), Failure>>,
) -> impl Future<Output = Result<(), Failure>> {
    let work = timeout(limit, Box::pin(work));
    async move { work.await.map_err(|_| Failure::Unknown(format!("not done within {limit:?}")))? }
}

/// Returns the failure of a round that got this response or error.
pub(super) fn unexpected(what: impl Debug) -> Failure {
    Failure::Unknown(format!("unexpected: {what:?}"))
}
