//! Servers that a pool uses: the configured ones, and the members of the cluster if it follows them. A name
//! contributes a server for each of its addresses.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataMap;

use super::{
    connections::{Connector, MachineAddress},
    names::{LookupOutcome, Name, NameLookup},
    random,
    server::Server,
};
use crate::{
    address::{self, Scheme},
    error::{Error, Failure, Kind, Result},
    limits::SERVERS_MAX,
    tls::{ClientTlsConfig, Tls},
};

/// Value of `List::leader` while no leader is known.
const NO_LEADER: usize = usize::MAX;
/// Metadata key of a response: address of the leader's native API.
const LEADER: &str = "spine-leader";
/// Metadata key of a response: node of the host whose agent has answered.
const HOST: &str = "spine-host";
/// Metadata key of an agent's response: address of its host.
const HOST_ADDRESS: &str = "spine-host-address";
/// Metadata key of an agent's response, if it reaches the servers by TLS.
const SERVERS_TLS: &str = "spine-servers-tls";
/// Interval between the lookups of a name that is in use.
const LOOKUP_EVERY: Duration = Duration::from_secs(30);
/// Longest wait for a lookup after an idle time, before the known addresses are used.
const LOOKUP_WITHIN: Duration = Duration::from_secs(2);
/// Interval between the lookups of a name while its servers fail.
const LOOKUP_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// List of servers, which can be replaced.
#[derive(Debug)]
pub(super) struct Servers {
    /// Configured addresses. They always stay in the list.
    named: Vec<Arc<Name>>,
    /// Current list. A round of attempts keeps the one that it started with.
    list: RwLock<Arc<List>>,
    /// TLS with all servers; `None`: plain text.
    tls: Option<ClientTlsConfig>,
    /// True if the client has no TLS, and no address has asked for plain text by `http://`.
    is_plain_by_default: bool,
    lookup: NameLookup,
    /// Set once the only configured address has turned out to be that of a host's agent.
    agent: OnceLock<HostAgent>,
    /// True once an agent has said that it reaches the servers by TLS.
    agent_uses_tls: AtomicBool,
}

/// Agent of the client's host.
#[derive(Debug)]
struct HostAgent {
    node: String,
    /// Address of its host when it first answered. Empty for an agent of release 0.7.0.
    address: String,
    /// Address at which it has answered. The other addresses of its name may be those of other hosts.
    machine: Option<MachineAddress>,
}

/// Servers at one time, with the state of each. There is at least one, and those of one name stand together.
#[derive(Debug)]
pub(super) struct List {
    servers: Vec<Arc<Server>>,
    /// Index of the server that answered last.
    preferred: AtomicUsize,
    /// Index of the server that was named as the leader, or [`NO_LEADER`].
    leader: AtomicUsize,
}

impl Servers {
    /// Creates the list from the configured addresses.
    pub(super) fn new(addresses: &[String], tls: &Tls, lookup: NameLookup) -> Result<Arc<Self>> {
        let tls = tls.config_for(addresses)?;
        let is_plain_by_default = tls.is_none() && Scheme::of(&addresses.join(",")).is_none();
        let servers = addresses.iter().map(|address| Name::new(address, tls.as_ref()).map(Server::of));
        let servers = Self::of(servers.collect::<Result<_>>()?, tls, lookup);
        Ok(Arc::new(Self { is_plain_by_default, ..servers }))
    }

    /// Creates a list with one server, which runs in this process.
    pub(super) fn in_process(connector: Connector) -> Arc<Self> {
        let server = Arc::new(Server::new(Name::in_process(), connector));
        Arc::new(Self::of(vec![server], None, NameLookup::default()))
    }

    fn of(servers: Vec<Arc<Server>>, tls: Option<ClientTlsConfig>, lookup: NameLookup) -> Self {
        // Clients that start together begin with different servers.
        let first = usize::try_from(random() % servers.len() as u64).unwrap_or_default();
        let named = servers.iter().map(|server| server.name.clone()).collect();
        Self {
            list: RwLock::new(List::of(servers, first)),
            named,
            tls,
            is_plain_by_default: false,
            lookup,
            agent: OnceLock::new(),
            agent_uses_tls: AtomicBool::new(false),
        }
    }

    /// True if a credential for this address would cross the network in plain text, although nobody has asked for that.
    pub(super) fn exposes_credential(&self, address: &str) -> bool {
        self.is_plain_by_default && !address::is_local(address)
    }

