//! Guarantees of a node's registry: renewals share entries, deadlines are kept, and outcomes are reported
//! truthfully.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    path::Path,
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use spine_core::{
    CheckDefinition, CheckId, CheckKind, CheckUpdate, Command, Dialect, ExistingChecks, GetKey, InstanceId,
    InstanceKey, LeaseGrant, LeaseId, NodeName, Outcome, Query, RULES_KNOWN, Register, Renewal, Renewed,
    Scope, Service, ServiceName, Status, Thresholds, Ttl, UpdateSource, WallTime, Weights,
};
use spine_fixtures::{
    node::{cx, put, read, settings, start, try_start, write},
    wait::until_true,
};
use spine_registry::{AdminCommand, Consistency, Context, Error, Registry};
use spine_replica::{
    Node, World, limits,
    metrics_sink::Uncounted,
    world::{RaftHome, clock::Clock},
};
use tokio::time::Instant;

use crate::flush_hook::before_each_flush;

async fn start_in(directory: &Path, world: World) -> Node {
    let node = Node::start(settings(directory), world, Arc::new(Uncounted)).await.unwrap();
    tokio::time::timeout(Duration::from_secs(10), node.ready()).await.expect("ready in time").unwrap();
    node
}

async fn propose(registry: &dyn Registry, command: Command) -> Outcome {
    registry.propose(&cx(), command).await.unwrap().result.unwrap()
}

