//! Registry in memory with checks, and probers with scripted results.

#![allow(dead_code, reason = "each test program uses some of it")]
#![allow(clippy::unwrap_used, unreachable_pub, reason = "a test that can't go on fails")]

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use spine_core::{
    Check, CheckDefinition, CheckId, CheckKey, CheckKind, Command, Dialect, ExistingChecks, Member,
    MemberReport, MemberStatus, NodeDefinition, NodeName, Pace, Register, Status, TcpProbe, Thresholds, Ttl,
};
use spine_registry::{Context, Registry, local::Local};
use spine_replica::{
    metrics_sink::Uncounted,
    probe::{ProbeOptions, ProbeResult, Prober, Probes, RemoteProber},
    world::rng::OsRng,
};

pub const PACE: Pace = Pace { interval: Ttl::seconds(10), timeout: Ttl::seconds(5) };

/// Prober with scripted results.
#[derive(Default)]
pub struct ScriptedProber {
    pub says: Mutex<BTreeMap<Arc<str>, (Status, String)>>,
    pub runs: Mutex<BTreeMap<Arc<str>, usize>>,
    /// Duration of a run.
    pub takes: Duration,
    pub running: AtomicUsize,
    pub running_most: AtomicUsize,
    /// True if each output differs from the one before.
    pub counting: bool,
    /// Share of the open files, if that is a limit.
    pub runs_max: Option<usize>,
}

impl ScriptedProber {
    pub fn say(&self, address: &str, status: Status, output: &str) {
        self.says.lock().insert(address.into(), (status, output.to_owned()));
    }

    pub fn runs_of(&self, address: &str) -> usize {
        self.runs.lock().get(address).copied().unwrap_or_default()
    }
}

#[async_trait]
impl Prober for ScriptedProber {
    fn runs_max(&self) -> usize {
        self.runs_max.unwrap_or(usize::MAX)
    }

    async fn run(&self, kind: &CheckKind, _: &ProbeOptions) -> ProbeResult {
        let CheckKind::Tcp(probe) = kind else { panic!("the tests register TCP checks") };
        let now = self.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.running_most.fetch_max(now, Ordering::SeqCst);
        tokio::time::sleep(self.takes).await;
        self.running.fetch_sub(1, Ordering::SeqCst);
        let run = {
            let mut runs = self.runs.lock();
            let run = runs.entry(probe.address.clone()).or_default();
            *run += 1;
            *run
        };
        let said = self.says.lock().get(&probe.address).cloned();
        let (status, output) = said.unwrap_or((Status::Passing, "scripted".to_owned()));
        let output = if self.counting { format!("{output} {run}") } else { output };
        ProbeResult { status, output: output.into(), denied: false }
    }
}

/// Other servers with scripted results. One without a result can't answer.
#[derive(Default)]
pub struct ScriptedServers {
    pub finds: Mutex<BTreeMap<String, Status>>,
    /// Servers that were asked, each with the check that it was asked about.
    pub asked: Mutex<Vec<(String, String)>>,
    /// Duration of a response.
    pub takes: Duration,
    pub asking: AtomicUsize,
    pub asking_most: AtomicUsize,
    /// True while their machines answer no connection.
    pub are_silent: AtomicBool,
}

impl ScriptedServers {
    pub fn find(&self, server: &str, status: Status) {
        self.finds.lock().insert(server.to_owned(), status);
    }

    /// Servers that were asked about a check since the last call.
    pub fn asked_about(&self, check: &str) -> Vec<String> {
        let mut asked = self.asked.lock();
        let about = asked.extract_if(.., |(_, about)| about == check);
        about.map(|(server, _)| server).collect()
    }
}

#[async_trait]
impl RemoteProber for ScriptedServers {
    async fn run(&self, server: &Member, check: &Check) -> Result<ProbeResult, String> {
        let now = self.asking.fetch_add(1, Ordering::SeqCst) + 1;
        self.asking_most.fetch_max(now, Ordering::SeqCst);
        tokio::time::sleep(self.takes).await;
        self.asking.fetch_sub(1, Ordering::SeqCst);
        let (server, check) = (server.name.to_string(), check.definition.id.to_string());
        let status = self.finds.lock().get(&server).copied();
        self.asked.lock().push((server.clone(), check));
        let status = status.ok_or("it runs 0.3.0")?;
        Ok(ProbeResult { status, output: format!("as {server} sees it").into(), denied: false })
    }

