//! Servers that a pool uses: the configured ones, and the members of the cluster if it follows them.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use tokio::time::Instant;
use tonic::{
    Status,
    metadata::MetadataMap,
    transport::{Channel, ClientTlsConfig, Endpoint},
};

use super::{CONNECT_TIMEOUT, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, random, silence::Silence, wrong_port};
use crate::{
    address::host_and_port,
    error::{Error, Failure, Kind, Result, innermost, was_cut_off},
    limits::{CALLS_PER_CONNECTION, SERVERS_MAX},
    runtime::RuntimeMark,
    tls::Tls,
};

/// Value of `List::leader` while no leader is known.
const NO_LEADER: usize = usize::MAX;
/// Metadata key of a response: address of the leader's native API.
const LEADER: &str = "spine-leader";
/// Metadata key of a response: node of the host whose agent has answered.
const HOST: &str = "spine-host";
/// Name of this library in its requests. An agent hides the servers from releases that send none.
const USER_AGENT: &str = concat!("spine-client/", env!("CARGO_PKG_VERSION"));
/// Name in place of the address of a server in this process.
pub(crate) const IN_PROCESS: &str = "in-process";

/// List of servers, which can be replaced.
#[derive(Debug)]
pub(super) struct Servers {
    /// Configured servers. They always stay in the list.
    named: Vec<Server>,
    /// Current list. A round of attempts keeps the one that it started with.
    list: RwLock<Arc<List>>,
    /// TLS with all servers; `None`: plain text.
    tls: Option<ClientTlsConfig>,
    /// Set once the only configured address has turned out to be that of a host's agent.
    agent: OnceLock<HostAgent>,
}

/// Agent of the client's host.
#[derive(Debug)]
struct HostAgent {
    node: String,
    /// List with nothing but the agent.
    alone: Arc<List>,
}

/// Servers at one time, with the state of each. There is at least one.
#[derive(Debug)]
pub(super) struct List {
    servers: Vec<Server>,
    /// Index of the server that answered last.
    preferred: AtomicUsize,
    /// Index of the server that was named as the leader, or [`NO_LEADER`].
    leader: AtomicUsize,
}

/// Server. Clones share the connections.
#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) address: Arc<str>,
    connections: Arc<Connections>,
}

/// Connections to one server. Another one is opened when each carries [`CALLS_PER_CONNECTION`] calls.
#[derive(Debug)]
struct Connections {
    endpoint: Endpoint,
    connector: Connector,
    open: Mutex<Vec<RuntimeConnections>>,
    /// Set once the server has answered a call, so that it is known to speak gRPC.
    has_answered: AtomicBool,
    uses_tls: bool,
    silence: Mutex<Silence>,
}

/// Connections of one runtime. Its tasks drive them, so they serve no other runtime.
#[derive(Debug)]
struct RuntimeConnections {
    runtime: RuntimeMark,
    /// Each user holds a clone of the `Arc`, so its count is the number of users plus one.
    open: Vec<Arc<Channel>>,
}

/// Function that opens a connection, once a call needs it.
#[derive(Clone)]
pub(crate) struct Connector(pub(crate) Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>);

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connections {
    fn take(&self) -> Arc<Channel> {
        let mut all = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|connections| !connections.runtime.has_ended());
        let at = all.iter().position(|connections| connections.runtime.is_current()).unwrap_or_else(|| {
            all.push(RuntimeConnections { runtime: RuntimeMark::current(), open: Vec::new() });
            all.len() - 1
        });
        let open = &mut all[at].open;
        let users = |connection: &Arc<Channel>| Arc::strong_count(connection) - 1;
        while open.len() > 1 && open.last().is_some_and(|last| users(last) == 0) {
            open.pop();
        }
        let free = open.iter().find(|connection| users(connection) < CALLS_PER_CONNECTION);
        if let Some(connection) = free {
            return connection.clone();
        }
        let connection = Arc::new((self.connector.0)(&self.endpoint));
        open.push(connection.clone());
        connection
    }
}

impl Servers {
    /// Creates the list from the configured addresses.
    pub(super) fn new(addresses: &[String], tls: &Tls) -> Result<Self> {
        let tls = tls.config_for(addresses)?;
        let named =
            addresses.iter().map(|address| Server::new(address, tls.as_ref())).collect::<Result<Vec<_>>>()?;
        Ok(Self::of(named, tls))
    }