    /// Fails if that holds for one of the servers.
    pub(super) fn check_credential(&self) -> Result<()> {
        match self.list().addresses().into_iter().find(|address| self.exposes_credential(address)) {
            Some(address) => Err(Error::Config(format!(
                "the credential would go to {address} in plain text; give the cluster's CA or https:// for TLS, or \
                 begin the address with http:// if the network is protected"
            ))),
            None => Ok(()),
        }
    }

    /// Learns from a response whether the client was pointed at an agent.
    pub(super) fn recognize_agent(&self, server: &Server, metadata: &MetadataMap) {
        let Some(node) = metadata.get(HOST).and_then(|node| node.to_str().ok()) else { return };
        self.agent_uses_tls.fetch_or(metadata.contains_key(SERVERS_TLS), Ordering::Relaxed);
        if self.named.len() == 1 {
            let address = metadata.get(HOST_ADDRESS).and_then(|it| it.to_str().ok()).unwrap_or_default();
            self.agent.get_or_init(|| HostAgent {
                node: node.to_owned(),
                address: address.to_owned(),
                machine: server.machine,
            });
        }
    }

    /// Node of that agent's host.
    pub(super) fn host(&self) -> Option<&str> {
        self.agent.get().map(|agent| &*agent.node)
    }

    /// Address of that host.
    pub(super) fn host_address(&self) -> Option<&str> {
        self.agent.get().map(|agent| &*agent.address)
    }

    /// True if an agent adds the TLS that this client lacks. The servers would refuse the client, but only after its
    /// credential has crossed the network.
    pub(super) fn needs_agent(&self) -> bool {
        self.tls.is_none() && self.agent_uses_tls.load(Ordering::Relaxed)
    }

    /// List for a call that may concern the client's host. A server would take it for one about its own node.
    pub(super) fn list_for_host(&self) -> Arc<List> {
        let list = self.list();
        let Some(agent) = self.agent.get() else { return list };
        let mut servers: Vec<_> = list.of_name(&self.named[0].address).cloned().collect();
        // If the name no longer has the agent's address, the agent has moved, and any address may be its new one.
        if servers.iter().any(|server| server.machine == agent.machine) {
            servers.retain(|server| server.machine == agent.machine);
        }
        List::of(servers, 0)
    }

    /// Current list.
    pub(super) fn list(&self) -> Arc<List> {
        self.list.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the members by these addresses, which the cluster reported, in the order in which they are to
    /// be tried. The configured servers that are no members follow them.
    pub(super) fn learn<'a>(&self, members: impl Iterator<Item = &'a str>) {
        let before = self.list();
        let mut names: Vec<Arc<Name>> = Vec::new();
        let lacks = |names: &[Arc<Name>], name: &Arc<Name>| names.iter().all(|it| it.address != name.address);
        for address in members {
            let known = before.of_name(address).next().map(|server| server.name.clone());
            // An invalid address can't be used.
            let name = known.or_else(|| Name::new(address, self.tls.as_ref()).ok());
            names.extend(name.filter(|name| lacks(&names, name)));
            if names.len() == SERVERS_MAX {
                break;
            }
        }
        if names.is_empty() {
            return;
        }
        for name in &self.named {
            if lacks(&names, name) {
                names.push(name.clone());
            }
        }
        self.replace(|list| {
            let servers_of = |name: Arc<Name>| {
                let known: Vec<_> = list.of_name(&name.address).cloned().collect();
                if known.is_empty() { vec![Server::of(name)] } else { known }
            };
            names.into_iter().flat_map(servers_of).collect()
        });
    }

    /// Prepares the use of a server, by looking up its name if that is due. Returns false if the server is no longer in
    /// the list then, so that the caller must choose again.
    pub(super) async fn is_current(self: &Arc<Self>, server: &Server, end: Instant) -> Result<bool, Failure> {
        if !server.name.needs_lookup {
            return Ok(true);
        }
        if server.awaits_lookup() {
            return self.resolve(&server.name, end).await.map(|()| false);
        }
        let lookup = self.look_up(&server.name, LOOKUP_EVERY);
        // After an idle time the address may belong to somebody else, who must not get the token.
        if lookup.since_previous > LOOKUP_EVERY * 2 && lookup.is_running() {
            let now = Instant::now();
            let until = (lookup.started + LOOKUP_WITHIN).min(now + end.saturating_duration_since(now) / 2);
            let _ = timeout_at(until, lookup.wait()).await;
        }
        Ok(self.list().index_of(server).is_some())
    }

