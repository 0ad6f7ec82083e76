//! Second opinions: a check becomes critical only if another server gets the same result. The first tests
//! have scripted results for the other servers, the later ones have three nodes.

#![expect(clippy::unwrap_used, reason = "a test ends at what it did not expect")]
#![expect(clippy::disallowed_methods, reason = "targets of probes are part of the world outside")]

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use spine_core::{
    Change, Check, CheckDefinition, CheckKind, Command, ExistingChecks, Index, Member, MemberStatus,
    NodeDefinition, Pace, Register, State, Status, TcpProbe, Thresholds, Topic, Ttl, health::ranking,
};
use spine_fixtures::{cluster::Cluster, node::cx, wait::until_true};
use spine_registry::{Registry, local::Local};
use spine_replica::{
    limits::{PEER_PROBE_RUNS_MAX, PROBE_QUESTIONS_MAX},
    probe::{Guard, NetProber, ProbeMetrics, ProbeOptions, ProbeResult, Prober, Probes, RemoteProber},
    world::{
        net::{Listener, Net, OsNet, Stream},
        rng::OsRng,
    },
};
use tokio::{net::TcpListener, task::JoinSet, time::Instant};

use crate::probe_support::{
    ScriptedProber, ScriptedServers, check, key, local, lost, member_up, node, register, start_among, wait,
};

/// Registry of three servers, as `n1` has it.
struct ThreeServers {
    local: Arc<Local>,
    /// Check that `n1` runs.
    id: String,
    /// Server that is asked first about the check.
    next: String,
    /// Server that is asked next.
    last: String,
}

impl ThreeServers {
    async fn new(thresholds: Thresholds) -> Self {
        let local = local().await;
        member_up(&local, "n2", 2).await;
        member_up(&local, "n3", 3).await;
        let names = ["n1", "n2", "n3"].map(node);
        let ranked = |id: &String| ranking(&key(id), &names).into_iter().map(ToString::to_string);
        let mut ids = (0..).map(|number| format!("c{number}"));
        let id = ids.find(|id| ranked(id).next().as_deref() == Some("n1")).unwrap();
        let others: Vec<_> = ranked(&id).skip(1).collect();
        register(&local, [id.clone()], thresholds).await;
        Self { local, id, next: others[0].clone(), last: others[1].clone() }
    }

    fn check(&self) -> Arc<Check> {
        check(&self.local, &self.id)
    }