    /// Creates a list with one server, which runs in this process.
    pub(super) fn in_process(connector: Connector) -> Self {
        let connections = Connections {
            endpoint: Endpoint::from_static("http://in-process"),
            connector,
            open: Mutex::default(),
            // It has no port that could be the wrong one.
            has_answered: AtomicBool::new(true),
            uses_tls: false,
            silence: Mutex::default(),
        };
        Self::of(vec![Server { address: IN_PROCESS.into(), connections: Arc::new(connections) }], None)
    }

    fn of(named: Vec<Server>, tls: Option<ClientTlsConfig>) -> Self {
        // Clients that start together begin with different servers.
        let first = usize::try_from(random() % named.len() as u64).unwrap_or_default();
        Self { list: RwLock::new(List::of(&named, first)), named, tls, agent: OnceLock::new() }
    }

    /// Learns from a response whether the client was pointed at an agent.
    pub(super) fn recognize_agent(&self, metadata: &MetadataMap) {
        if self.named.len() == 1
            && let Some(node) = metadata.get(HOST).and_then(|node| node.to_str().ok())
        {
            self.agent.get_or_init(|| HostAgent { node: node.to_owned(), alone: List::of(&self.named, 0) });
        }
    }

    /// Node of that agent's host.
    pub(super) fn host(&self) -> Option<&str> {
        self.agent.get().map(|agent| &*agent.node)
    }

    /// List for a call that may concern the client's host. A server would take it for one about its own node.
    pub(super) fn list_for_host(&self) -> Arc<List> {
        self.agent.get().map_or_else(|| self.list(), |agent| agent.alone.clone())
    }

    /// Current list.
    pub(super) fn list(&self) -> Arc<List> {
        self.list.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the members by these addresses, which the cluster reported, in the order in which they are to
    /// be tried.
    pub(super) fn learn<'a>(&self, members: impl Iterator<Item = &'a str>) {
        let before = self.list();
        if let Some(after) = before.with_members(members, &self.named, self.tls.as_ref()) {
            *self.list.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(after);
        }
    }
}

impl List {
    fn of(servers: &[Server], preferred: usize) -> Arc<Self> {
        Arc::new(Self { servers: servers.to_vec(), preferred: preferred.into(), leader: NO_LEADER.into() })
    }

    /// All servers, in the order in which they are tried.
    pub(super) fn all(&self) -> &[Server] {
        &self.servers
    }

    /// Server at this index, modulo the number of servers.
    pub(super) fn at(&self, index: usize) -> &Server {
        &self.servers[index % self.servers.len()]
    }

    /// Index of the server that answered last.
    pub(super) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Index of the leader, if it is known.
    pub(super) fn leader(&self) -> Option<usize> {
        Some(self.leader.load(Ordering::Relaxed)).filter(|leader| *leader != NO_LEADER)
    }

