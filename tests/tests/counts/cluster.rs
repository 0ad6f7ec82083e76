//! Three whole servers in a simulation, with a steady network and steady disks.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use spine_core::{
    WallTime,
    access::{Access, NamePattern, Resource, Rule, RuleSet},
};
use spine_fixtures::certificates::Certificates;
use spine_grant::{NewGrant, PUBLIC_KEY_FILE, Restrictions, SigningKey, issue};
use spine_node::World;
use spine_registry::Registry;
use spine_server::{
    config::{Config, Mode, Options},
    server::Server,
};
use spine_tests::world::Machine;

use crate::{
    meter::{CountingNet, Counts, Messages, uncounted},
    requests::Api,
};

pub(crate) const PEER_PORT: u16 = 8300;
const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
const SEED: u64 = 1;
/// Duration of a step of the simulation, of a message and of a flush.
const TICK: Duration = Duration::from_millis(1);

/// Set-up of a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Security {
    Open,
    /// TLS for clients and peers, the mode `writes`, and a grant with each request.
    Secure,
}

impl Security {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Secure => "secure",
        }
    }
}

/// Role of the server that gets a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) security: Security,
    pub(crate) certificates: Certificates,
    authority: SigningKey,
    machines: [Arc<Machine>; SERVERS.len()],
    /// Registries of the servers that have started.
    registries: RefCell<Vec<Arc<dyn Registry>>>,
    messages: Messages,
    allocations: Cell<u64>,
    allocated_bytes: Cell<u64>,
}

impl Cluster {
    /// Starts the servers, and runs `client` once all are ready.
    pub(crate) fn simulate<T: 'static>(
        security: Security,
        client: impl AsyncFnOnce(Rc<Self>) -> T + 'static,
    ) -> T {
        let cluster = Rc::new(Self::new(security));
        let mut sim = turmoil::Builder::new()
            .rng_seed(SEED)
            .tick_duration(TICK)
            .min_message_latency(TICK)
            .max_message_latency(TICK)
            .simulation_duration(Duration::from_mins(5))
            .tcp_capacity(1 << 14)
            .build();
        for (at, name) in SERVERS.into_iter().enumerate() {
            let cluster = cluster.clone();
            sim.host(name, move || cluster.clone().serve(at));
        }
        let (sender, result) = std::sync::mpsc::channel();
        let measured = cluster.clone();
        sim.client("client", async move {
            while measured.registries.borrow().len() < SERVERS.len() {
                tokio::time::sleep(TICK).await;
            }
            Ok(sender.send(uncounted(client(measured)).await)?)
        });
        let mut has_ended = false;
        while !has_ended {
            let step = allocation_counter::measure(|| has_ended = sim.step().unwrap());
            cluster.allocations.update(|count| count + step.count_total);
            cluster.allocated_bytes.update(|bytes| bytes + step.bytes_total);
        }
        result.recv().unwrap()
    }

    fn new(security: Security) -> Self {
        let (certificates, authority) = (Certificates::new(), SigningKey::generate());
        authority.write(certificates.directory()).unwrap();
        Self {
            security,
            certificates,
            authority,
            machines: [1, 2, 3].map(|number| Machine::with_flush_time(SEED + number, Some(TICK))),
            registries: RefCell::default(),
            messages: Messages::default(),
            allocations: Cell::default(),
            allocated_bytes: Cell::default(),
        }
    }

    async fn serve(self: Rc<Self>, at: usize) -> turmoil::Result {
        let world = self.machines[at].world();
        let net = Arc::new(CountingNet { net: world.net.clone(), messages: self.messages.clone() });
        let config = Config::resolve(Mode::Serve, self.options(SERVERS[at]), None)?;
        let server = Server::start(config, World { net, ..world }).await?;
        self.registries.borrow_mut().push(server.registry());
        Err(server.fatal().await.into())
    }

    fn options(&self, name: &str) -> Options {
        let data = self.certificates.directory().join(name);
        let founders = SERVERS.map(|name| format!("{name}={name}:{PEER_PORT}"));
        let [consul, native, etcd] = [Api::Consul, Api::Native, Api::Etcd].map(Api::port);
        let common = format!(
            r#"
            name = "{name}"
            data-dir = {data:?}
            memory-limit = "1GiB"
            initial-cluster = {founders:?}
            peer-addr = "0.0.0.0:{PEER_PORT}"
            grpc-addr = "0.0.0.0:{native}"
            etcd-addr = "0.0.0.0:{etcd}"
            advertise-grpc-addr = "{name}:{native}"
            advertise-etcd-addr = "{name}:{etcd}"
            "#,
            data = data.to_str().unwrap(),
        );
        let access = match self.security {
            Security::Open => format!(
                r#"
                governance = "open"
                http-addr = "0.0.0.0:{consul}"
                advertise-http-addr = "{name}:{consul}"
                "#
            ),
            Security::Secure => {
                let (files, ca) = (self.certificates.server(), self.certificates.ca());
                let root = self.certificates.directory().join(PUBLIC_KEY_FILE);
                let [certificate, key, ca, root] =
                    [&files.certificate, &files.key, &ca, &root].map(|path| path.to_str().unwrap());
                format!(
                    r#"
                    governance = "writes"
                    governance-root = {root:?}
                    http-addr = "off"
                    https-addr = "0.0.0.0:{consul}"
                    grpc-tls = "require"
                    etcd-tls = "require"
                    peer-tls = "require"
                    tls-cert = {certificate:?}
                    tls-key = {key:?}
                    peer-tls-cert = {certificate:?}
                    peer-tls-key = {key:?}
                    peer-tls-ca = {ca:?}
                    "#
                )
            }
        };
        toml::from_str(&(common + &access)).unwrap()
    }

    /// Host name of a server with this role.
    pub(crate) fn server(&self, role: Role) -> &'static str {
        let leader = self.registries.borrow()[0].status().leader.unwrap();
        SERVERS.into_iter().find(|name| (*name == leader.as_str()) == (role == Role::Leader)).unwrap()
    }

    /// Grant for all requests of the client.
    pub(crate) fn grant(&self) -> String {
        let rules = [Resource::Key, Resource::Service, Resource::Node, Resource::Session]
            .map(|resource| Rule { resource, names: NamePattern::Prefix("".into()), access: Access::Write });
        // The servers' clocks differ by up to two seconds.
        let issued = WallTime(self.registries.borrow()[0].access().wall().0 - 60_000);
        let restrictions = Restrictions {
            rules: Some(RuleSet::new(rules).unwrap()),
            expires: Some(WallTime(issued.0 + 3_600_000)),
            ..Restrictions::default()
        };
        let grant = NewGrant { subject: "client".into(), issued, restrictions };
        issue(&grant, &self.authority).unwrap().as_str().into()
    }

    /// Counts since the start.
    pub(crate) fn counts(&self) -> Counts {
        Counts([
            self.allocations.get(),
            self.allocated_bytes.get(),
            self.messages.to_peers.load(Ordering::Relaxed),
            self.messages.to_clients.load(Ordering::Relaxed),
            self.machines.iter().map(|machine| machine.flushes()).sum(),
            self.registries.borrow().iter().map(|registry| registry.access().credential_lookups()).sum(),
        ])
    }
}
