//! Probes of instances that are held with their host: the addresses that are tried, and the results that
//! count.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, ExistingChecks, InstanceId, NodeDefinition, Query,
    RULES_KNOWN, Register, Registration, Service, ServiceHealth, ServiceName, Status, TcpProbe, Thresholds,
    Ttl, Weights,
};
use spine_registry::{Registry, local::Local};
use spine_replica::{
    limits::PROBE_HELD_RUNS_MAX,
    metrics_sink::Uncounted,
    probe::{Guard, NetProber, PortState, ProbeOptions, ProbeResult, Prober, Probes},
    world::{net::OsNet, rng::OsRng},
};
use tokio::time::Instant;

use crate::probe_support::{PACE, ScriptedServers, local, node, propose, wait};

const LEASE: Ttl = Ttl::seconds(30);

/// Network in which an address without a state never answers.
#[derive(Default)]
struct Ports {
    states: Mutex<BTreeMap<String, PortState>>,
    tried: Mutex<BTreeSet<String>>,
    connects: AtomicUsize,
    first_connect: OnceLock<Instant>,
}

#[async_trait]
impl Prober for Ports {
    async fn run(&self, kind: &CheckKind, _: &ProbeOptions) -> ProbeResult {
        panic!("a server has run a host's check: {kind:?}")
    }

    async fn connect(&self, address: SocketAddr) -> PortState {
        self.first_connect.get_or_init(Instant::now);
        self.connects.fetch_add(1, Ordering::SeqCst);
        self.tried.lock().insert(address.to_string());
        let state = self.states.lock().get(&address.to_string()).copied();
        match state {
            Some(state) => state,
            None => std::future::pending().await,
        }
    }
}