    /// Waits until the servers of a name are in the list, or until `end`.
    async fn resolve(self: &Arc<Self>, name: &Arc<Name>, end: Instant) -> Result<(), Failure> {
        match timeout_at(end, self.look_up(name, Duration::ZERO).wait()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Failure::not_sent(&name.address, error)),
            Err(_) => Err(Failure::not_sent(&name.address, "the lookup of the name did not end in time")),
        }
    }

    /// Waits for the lookups that the failures of these servers have started. Returns true if there is a new server
    /// then.
    pub(super) async fn have_moved(self: &Arc<Self>, failed: &List, until: Instant) -> bool {
        let named =
            failed.servers.iter().filter(|server| server.name.needs_lookup && server.machine.is_some());
        let lookups = join_all(named.map(|server| self.look_up(&server.name, LOOKUP_AGAIN_AFTER).wait()));
        let _ = timeout_at(until.min(Instant::now() + LOOKUP_AGAIN_AFTER), lookups).await;
        self.list().servers.iter().any(|server| failed.index_of(server).is_none())
    }

    /// Records that a server has failed: the next call starts at another one. Returns that, if there is one.
    ///
    /// Calls with very short deadlines fail at sound servers too. So that they don't lead all others back to a hung
    /// one again and again, the choice is the next of those that were left least often since their last answer.
    pub(super) fn failed(self: &Arc<Self>, server: &Server) -> Option<Arc<str>> {
        if server.name.needs_lookup {
            self.look_up(&server.name, LOOKUP_AGAIN_AFTER);
        }
        let list = self.list();
        let at = list.index_of(server)?;
        let others = (1..list.len()).map(|step| (at + step) % list.len());
        let next = others.min_by_key(|other| list.at(*other).times_left()).unwrap_or(at);
        if list.preferred.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            server.left();
        }
        let _ = list.leader.compare_exchange(at, NO_LEADER, Ordering::Relaxed, Ordering::Relaxed);
        (next != at).then(|| list.at(list.preferred()).label.clone())
    }

    /// A failed lookup leaves the servers as they are.
    fn look_up(self: &Arc<Self>, name: &Arc<Name>, fresh_for: Duration) -> LookupOutcome {
        name.look_up(&self.lookup, fresh_for, || {
            let (servers, name) = (Arc::downgrade(self), Arc::downgrade(name));
            move |machines: &[MachineAddress]| {
                if let (Some(servers), Some(name)) = (servers.upgrade(), name.upgrade()) {
                    servers.replace(|list| list.with_machines(&name, machines));
                }
            }
        })
    }

    /// Replaces the list, unless nothing changes. The same servers stay preferred and the leader.
    fn replace(&self, change: impl FnOnce(&List) -> Vec<Arc<Server>>) {
        let mut list = self.list.write().unwrap_or_else(PoisonError::into_inner);
        let servers = change(&list);
        if servers.iter().map(Arc::as_ptr).eq(list.servers.iter().map(Arc::as_ptr)) {
            return;
        }
        let after = List::of(servers, 0);
        after.preferred.store(after.place_of(list.at(list.preferred())).unwrap_or(0), Ordering::Relaxed);
        let leader = list.leader().and_then(|at| after.index_of(list.at(at)));
        after.leader.store(leader.unwrap_or(NO_LEADER), Ordering::Relaxed);
        *list = after;
    }
}

impl List {
    fn of(servers: Vec<Arc<Server>>, preferred: usize) -> Arc<Self> {
        Arc::new(Self { servers, preferred: preferred.into(), leader: NO_LEADER.into() })
    }

    pub(super) fn len(&self) -> usize {
        self.servers.len()
    }