    async fn until(&self, status: Status) {
        let what = format!("it is {}", status.as_str());
        wait(&what, || self.check().status == status).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_another_server_reaches_stays_passing_and_what_it_does_not_is_critical_at_once() {
    let three = ThreeServers::new(Thresholds::default()).await;
    let (id, next) = (&three.id, &three.next);
    let prober = Arc::new(ScriptedProber::default());
    let others = Arc::new(ScriptedServers { takes: Duration::from_secs(2), ..ScriptedServers::default() });
    others.find(next, Status::Passing);
    others.find(&three.last, Status::Critical);
    let _probes = start_among(&three.local, &prober, &others);
    three.until(Status::Passing).await;
    assert!(others.asked_about(id).is_empty(), "nobody is asked while it passes");

    prober.say(id, Status::Critical, "refused");
    let (index, runs) = (three.local.hub().newest().index(), prober.runs_of(id));
    wait("it fails again and again", || prober.runs_of(id) > runs + 5).await;
    let said = three.local.hub().newest();
    let (events, _) = said.changes().since(Index(index.0 + 1), &[Topic::Checks], usize::MAX);
    let statuses = events.iter().filter_map(|event| match &event.change {
        Change::Check(_, _, delta) => Some(delta.after.as_ref()?.status),
        _ => None,
    });
    assert!(statuses.into_iter().all(|status| status == Status::Passing));
    assert_eq!(others.asked_about(id), vec![next.clone(); 5]);

    others.find(next, Status::Critical);
    let died = Instant::now();
    three.until(Status::Critical).await;
    let took = died.elapsed();
    // The usual interval, and the other server's probe.
    assert!(took <= Duration::from_millis(12_100), "{took:?}");
    let expected = format!("Critical from n1 and from {next}.\nn1: refused\n{next}: as {next} sees it");
    assert_eq!(&*three.check().output, expected);
}

#[tokio::test(start_paused = true)]
async fn a_new_check_that_fails_here_passes_if_another_server_reaches_its_target() {
    let three = ThreeServers::new(Thresholds::default()).await;
    assert_eq!(three.check().status, Status::Critical);
    let prober = Arc::new(ScriptedProber::default());
    prober.say(&three.id, Status::Critical, "refused");
    let others = Arc::new(ScriptedServers::default());
    others.find(&three.next, Status::Passing);
    let _probes = start_among(&three.local, &prober, &others);
    three.until(Status::Passing).await;
    assert_eq!(prober.runs_of(&three.id), 1);
    let ThreeServers { next, .. } = &three;
    let expected =
        format!("Critical from n1 only, passing from {next}.\nn1: refused\n{next}: as {next} sees it");
    assert_eq!(&*three.check().output, expected);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_can_not_tell_is_passed_over_and_a_lost_one_is_not_asked() {
    let three = ThreeServers::new(Thresholds::default()).await;
    let ThreeServers { id, next, last, .. } = &three;
    let prober = Arc::new(ScriptedProber::default());
    let others = Arc::new(ScriptedServers::default());
    others.find(last, Status::Passing);
    let _probes = start_among(&three.local, &prober, &others);
    three.until(Status::Passing).await;
    let fails_once_more = async || {
        others.asked_about(id);
        let runs = prober.runs_of(id);
        wait("it runs", || prober.runs_of(id) > runs).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        (three.check().status, others.asked_about(id))
    };
    prober.say(id, Status::Critical, "refused");
    let both = vec![next.clone(), last.clone()];
    assert_eq!(fails_once_more().await, (Status::Passing, both.clone()));
    let number = |name: &String| name[1..].parse().unwrap();
    lost(&three.local, next, number(next), MemberStatus::Failed).await;
    assert_eq!(fails_once_more().await, (Status::Passing, vec![last.clone()]));
    lost(&three.local, next, number(next), MemberStatus::Alive).await;

    // No other server can answer, so this server's result counts.
    others.finds.lock().clear();
    assert_eq!(fails_once_more().await, (Status::Critical, both));
    assert_eq!(&*three.check().output, "refused");
}

#[tokio::test(start_paused = true)]
async fn thresholds_count_the_runs_of_the_first_server() {
    let three = ThreeServers::new(Thresholds {
        success_before_passing: 1,
        failures_before_warning: 2,
        failures_before_critical: 3,
    })
    .await;
    let id = &three.id;
    let prober = Arc::new(ScriptedProber::default());
    let others = Arc::new(ScriptedServers::default());
    others.find(&three.next, Status::Passing);
    let _probes = start_among(&three.local, &prober, &others);
    three.until(Status::Passing).await;
    prober.say(id, Status::Critical, "refused");
    let runs = prober.runs_of(id);
    wait("it fails", || prober.runs_of(id) > runs + 6).await;
    // A single failure changes nothing, so no other server is asked.
    assert_eq!(others.asked_about(id).len(), 3);
    assert_eq!(three.check().status, Status::Passing);
    others.find(&three.next, Status::Critical);
    three.until(Status::Warning).await;
    let runs = prober.runs_of(id);
    three.until(Status::Critical).await;
    assert_eq!(prober.runs_of(id), runs + 1);
}

#[tokio::test(start_paused = true)]
async fn a_check_that_stays_critical_is_asked_about_now_and_then() {
    let three = ThreeServers::new(Thresholds::default()).await;
    let id = &three.id;
    let prober = Arc::new(ScriptedProber::default());
    prober.say(id, Status::Critical, "refused");
    let others = Arc::new(ScriptedServers::default());
    others.find(&three.next, Status::Critical);
    let _probes = start_among(&three.local, &prober, &others);
    wait("it fails for long", || prober.runs_of(id) == 33).await;
    // After 1, 2, 4, 8, 16, 24 and 32 runs.
    assert_eq!(others.asked_about(id).len(), 7);
    // The target is back, but this server doesn't reach it.
    others.find(&three.next, Status::Passing);
    three.until(Status::Passing).await;
    assert_eq!(prober.runs_of(id), 40);
}

#[tokio::test(start_paused = true)]
async fn questions_wait_for_room() {
    assert_eq!(most_questions(None).await, PROBE_QUESTIONS_MAX);
    // With few open files, the other servers would refuse more.
    assert_eq!(most_questions(Some(1_600)).await, 400);
}

/// Most questions that a server asks at once when all its checks fail.
async fn most_questions(runs_max: Option<usize>) -> usize {
    let local = local().await;
    member_up(&local, "n2", 2).await;
    let ids: Vec<_> = (0..3_000).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let prober = Arc::new(ScriptedProber { runs_max, ..ScriptedProber::default() });
    let others = Arc::new(ScriptedServers { takes: Duration::from_secs(9), ..ScriptedServers::default() });
    others.find("n2", Status::Passing);
    let state = local.hub().newest();
    let mine = |id: &&String| state.assignment(&check(&local, id)).unwrap().member == node("n1");
    let mine: Vec<_> = ids.iter().filter(mine).collect();
    for id in &mine {
        prober.say(id, Status::Critical, "refused");
    }
    let _probes = start_among(&local, &prober, &others);
    wait("all are asked about in the end", || {
        mine.iter().all(|id| check(&local, id).status == Status::Passing)
    })
    .await;
    others.asking_most.load(Ordering::SeqCst)
}

/// Time limit for a condition. Each usually takes a few seconds.
const PATIENCE: Duration = Duration::from_mins(1);

/// Network of a server that can lose its route to the services.
#[derive(Debug, Default)]
struct Route {
    is_lost: AtomicBool,
    refused: AtomicUsize,
}

#[async_trait]
impl Net for Route {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        OsNet.listen(address).await
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if self.is_lost.load(Ordering::SeqCst) {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        OsNet.connect(address).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        OsNet.resolve(host, port).await
    }
}

#[derive(Default)]
struct Contradictions(AtomicUsize);

impl ProbeMetrics for Contradictions {
    fn probe_contradicted(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn definition(id: &str, kind: CheckKind) -> CheckDefinition {
    CheckDefinition {
        id: key(id).id,
        name: id.into(),
        notes: "".into(),
        service: None,
        status: None,
        output: "".into(),
        kind,
        deregister_after: None,
        thresholds: Thresholds::default(),
    }
}

fn tcp(address: SocketAddr, timeout: Ttl) -> CheckKind {
    CheckKind::Tcp(TcpProbe {
        address: address.to_string().into(),
        tls: false,
        pace: Pace { interval: Ttl::seconds(1), timeout },
    })
}

/// Registers checks on the node `n1`, and waits until all servers know them.
async fn register_on(cluster: &Cluster, checks: Vec<CheckDefinition>) {
    let register = Register {
        node: node("n1"),
        node_update: Some(NodeDefinition { address: "127.0.0.1".into(), ..NodeDefinition::default() }),
        service: None,
        checks,
        existing: ExistingChecks::Keep,
        heartbeat: None,
    };
    let registered = cluster.registry(0).propose(&cx(), Command::Register(Box::new(register))).await;
    registered.unwrap().result.unwrap();
    cluster.until_equal(&[0, 1, 2]).await;
}

async fn three_nodes() -> Cluster {
    let cluster = Cluster::start().await;
    for number in 0..3 {
        cluster.until_ready(number).await;
        cluster.until_members(number, &["n0", "n1", "n2"].map(ToOwned::to_owned)).await;
    }
    cluster
}

/// Number of the server that runs a check.
fn owner(state: &State, id: &str) -> usize {
    let check = state.health().check(&key(id)).unwrap();
    let owner = state.assignment(check).unwrap().member;
    owner.as_str()[1..].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_loses_its_route_to_the_services_takes_none_out_and_a_dead_one_goes() {
    let cluster = three_nodes().await;
    let mut services = Vec::new();
    let mut checks = Vec::new();
    for number in 0..12 {
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kind = tcp(service.local_addr().unwrap(), Ttl::seconds(1));
        checks.push(definition(&format!("c{number}"), kind));
        services.push(service);
    }
    let routes = [(); 3].map(|()| Arc::new(Route::default()));
    let contradictions = Arc::new(Contradictions::default());
    let mut probes = Vec::new();
    for (number, route) in routes.iter().enumerate() {
        let registry = cluster.registry(number);
        let prober = Arc::new(NetProber::new(route.clone(), Guard::new(None, [])));
        let peers = cluster.node(number).peer_probes();
        peers.answer(registry.clone(), prober.clone());
        let metrics = contradictions.clone();
        probes.push(Probes::start(registry, prober, Arc::new(peers), Arc::new(OsRng), metrics));
    }
    register_on(&cluster, checks).await;
    let critical = || {
        let state = cluster.state(0);
        let checks = state.health().checks().cloned();
        checks.filter(|check| check.status == Status::Critical).collect::<Vec<_>>()
    };
    until_true("all pass", PATIENCE, async || critical().is_empty()).await;

    let state = cluster.state(0);
    let blind = owner(&state, "c0");
    let share = (0..12).filter(|number| owner(&state, &format!("c{number}")) == blind);
    let runs = 3 * share.count();
    routes[blind].is_lost.store(true, Ordering::SeqCst);
    until_true("its probes fail", PATIENCE, async || {
        routes[blind].refused.load(Ordering::SeqCst) >= runs
            && contradictions.0.load(Ordering::SeqCst) >= runs
    })
    .await;
    let after = cluster.state(0);
    let from = Index(state.index().0 + 1);
    let (events, _) = after.changes().since(from, &[Topic::Checks], usize::MAX);
    for event in events {
        if let Change::Check(key, _, delta) = &event.change {
            let status = delta.after.as_ref().unwrap().status;
            assert_eq!(status, Status::Passing, "{key:?}");
        }
    }

    // One of its services stops. The server can notice that only with the help of another server.
    drop(services.remove(0));
    until_true("it is critical", PATIENCE, async || !critical().is_empty()).await;
    let critical = critical();
    assert_eq!(critical.len(), 1);
    assert_eq!(critical[0].definition.id.as_str(), "c0");
    let output = &critical[0].output;
    assert!(
        output.starts_with(&format!("Critical from n{blind} and from n"))
            && output.contains("host unreachable")
            && output.contains("refused"),
        "{output}"
    );
    drop(probes);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_without_a_host_is_probed_by_its_own_server_whoever_has_the_check() {
    let cluster = three_nodes().await;
    // With its address spelled as one number, n1 seems to have a machine of its own.
    let server = Member::clone(&member(&cluster, "n1"));
    let address: std::net::SocketAddrV4 = server.peer_address.parse().unwrap();
    let peer_address = format!("{}:{}", address.ip().to_bits(), address.port()).into();
    let moved = Command::MemberUp(Member { peer_address, ..server });
    cluster.registry(0).propose(&cx(), moved).await.unwrap().result.unwrap();
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!(":{}", service.local_addr().unwrap().port()).into();
    let pace = Pace { interval: Ttl::seconds(1), timeout: Ttl::seconds(5) };
    let kind = CheckKind::Tcp(TcpProbe { address, tls: false, pace });
    // It counts the connections of the other two servers.
    let of_others = Arc::new(Route { is_lost: true.into(), ..Route::default() });
    let mut probes = Vec::new();
    for (number, route) in [of_others.clone(), Arc::default(), of_others.clone()].into_iter().enumerate() {
        let (registry, peers) = (cluster.registry(number), cluster.node(number).peer_probes());
        let prober = Arc::new(NetProber::new(route, Guard::new(None, [])));
        peers.answer(registry.clone(), prober.clone());
        let metrics = Arc::new(Contradictions::default());
        probes.push(Probes::start(registry, prober, Arc::new(peers), Arc::new(OsRng), metrics));
    }
    let ids: Vec<_> = (0..12).map(|number| format!("c{number}")).collect();
    register_on(&cluster, ids.iter().map(|id| definition(id, kind.clone())).collect()).await;
    assert!((0..3).all(|number| ids.iter().any(|id| owner(&cluster.state(0), id) == number)));
    let passes = |id: &String| cluster.state(0).health().check(&key(id)).unwrap().status == Status::Passing;
    until_true("all pass", PATIENCE, async || ids.iter().all(passes)).await;
    drop(service);
    until_true("none passes", PATIENCE, async || !ids.iter().any(passes)).await;
    assert_eq!(of_others.refused.load(Ordering::SeqCst), 0);
    drop(probes);
    cluster.stop().await;
}

fn member(cluster: &Cluster, name: &str) -> Arc<Member> {
    let state = cluster.state(0);
    let found = state.members().find(|member| member.name == node(name)).cloned();
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_probes_for_another_only_what_its_own_state_says() {
    let cluster = three_nodes().await;
    let (asked, other) = (member(&cluster, "n1"), member(&cluster, "n2"));
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = service.local_addr().unwrap();
    let ttl = definition("ttl", CheckKind::Ttl(Ttl::seconds(60)));
    let checks = vec![definition("tcp", tcp(address, Ttl::seconds(5))), ttl];
    register_on(&cluster, checks).await;
    let state = cluster.state(0);
    let check = |id: &str| Check::clone(state.health().check(&key(id)).unwrap());
    let peers = cluster.node(0).peer_probes();
    let refusal = async |server: &Member, check: Check| peers.run(server, &check).await.unwrap_err();

    let starting = refusal(&asked, check("tcp")).await;
    assert!(starting.contains("still starting"), "{starting}");
    for (number, allow) in [(1, None), (2, Some(vec!["10.0.0.0/8".parse().unwrap()]))] {
        let prober = Arc::new(NetProber::new(Arc::new(OsNet), Guard::new(allow, [])));
        cluster.node(number).peer_probes().answer(cluster.registry(number), prober);
    }
    // The address in the caller's definition doesn't matter.
    let elsewhere = Check {
        definition: definition("tcp", tcp("127.0.0.1:1".parse().unwrap(), Ttl::seconds(5))),
        ..check("tcp")
    };
    let finding = peers.run(&asked, &elsewhere).await.unwrap();
    assert_eq!(
        (finding.status, &*finding.output),
        (Status::Passing, &*format!("TCP connect {address}: Success"))
    );

    let older = Check { definition_index: Index(1), ..check("tcp") };
    let unknown = Check { definition: definition("nothing", tcp(address, Ttl::seconds(5))), ..check("tcp") };
    for (server, check, reason) in [
        (&asked, older, "its definition is another one here"),
        (&asked, unknown, "no server probes this check"),
        (&asked, check("ttl"), "no server probes this check"),
        (&other, check("tcp"), "not in a network that --probe-allow names"),
    ] {
        let refused = refusal(server, check).await;
        assert!(refused.contains(reason), "{refused}");
    }

    // A release that doesn't have this call.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let old = Member {
        id: 99,
        peer_address: listener.local_addr().unwrap().to_string().into(),
        ..Member::clone(&asked)
    };
    let (_, service) = tonic_health::server::health_reporter();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming));
    let refused = refusal(&old, check("tcp")).await;
    assert!(refused.contains("not implemented"), "{refused}");
    cluster.stop().await;
}

/// Prober whose runs never end.
#[derive(Default)]
struct Hanging {
    running: Arc<AtomicUsize>,
}

/// A running probe, which is counted until it is dropped.
struct RunningProbe(Arc<AtomicUsize>);

impl Drop for RunningProbe {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Prober for Hanging {
    async fn run(&self, _: &CheckKind, _: &ProbeOptions) -> ProbeResult {
        self.running.fetch_add(1, Ordering::SeqCst);
        let _run = RunningProbe(self.running.clone());
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_runs_so_many_probes_for_others_and_none_for_who_has_gone() {
    let cluster = three_nodes().await;
    let asked = member(&cluster, "n1");
    let kind = tcp("127.0.0.1:1".parse().unwrap(), Ttl::seconds(60));
    register_on(&cluster, vec![definition("tcp", kind)]).await;
    let check = cluster.state(0).health().check(&key("tcp")).unwrap().clone();
    let prober = Arc::new(Hanging::default());
    cluster.node(1).peer_probes().answer(cluster.registry(1), prober.clone());
    let running = || prober.running.load(Ordering::SeqCst);
    let mut questions = JoinSet::new();
    for number in [0, 2] {
        for _ in 0..PROBE_QUESTIONS_MAX {
            let peers = cluster.node(number).peer_probes();
            let (asked, check) = (asked.clone(), check.clone());
            questions.spawn(async move { peers.run(&asked, &check).await });
        }
    }
    until_true("all run", PATIENCE, async || running() == PEER_PROBE_RUNS_MAX).await;
    let refused = cluster.node(0).peer_probes().run(&asked, &check).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("at most 1024 probes"), "{refused}");
    questions.shutdown().await;
    until_true("none runs", PATIENCE, async || running() == 0).await;
    cluster.stop().await;
}