/// Registers a host with one instance on port 80. Its check connects to `target`, or has a TTL without one.
async fn host(local: &Local, name: &str, address: &str, target: Option<&str>) {
    let id = InstanceId::parse("web").unwrap();
    let check = |name: &str, service, kind| CheckDefinition {
        id: CheckId::parse(name).unwrap(),
        name: name.into(),
        notes: "".into(),
        service,
        status: Some(Status::Passing),
        output: "".into(),
        kind,
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    let kind = target.map_or(CheckKind::Ttl(LEASE), |target| {
        CheckKind::Tcp(TcpProbe { address: target.into(), tls: false, pace: PACE })
    });
    let (mut lease, mut own) = (CheckDetails::default(), CheckDetails::default());
    lease.host_lease = true;
    own.on_host = target.is_some();
    let checks =
        [(check("lease", None, CheckKind::Ttl(LEASE)), lease), (check("c", Some(id.clone()), kind), own)];
    let register = Register {
        node: node(name),
        node_update: Some(NodeDefinition { address: address.into(), ..NodeDefinition::default() }),
        service: Some(Service {
            id,
            name: ServiceName::parse("web").unwrap(),
            kind: "".into(),
            tags: Vec::new(),
            address: "".into(),
            tagged_addresses: BTreeMap::new(),
            port: 80,
            socket_path: "".into(),
            meta: BTreeMap::new(),
            weights: Weights::default(),
            enable_tag_override: false,
        }),
        checks: Vec::new(),
        existing: ExistingChecks::Keep,
        heartbeat: None,
    };
    propose(local, Registration::from(register).with_checks(checks).into_command(RULES_KNOWN)).await;
}

/// Cluster with this number of hosts that never answer.
async fn with_silent_hosts(count: usize) -> Arc<Local> {
    let local = local().await;
    for n in 0..count {
        host(&local, &format!("silent{n}"), "192.0.2.1", Some("127.0.0.1:80")).await;
    }
    local
}

fn lose_hosts(local: &Arc<Local>, ports: &Arc<Ports>) -> Probes {
    local.advance(LEASE);
    let others = Arc::new(ScriptedServers::default());
    Probes::start(local.clone(), ports.clone(), others, Arc::new(OsRng), Arc::new(Uncounted))
}

fn critical_hosts(local: &Local) -> Vec<String> {
    let endpoints = ServiceHealth(ServiceName::parse("web").unwrap()).ask(&local.hub().newest()).value;
    let critical = endpoints.iter().filter(|endpoint| endpoint.status() == Status::Critical);
    critical.map(|endpoint| endpoint.node.name.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_held_instance_is_dead_only_if_a_port_that_should_be_open_refuses() {
    let local = with_silent_hosts(20).await;
    let ports = Arc::new(Ports::default());
    for (name, address, target, probed, state) in [
        ("dead-admin", "192.0.2.2", Some("192.0.2.2:81"), "192.0.2.2:81", PortState::Closed),
        ("dead-local", "192.0.2.3", Some("localhost:80"), "192.0.2.3:80", PortState::Closed),
        ("living", "192.0.2.4", Some("127.0.0.1:80"), "192.0.2.4:80", PortState::Open),
        ("no-route", "192.0.2.5", Some("127.0.0.1:80"), "192.0.2.5:80", PortState::Unknown),
        ("other-port", "192.0.2.6", Some("127.0.0.1:81"), "192.0.2.6:80", PortState::Closed),
        ("bridge", "192.0.2.7", Some("198.51.100.1:81"), "192.0.2.7:80", PortState::Closed),
        ("udp", "192.0.2.8", None, "192.0.2.8:80", PortState::Closed),
        ("ttl", "192.0.2.9", None, "192.0.2.9:80", PortState::Open),
    ] {
        host(&local, name, address, target).await;
        ports.states.lock().insert(probed.to_owned(), state);
    }
    host(&local, "loopback", "127.0.0.1", Some("127.0.0.1:80")).await;
    host(&local, "named", "localhost", Some("localhost:80")).await;
    let _probes = lose_hosts(&local, &ports);
    assert_eq!(critical_hosts(&local), [""; 0]);
    wait("the dead are found", || critical_hosts(&local) == ["dead-admin", "dead-local"]).await;

    ports.states.lock().insert("192.0.2.9:80".to_owned(), PortState::Closed);
    wait("a port that was open counts", || critical_hosts(&local).len() > 2).await;
    assert_eq!(critical_hosts(&local), ["dead-admin", "dead-local", "ttl"]);
    let mut expected: BTreeSet<_> = ports.states.lock().keys().cloned().collect();
    expected.insert("192.0.2.1:80".to_owned());
    assert_eq!(*ports.tried.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn probes_of_held_instances_are_bounded() {
    let local = with_silent_hosts(PROBE_HELD_RUNS_MAX + 1).await;
    let ports = Arc::new(Ports::default());
    let _probes = lose_hosts(&local, &ports);
    let connects = || ports.connects.load(Ordering::SeqCst);
    wait("the first round begins", || connects() > 0).await;
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(connects(), PROBE_HELD_RUNS_MAX);
    wait("the last one follows", || connects() > PROBE_HELD_RUNS_MAX).await;
}

#[tokio::test(start_paused = true)]
async fn listing_many_held_checks_leaves_the_thread_to_others() {
    // The clock stands still while a task runs, so only a pause takes time.
    let time_to_first_probe = async |hosts| {
        let local = with_silent_hosts(hosts).await;
        let (ports, began) = (Arc::new(Ports::default()), Instant::now());
        let _probes = lose_hosts(&local, &ports);
        wait("the first round begins", || ports.first_connect.get().is_some()).await;
        *ports.first_connect.get().unwrap() - began
    };
    assert_eq!(time_to_first_probe(20).await, Duration::from_secs(2));
    assert_eq!(time_to_first_probe(300).await, Duration::from_millis(2_020), "one pause after 256 checks");
}

#[tokio::test]
async fn a_connection_tells_an_open_port_from_a_closed_one_and_obeys_the_guard() {
    let prober = |own_port| NetProber::new(Arc::new(OsNet), Guard::new(None, own_port));
    // A socket that is bound and doesn't listen refuses, and nobody else gets its port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    assert_eq!(prober(None).connect(address).await, PortState::Closed);
    assert_eq!(prober(Some(address.port())).connect(address).await, PortState::Unknown);
    let _listener = socket.listen(1).unwrap();
    assert_eq!(prober(None).connect(address).await, PortState::Open);
}