    async fn reaches_machine(&self, _: &Member) -> bool {
        !self.are_silent.load(Ordering::SeqCst) || std::future::pending().await
    }
}

pub fn node(name: &str) -> NodeName {
    NodeName::parse(name).unwrap()
}

pub fn key(id: &str) -> CheckKey {
    CheckKey { node: node("n1"), id: CheckId::parse(id).unwrap() }
}

pub async fn propose(local: &Local, command: Command) {
    let applied = local.propose(&Context::new(Dialect::Consul), command).await.unwrap();
    applied.result.unwrap();
}

pub async fn member_up(local: &Local, name: &str, id: u64) {
    member_at(local, name, id, "127.0.0.1").await;
}

pub async fn member_at(local: &Local, name: &str, id: u64, host: &str) {
    let member = Member {
        name: node(name),
        id,
        node_uuid: format!("00000000-0000-0000-0000-00000000000{id}").into(),
        host: host.into(),
        peer_address: format!("{host}:8300").into(),
        http_address: "".into(),
        grpc_address: "".into(),
        version: "0.1.0".into(),
        rules: 1,
    };
    propose(local, Command::MemberUp(member)).await;
}

pub async fn local() -> Arc<Local> {
    let local = Arc::new(Local::new(node("n1")));
    member_up(&local, "n1", 1).await;
    local
}

/// Registers checks on the node n1. The target of each has the name of the check.
pub async fn register(local: &Local, ids: impl IntoIterator<Item = String>, thresholds: Thresholds) {
    let probe = |id: &str| CheckKind::Tcp(TcpProbe { address: id.into(), tls: false, pace: PACE });
    register_as(local, ids, thresholds, probe).await;
}

/// Registers checks of the kind that `kind` returns for their ids.
pub async fn register_as(
    local: &Local,
    ids: impl IntoIterator<Item = String>,
    thresholds: Thresholds,
    kind: impl Fn(&str) -> CheckKind,
) {
    let ids: Vec<_> = ids.into_iter().collect();
    for some in ids.chunks(50) {
        let checks = some.iter().map(|id| CheckDefinition {
            id: CheckId::parse(id).unwrap(),
            name: id.as_str().into(),
            notes: "".into(),
            service: None,
            status: None,
            output: "".into(),
            kind: kind(id),
            deregister_after: None,
            thresholds,
        });
        let register = Register {
            node: node("n1"),
            node_update: Some(NodeDefinition { address: "127.0.0.1".into(), ..NodeDefinition::default() }),
            service: None,
            checks: checks.collect(),
            existing: ExistingChecks::Keep,
            heartbeat: None,
        };
        propose(local, Command::Register(Box::new(register))).await;
    }
}

pub fn check(local: &Local, id: &str) -> Arc<Check> {
    local.hub().newest().health().check(&key(id)).unwrap().clone()
}

/// Waits until `holds`. The clock is paused and advances only from timer to timer, so a day passes at once.
pub async fn wait(what: &str, holds: impl Fn() -> bool) {
    let day = tokio::time::Instant::now() + Duration::from_hours(24);
    while !holds() {
        assert!(tokio::time::Instant::now() < day, "{what}: not within a day");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs the checks of `n1`, while no other server can answer.
pub fn start(local: &Arc<Local>, prober: &Arc<ScriptedProber>) -> Probes {
    start_among(local, prober, &Arc::default())
}

/// The same, with these other servers.
pub fn start_among(
    local: &Arc<Local>,
    prober: &Arc<ScriptedProber>,
    others: &Arc<ScriptedServers>,
) -> Probes {
    Probes::start(local.clone(), prober.clone(), others.clone(), Arc::new(OsRng), Arc::new(Uncounted))
}

pub async fn lost(local: &Local, name: &str, id: u64, status: MemberStatus) {
    let name = node(name);
    propose(local, Command::MemberStatus(MemberReport { name, id, status })).await;
}