fn registration(port: u16) -> Command {
    let service = Service {
        id: InstanceId::parse("photo-1").unwrap(),
        name: ServiceName::parse("photo").unwrap(),
        kind: "".into(),
        tags: Vec::new(),
        address: "".into(),
        tagged_addresses: std::collections::BTreeMap::new(),
        port,
        socket_path: "".into(),
        meta: std::collections::BTreeMap::new(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    let check = CheckDefinition {
        id: CheckId::parse("service:photo-1").unwrap(),
        name: "alive".into(),
        notes: "".into(),
        service: Some(service.id.clone()),
        status: None,
        output: "".into(),
        kind: CheckKind::Ttl(Ttl::seconds(30)),
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    Command::Register(Box::new(Register {
        node: NodeName::parse("n1").unwrap(),
        node_update: None,
        service: Some(service),
        checks: vec![check],
        existing: ExistingChecks::Keep,
        heartbeat: None,
    }))
}

fn report(status: Status) -> Command {
    Command::CheckUpdate(CheckUpdate {
        node: NodeName::parse("n1").unwrap(),
        check: CheckId::parse("service:photo-1").unwrap(),
        status,
        output: "".into(),
        source: UpdateSource::Service,
        scope: Scope::Node,
    })
}

/// Waits until the node has announced itself and writes no more entries of its own: its catalog node exists,
/// and the newest feature level is in force.
async fn announced(registry: &dyn Registry) {
    let until = Instant::now() + Duration::from_secs(10);
    loop {
        let state = registry.view(&cx()).await.unwrap();
        if state.members().next().is_some() && state.rules() == RULES_KNOWN {
            return;
        }
        assert!(Instant::now() < until, "the node announces itself");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_is_a_renewal_and_a_change_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    let registry = node.registry();
    announced(&*registry).await;
    assert_eq!(propose(&*registry, registration(80)).await, Outcome::Registered { changed: true });
    let instance = async || {
        let key =
            InstanceKey { node: NodeName::parse("n1").unwrap(), id: InstanceId::parse("photo-1").unwrap() };
        registry.view(&cx()).await.unwrap().catalog().instance(&key).unwrap().clone()
    };
    let before = instance().await;
    assert!(matches!(propose(&*registry, registration(80)).await, Outcome::Renewed(_)));
    assert_eq!(instance().await, before, "a repeat changes no row");
    assert_eq!(propose(&*registry, registration(81)).await, Outcome::Registered { changed: true });
    assert_eq!(instance().await.service.port, 81);

    assert!(matches!(propose(&*registry, report(Status::Passing)).await, Outcome::CheckUpdated { .. }));
    assert!(matches!(propose(&*registry, report(Status::Passing)).await, Outcome::Renewed(_)));
    assert!(matches!(propose(&*registry, report(Status::Critical)).await, Outcome::CheckUpdated { .. }));
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_that_is_overtaken_by_a_change_is_proposed_in_full() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    let registry = node.registry();
    announced(&*registry).await;
    propose(&*registry, registration(80)).await;
    // Both seem to repeat the present registration when they arrive. The second one must not be lost.
    for _ in 0..50 {
        let ports = [80, 81].map(|port| {
            let registry = registry.clone();
            tokio::spawn(async move { propose(&*registry, registration(port)).await })
        });
        let mut indexes = Vec::new();
        for port in ports {
            indexes.push(port.await.unwrap());
        }
        assert!(
            indexes.iter().all(|outcome| matches!(outcome, Outcome::Registered { .. } | Outcome::Renewed(_))),
            "{indexes:?}"
        );
    }
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_that_come_together_travel_together() {
    const LEASES: u128 = 1_000;
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    let registry = node.registry();
    for id in 0..LEASES {
        let grant = LeaseGrant { id: LeaseId(id), ttl: Ttl::seconds(60) };
        propose(&*registry, Command::LeaseGrant(grant)).await;
    }
    let before = registry.status();
    let renewals = (0..LEASES).map(|id| {
        let registry = registry.clone();
        tokio::spawn(async move { registry.renew(&cx(), Renewal::Lease(LeaseId(id))).await })
    });
    for renewal in renewals.collect::<Vec<_>>() {
        assert_eq!(renewal.await.unwrap(), Ok(Renewed::Until(Some(Ttl::seconds(60)))));
    }
    let entries = registry.status().applied - before.applied;
    assert!(entries <= 200, "{LEASES} renewals took {entries} entries");
    node.stop().await.unwrap();
}

/// Disk whose flushes wait while the gate is shut.
#[derive(Default)]
struct GatedDisk(Arc<(Mutex<bool>, Condvar)>);

impl GatedDisk {
    fn set_shut(&self, shut: bool) {
        *self.0.0.lock().unwrap() = shut;
        self.0.1.notify_all();
    }

    fn world(&self) -> World {
        let gate = self.0.clone();
        before_each_flush(move || drop(gate.1.wait_while(gate.0.lock().unwrap(), |shut| *shut).unwrap()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_not_durable_in_time_is_unknown_and_nothing_else_waits_for_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let gate = GatedDisk::default();
    let node = start_in(directory.path(), gate.world()).await;
    let registry = node.registry();
    announced(&*registry).await;
    write(&*registry, "a", "1").await;
    gate.set_shut(true);
    let soon = || Context { deadline: Instant::now() + Duration::from_millis(300), ..cx() };
    let unknown = registry.propose(&soon(), put("b", "2")).await;
    assert!(matches!(unknown, Err(Error::Unknown(_))), "{unknown:?}");
    // Reads still work, and don't show a write that isn't durable.
    assert_eq!(read(&*registry, "a").await.as_deref(), Some("1"));
    assert_eq!(read(&*registry, "b").await, None);
    gate.set_shut(false);
    let is_written = async || read(&*registry, "b").await.is_some();
    until_true("it was proposed, and takes effect", Duration::from_secs(10), is_written).await;
    node.stop().await.unwrap();
}

/// Each write is an entry of its own, because the next one is sent only when the response to it is overdue.
#[tokio::test(flavor = "multi_thread")]
async fn while_the_disk_stands_still_only_so_many_entries_are_proposed() {
    let directory = tempfile::tempdir().unwrap();
    let gate = GatedDisk::default();
    let world = gate.world();
    let node = start_in(directory.path(), world).await;
    let registry = node.registry();
    announced(&*registry).await;
    gate.set_shut(true);
    let mut proposed = 0;
    loop {
        let soon = Context { deadline: Instant::now() + Duration::from_millis(200), ..cx() };
        match registry.propose(&soon, put(&format!("k{proposed}"), "1")).await {
            Err(Error::Unknown(_)) if proposed < limits::ENTRIES_IN_FLIGHT_MAX => proposed += 1,
            refused => {
                assert_eq!(refused.unwrap_err(), Error::NoLeader, "it was not proposed");
                break;
            }
        }
    }
    assert_eq!(proposed, limits::ENTRIES_IN_FLIGHT_MAX);
    gate.set_shut(false);
    write(&*registry, "last", "1").await;
    assert_eq!(read(&*registry, "k0").await.as_deref(), Some("1"));
    node.stop().await.unwrap();
}

/// The clock is paused once the write is proposed. It advances to the deadline, because there is no earlier timer.
#[tokio::test]
async fn a_request_that_names_no_deadline_has_the_usual_one() {
    let directory = tempfile::tempdir().unwrap();
    let gate = GatedDisk::default();
    let world = gate.world();
    let node = start_in(directory.path(), world.on_callers_runtime()).await;
    let registry = node.registry();
    announced(&*registry).await;
    gate.set_shut(true);
    let (last_log, began) = (registry.status().last_log, Instant::now());
    let context = Context::new(Dialect::Consul);
    let (unknown, ()) = tokio::join!(registry.propose(&context, put("a", "1")), async {
        until_true("it is proposed", Duration::from_secs(4), async || registry.status().last_log > last_log)
            .await;
        tokio::time::pause();
    });
    assert!(matches!(unknown, Err(Error::Unknown(_))), "{unknown:?}");
    let (took, bound) = (began.elapsed(), spine_registry::limits::REQUEST_DEADLINE);
    assert!(took >= bound && took < bound + Duration::from_millis(10), "{took:?}");
    tokio::time::resume();
    gate.set_shut(false);
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_deadline_is_over_is_not_proposed() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    let registry = node.registry();
    let late = Context { deadline: Instant::now(), ..cx() };
    assert_eq!(registry.propose(&late, put("a", "1")).await.unwrap_err(), Error::NoLeader);
    assert_eq!(read(&*registry, "a").await, None);
    let refused = registry.propose(&cx(), put("", "1")).await;
    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
    node.stop().await.unwrap();
}

/// Monotonic clock that jumps ahead on demand.
#[derive(Debug, Default)]
struct JumpingClock {
    real: spine_replica::world::clock::OsClock,
    ahead: Mutex<Duration>,
}

impl Clock for JumpingClock {
    fn monotonic(&self) -> Duration {
        self.real.monotonic() + *self.ahead.lock().unwrap()
    }
    fn wall(&self) -> WallTime {
        self.real.wall()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_of_the_node_ends_no_lease() {
    let directory = tempfile::tempdir().unwrap();
    let clock = Arc::new(JumpingClock::default());
    let node = start_in(directory.path(), World { clock: clock.clone(), ..World::real() }).await;
    let registry = node.registry();
    let grant = LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(30) };
    propose(&*registry, Command::LeaseGrant(grant)).await;
    *clock.ahead.lock().unwrap() = Duration::from_hours(1);
    // The next turns of the node's loop see the jump, and would propose a pulse at once.
    let until = Instant::now() + Duration::from_millis(500);
    while Instant::now() < until {
        write(&*registry, "tick", format!("{:?}", Instant::now())).await;
    }
    assert!(matches!(registry.renew(&cx(), Renewal::Lease(LeaseId(1))).await, Ok(Renewed::Until(Some(_)))));
    node.stop().await.unwrap();
}

/// Monotonic clock that moves only on demand, once it was first moved.
#[derive(Debug, Default)]
struct SteppedClock {
    real: spine_replica::world::clock::OsClock,
    stopped_at: Mutex<Option<Duration>>,
}

impl SteppedClock {
    fn step(&self, ms: u64) {
        *self.stopped_at.lock().unwrap().get_or_insert(self.real.monotonic()) += Duration::from_millis(ms);
    }
}

impl Clock for SteppedClock {
    fn monotonic(&self) -> Duration {
        self.stopped_at.lock().unwrap().unwrap_or_else(|| self.real.monotonic())
    }
    fn wall(&self) -> WallTime {
        self.real.wall()
    }
}

/// The renewal comes after the deadline for which the leader has planned a pulse, and behind a batch in flight.
#[tokio::test]
async fn a_pulse_ends_no_lease_whose_renewal_waits_at_the_leader() {
    const PATIENCE: Duration = Duration::from_secs(30);
    let directory = tempfile::tempdir().unwrap();
    let (gate, clock) = (GatedDisk::default(), Arc::new(SteppedClock::default()));
    let world = World { clock: clock.clone(), ..gate.world() };
    let node = start_in(directory.path(), world).await;
    let registry = node.registry();
    announced(&*registry).await;
    clock.step(0);
    let [dead, living, busy] = [1, 2, 3].map(LeaseId);
    for (id, ttl) in [(dead, 2_000), (living, 2_500), (busy, 60_000)] {
        propose(&*registry, Command::LeaseGrant(LeaseGrant { id, ttl: Ttl(ttl) })).await;
    }
    for step in 0..4 {
        clock.step(450);
        write(&*registry, "tick", step.to_string()).await;
    }
    gate.set_shut(true);
    let patient = Context { deadline: Instant::now() + 4 * PATIENCE, ..cx() };
    let entries = registry.status().last_log;
    let proposed = |count| {
        until_true("it is proposed", PATIENCE, {
            let registry = registry.clone();
            async move || registry.status().last_log >= entries + count
        })
    };
    // After a batch of several renewals, the next one waits a moment for more.
    let mut batch = futures::future::join_all((0..8).map(|_| registry.renew(&patient, Renewal::Lease(busy))));
    assert!(futures::poll!(&mut batch).is_pending());
    proposed(1).await;
    let mut renewal = registry.renew(&patient, Renewal::Lease(living));
    let mut ticks = ["dead", "living"].map(|value| registry.propose(&patient, put("tick", value)));
    for (count, tick) in (2..).zip(&mut ticks) {
        clock.step(450);
        assert!(futures::poll!(tick).is_pending());
        proposed(count).await;
        assert!(futures::poll!(&mut renewal).is_pending());
    }
    gate.set_shut(false);
    assert_eq!(renewal.await, Ok(Renewed::Until(Some(Ttl(2_500)))));
    until_true("the other lease ends", PATIENCE, async || {
        registry.hub().newest().lease_deadline(dead).is_none()
    })
    .await;
    assert!(registry.hub().newest().lease_deadline(living).is_some());
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_ready_shows_no_stale_state() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path()).await;
    write(&*node.registry(), "a", "1").await;
    node.halt().await.unwrap();
    let node = try_start(directory.path()).await.unwrap();
    let registry = node.registry();
    let stale = Context { consistency: Consistency::Stale, ..cx() };
    loop {
        let ready = node.is_ready();
        match registry.view(&stale).await {
            Ok(state) => {
                assert_eq!(GetKey("a".into()).ask(&state).value.unwrap().value, "1");
                break;
            }
            Err(error) => assert!(!ready && error == Error::NoLeader, "{error}"),
        }
        tokio::task::yield_now().await;
    }
    node.stop().await.unwrap();
}

/// With one thread, all requests are queued before the first entry is made, so entries are as large as they
/// may be.
#[tokio::test]
async fn an_entry_holds_so_much_and_the_rest_comes_in_the_next() {
    use spine_core::limits::{ENTRY_BYTES_MAX, ENTRY_RENEWALS_MAX, ENTRY_REQUESTS_MAX};
    let directory = tempfile::tempdir().unwrap();
    let mut settings = settings(directory.path());
    // Enough for the largest entries.
    settings.log.segment_bytes = 32 << 20;
    let node = Node::start(settings, World::real(), Arc::new(Uncounted)).await.unwrap();
    node.ready().await.unwrap();
    let registry = node.registry();
    announced(&*registry).await;
    let context = cx();
    let entries = || registry.status().applied;

    let before = entries();
    let puts = (0..=2 * ENTRY_REQUESTS_MAX).map(|n| registry.propose(&context, put(&n.to_string(), "1")));
    let answers = futures::future::join_all(puts).await;
    assert!(answers.iter().all(Result::is_ok));
    assert!(entries() - before >= 3, "by their number");

    let before = entries();
    let value = vec![b'x'; ENTRY_BYTES_MAX / 8];
    let puts = (0..2 * 8).map(|n| registry.propose(&context, put(&n.to_string(), value.clone())));
    let answers = futures::future::join_all(puts).await;
    assert!(answers.iter().all(Result::is_ok));
    // Eight of them are slightly more than one entry may hold.
    assert!(entries() - before >= 3, "by their bytes");

    let grant = LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(60) };
    propose(&*registry, Command::LeaseGrant(grant)).await;
    let before = entries();
    let renewals = (0..=ENTRY_RENEWALS_MAX).map(|_| registry.renew(&context, Renewal::Lease(LeaseId(1))));
    let answers = futures::future::join_all(renewals).await;
    let renewed = Ok(Renewed::Until(Some(Ttl::seconds(60))));
    assert!(answers.iter().all(|answer| *answer == renewed));
    assert!(entries() - before >= 2, "of renewals");
    node.stop().await.unwrap();
}

/// With one thread, nothing is taken from a queue until all requests are in it, so its limit is reached
/// exactly.
#[tokio::test]
async fn what_is_too_much_at_once_is_refused_and_the_rest_is_done() {
    let directory = tempfile::tempdir().unwrap();
    let node = start_in(directory.path(), World { raft_home: RaftHome::Here, ..World::real() }).await;
    let registry = node.registry();
    let context = cx();

    let asks =
        (0..limits::CHECKPOINT_ASKS_MAX + 8).map(|_| registry.admin(&context, AdminCommand::Checkpoint));
    let answers = futures::future::join_all(asks).await;
    let refused = |answer: &&Result<_, _>| matches!(answer, Err(Error::Overloaded { .. }));
    assert_eq!(answers.iter().filter(refused).count(), 8, "{answers:?}");

    let bytes = 256 << 10;
    let fitting = limits::SUBMIT_SHARES as u64 * limits::SUBMIT_SHARE_BYTES / bytes;
    let puts = (0..fitting + 8).map(|n| {
        let command = put(&format!("large/{n}"), vec![b'x'; usize::try_from(bytes).unwrap()]);
        registry.propose(&context, command)
    });
    let answers = futures::future::join_all(puts).await;
    let refused = answers.iter().filter(|answer| matches!(answer, Err(Error::Overloaded { .. })));
    let (refused, done) = (refused.count(), answers.iter().filter(|answer| answer.is_ok()).count());
    assert!(refused >= 8 && done > 0, "{refused} refused, {done} done");
    assert!(
        answers
            .iter()
            .all(|answer| matches!(answer, Ok(_) | Err(Error::Overloaded { .. } | Error::Unknown(_)))),
        "{answers:?}"
    );

    let reads = (0..limits::READERS_WAITING_MAX + 8).map(|_| registry.view(&context));
    let answers = futures::future::join_all(reads).await;
    let refused = answers.iter().filter(|answer| matches!(answer, Err(Error::Overloaded { .. })));
    assert_eq!(refused.count(), 8);
    node.stop().await.unwrap();
}