    /// Addresses in the order in which they are tried. A name appears once.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.by_name().map(|servers| servers[0].name.address.to_string()).collect()
    }

    /// Server at this index, modulo the number of servers.
    pub(super) fn at(&self, index: usize) -> &Arc<Server> {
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
        if prefer_leader
            && let Some(leader) = metadata.get(LEADER).and_then(|leader| leader.to_str().ok())
            && let Some(leader) = self.advertising(leader)
        {
            self.leader.store(leader, Ordering::Relaxed);
        }
        // A write that was sent to the leader doesn't show which server is good for reads.
        if !prefer_leader || kind != Kind::Write {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }

    /// Index of this server, or else of the first one with its name.
    pub(super) fn place_of(&self, server: &Server) -> Option<usize> {
        let has_name = |other: &Arc<Server>| Arc::ptr_eq(&other.name, &server.name);
        self.index_of(server).or_else(|| self.servers.iter().position(has_name))
    }

    fn index_of(&self, server: &Server) -> Option<usize> {
        self.servers.iter().position(|other| std::ptr::eq(&raw const **other, server))
    }

    /// Index of the server that advertises this address. A name with several servers identifies none.
    fn advertising(&self, address: &str) -> Option<usize> {
        let mut named = self.of_name(address);
        if let (Some(server), None) = (named.next(), named.next()) {
            return self.index_of(server);
        }
        let machine = MachineAddress::at(address.parse::<SocketAddr>().ok()?);
        self.servers.iter().position(|server| server.machine == Some(machine))
    }

    fn by_name(&self) -> impl Iterator<Item = &[Arc<Server>]> {
        self.servers.chunk_by(|one, next| Arc::ptr_eq(&one.name, &next.name))
    }

    fn of_name(&self, address: &str) -> impl Iterator<Item = &Arc<Server>> {
        self.by_name().find(|servers| &*servers[0].name.address == address).into_iter().flatten()
    }

    /// The servers, with these machines for a name. Known ones keep their connections and their order, which DNS
    /// changes with each answer.
    fn with_machines(&self, name: &Arc<Name>, machines: &[MachineAddress]) -> Vec<Arc<Server>> {
        let mut after = Vec::new();
        for servers in self.by_name() {
            if !Arc::ptr_eq(&servers[0].name, name) {
                after.extend_from_slice(servers);
                continue;
            }
            let stays = |server: &&Arc<Server>| server.machine.is_some_and(|known| machines.contains(&known));
            after.extend(servers.iter().filter(stays).cloned());
            let new = machines.iter().filter(|found| servers.iter().all(|it| it.machine != Some(**found)));
            after.extend(new.map(|machine| Server::at(name.clone(), *machine, machines.len() > 1)));
        }
        after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(servers: &Servers) -> Vec<String> {
        servers.list().addresses()
    }

    #[tokio::test]
    async fn members_are_replaced_and_configured_servers_stay() {
        let servers =
            Servers::new(&["a:1".into(), "b:1".into()], &Tls::default(), NameLookup::default()).unwrap();
        servers.learn(["b:1", "c:1", "c:1", "non/sense"].into_iter());
        assert_eq!(addresses(&servers), ["b:1", "c:1", "a:1"]);
        let list = servers.list();
        let mut leader = MetadataMap::new();
        leader.insert(LEADER, "b:1".parse().unwrap());
        list.answered(1, Kind::Read, true, &leader);

        servers.learn(["d:1", "c:1"].into_iter());
        assert_eq!(addresses(&servers), ["d:1", "c:1", "a:1", "b:1"]);
        let list = servers.list();
        assert_eq!((list.preferred(), list.leader()), (1, Some(3)));

        // An empty list of members is ignored.
        servers.learn([].into_iter());
        assert_eq!(addresses(&servers).len(), 4);
    }

    /// Lets the preferred server fail this many times. Those that are `sound` answer before. Returns them in turn.
    fn visits(servers: &Arc<Servers>, sound: &[usize], failures: usize) -> Vec<usize> {
        let list = servers.list();
        let visit = |_| {
            let at = list.preferred();
            if sound.contains(&at) {
                list.answered(at, Kind::Read, false, &MetadataMap::new());
            }
            servers.failed(list.at(at));
            at
        };
        (0..failures).map(visit).collect()
    }

    #[tokio::test]
    async fn a_silent_server_is_avoided_until_the_others_are_silent_too() {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(String::from);
        let servers = Servers::new(&addresses, &Tls::default(), NameLookup::default()).unwrap();
        servers.list().preferred.store(0, Ordering::Relaxed);
        assert_eq!(visits(&servers, &[1, 2], 10), [0, 1, 2, 0, 1, 2, 1, 2, 1, 2]);
        assert_eq!(visits(&servers, &[], 7), [1, 2, 0, 1, 2, 0, 1]);
    }

    #[tokio::test]
    async fn the_number_of_learned_servers_is_limited() {
        let servers = Servers::new(&["named:1".into()], &Tls::default(), NameLookup::default()).unwrap();
        let many: Vec<_> = (1..=SERVERS_MAX + 10).map(|port| format!("m:{port}")).collect();
        servers.learn(many.iter().map(String::as_str));
        assert_eq!(addresses(&servers).len(), SERVERS_MAX + 1);
        assert!(addresses(&servers).contains(&"named:1".to_owned()));
    }
}