    /// Records that the server at this index has answered a call. The next call starts there, except that
    /// writes start at the leader if `prefer_leader` is set.
    pub(super) fn answered(&self, at: usize, kind: Kind, prefer_leader: bool, metadata: &MetadataMap) {
        self.servers[at].answered();
        let named_leader = metadata.get(LEADER).and_then(|leader| leader.to_str().ok());
        if let Some(leader) = named_leader.and_then(|leader| self.index_of(leader)) {
            self.leader.store(leader, Ordering::Relaxed);
        }
        // A write that was sent to the leader doesn't show which server is good for reads.
        if !prefer_leader || kind != Kind::Write {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }

    /// Records that the server at this index has failed: the next call starts at another one.
    pub(super) fn failed(&self, at: usize) {
        let next = (at + 1) % self.servers.len();
        let _ = self.preferred.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
        let _ = self.leader.compare_exchange(at, NO_LEADER, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Index of the server with this address.
    pub(super) fn index_of(&self, address: &str) -> Option<usize> {
        self.servers.iter().position(|server| &*server.address == address)
    }

    /// Builds the list of these members, followed by the configured servers that are no members; `None` if
    /// nothing changes. Servers that were in the list before keep their state and their connections.
    fn with_members<'a>(
        &self,
        members: impl Iterator<Item = &'a str>,
        named: &[Server],
        tls: Option<&ClientTlsConfig>,
    ) -> Option<Self> {
        let mut servers: Vec<Server> = Vec::new();
        for address in members {
            let is_new = servers.iter().all(|server| &*server.address != address);
            let known = self.index_of(address).map(|index| self.servers[index].clone());
            // An invalid address can't be used.
            if let Some(server) = known.or_else(|| Server::new(address, tls).ok()).filter(|_| is_new) {
                servers.push(server);
            }
            if servers.len() == SERVERS_MAX {
                break;
            }
        }
        if servers.is_empty() {
            return None;
        }
        for server in named {
            if servers.iter().all(|member| member.address != server.address) {
                servers.push(server.clone());
            }
        }
        let addresses = |servers: &[Server]| -> Vec<Arc<str>> {
            servers.iter().map(|server| server.address.clone()).collect()
        };
        if addresses(&servers) == addresses(&self.servers) {
            return None;
        }
        let index = |before: usize| {
            let address = &self.servers[before].address;
            servers.iter().position(|server| server.address == *address)
        };
        let preferred = index(self.preferred()).unwrap_or(0);
        let leader = self.leader().and_then(index).unwrap_or(NO_LEADER);
        Some(Self { servers, preferred: AtomicUsize::new(preferred), leader: AtomicUsize::new(leader) })
    }
}

impl Server {
    fn new(address: &str, tls: Option<&ClientTlsConfig>) -> Result<Self> {
        let wrong = || Error::Config(format!("{address:?} is not an address; use HOST:PORT"));
        let address = host_and_port(address).ok_or_else(wrong)?;
        let endpoint = match tls {
            None => Endpoint::from_shared(format!("http://{address}")).map_err(|_| wrong())?,
            Some(tls) => Endpoint::from_shared(format!("https://{address}"))
                .map_err(|_| wrong())?
                .tls_config(tls.clone())
                .map_err(|error| {
                    Error::Config(format!("the certificates for TLS are unusable: {}", innermost(&error)))
                })?,
        };
        let endpoint = endpoint
            .user_agent(USER_AGENT)
            .expect("it is a valid header")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        Ok(Self {
            address: address.into(),
            connections: Arc::new(Connections {
                endpoint,
                connector: Connector(Arc::new(Endpoint::connect_lazy)),
                open: Mutex::default(),
                has_answered: AtomicBool::new(false),
                uses_tls: tls.is_some(),
                silence: Mutex::default(),
            }),
        })
    }

    /// Records that the server has answered a call.
    pub(super) fn answered(&self) {
        self.connections.has_answered.store(true, Ordering::Relaxed);
        self.silence().answered(Instant::now());
    }

    pub(super) fn silence(&self) -> MutexGuard<'_, Silence> {
        self.connections.silence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Failure for a call that ended with this status.
    pub(super) async fn failure(&self, status: &Status, kind: Kind) -> Failure {
        if !self.connections.has_answered.load(Ordering::Relaxed) {
            let found = if was_cut_off(status) && !self.connections.uses_tls {
                wrong_port::without_http2(&self.address).await
            } else {
                wrong_port::of_other_service(status, &self.connection()).await
            };
            if let Some(port) = found {
                return Failure::stop(port.error(&self.address));
            }
        }
        Failure::of(status, kind, &self.address)
    }

    /// Connection for one call or stream. The caller holds it until that has ended.
    pub(super) fn connection(&self) -> Arc<Channel> {
        self.connections.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(servers: &Servers) -> Vec<String> {
        let list = servers.list();
        list.all().iter().map(|server| server.address.to_string()).collect()
    }

    #[tokio::test]
    async fn members_are_replaced_and_configured_servers_stay() {
        let servers = Servers::new(&["a:1".into(), "b:1".into()], &Tls::default()).unwrap();
        servers.learn(["b:1", "c:1", "c:1", "non/sense"].into_iter());
        assert_eq!(addresses(&servers), ["b:1", "c:1", "a:1"]);
        let list = servers.list();
        list.answered(1, Kind::Read, false, &MetadataMap::new());
        let mut leader = MetadataMap::new();
        leader.insert(LEADER, "b:1".parse().unwrap());
        list.answered(1, Kind::Read, false, &leader);

        servers.learn(["d:1", "c:1"].into_iter());
        assert_eq!(addresses(&servers), ["d:1", "c:1", "a:1", "b:1"]);
        let list = servers.list();
        assert_eq!((list.preferred(), list.leader()), (1, Some(3)));

        // An empty list of members is ignored.
        servers.learn([].into_iter());
        assert_eq!(addresses(&servers).len(), 4);
    }

    #[tokio::test]
    async fn the_number_of_learned_servers_is_limited() {
        let servers = Servers::new(&["named:1".into()], &Tls::default()).unwrap();
        let many: Vec<_> = (1..=SERVERS_MAX + 10).map(|port| format!("m:{port}")).collect();
        servers.learn(many.iter().map(String::as_str));
        assert_eq!(addresses(&servers).len(), SERVERS_MAX + 1);
        assert!(addresses(&servers).contains(&"named:1".to_owned()));
    }
}
