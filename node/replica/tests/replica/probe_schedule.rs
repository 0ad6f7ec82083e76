//! Schedule of probes: the server that runs a check, the interval, and the results that are reported.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use spine_core::{
    Applied, Change, CheckId, CheckKind, CheckUpdate, Command, Index, MemberStatus, Renewal, Renewed, Scope,
    State, Status, Thresholds, Topic, UpdateSource,
};
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error, NodeStatus, Registry, access::AccessControl, hub::Hub,
    local::Local,
};
use spine_replica::{
    limits::{PROBE_REPORTS_MAX, PROBE_RUNS_MAX},
    metrics_sink::Uncounted,
    probe::{ProbeMetrics, Probes},
    world::rng::OsRng,
};
use tokio::sync::watch;

use crate::probe_support::{
    ScriptedProber, ScriptedServers, check, local, lost, member_up, node, propose, register, register_as,
    start, wait,
};

#[tokio::test(start_paused = true)]
async fn a_change_of_status_is_reported_and_a_repeated_result_is_not() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber::default());
    let _probes = start(&local, &prober);
    // The check is registered after the start of the probes, which follow the catalog.
    register(&local, ["a".to_owned()], Thresholds::default()).await;
    wait("it passes", || check(&local, "a").status == Status::Passing).await;
    assert_eq!(&*check(&local, "a").output, "scripted");
    let index = local.hub().newest().index();
    let runs = prober.runs_of("a");
    wait("it runs on", || prober.runs_of("a") >= runs + 5).await;
    assert_eq!(local.hub().newest().index(), index, "nothing was written");
    prober.say("a", Status::Critical, "down");
    wait("it is critical", || check(&local, "a").status == Status::Critical).await;
    assert_eq!(&*check(&local, "a").output, "down");
}

#[tokio::test(start_paused = true)]
async fn thresholds_count_results_in_a_row() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber::default());
    let thresholds =
        Thresholds { success_before_passing: 2, failures_before_warning: 2, failures_before_critical: 3 };
    register(&local, ["a".to_owned()], thresholds).await;
    let _probes = start(&local, &prober);
    let ran = async |times| wait("it runs", || prober.runs_of("a") == times).await;
    let settled = async |status| wait("it is reported", || check(&local, "a").status == status).await;
    ran(1).await;
    assert_eq!(check(&local, "a").status, Status::Critical, "one success is not enough");
    settled(Status::Passing).await;
    assert_eq!(prober.runs_of("a"), 2);
    prober.say("a", Status::Critical, "down");
    ran(3).await;
    assert_eq!((check(&local, "a").status, &*check(&local, "a").output), (Status::Passing, "scripted"));
    settled(Status::Warning).await;
    assert_eq!(prober.runs_of("a"), 4);
    settled(Status::Critical).await;
    assert_eq!(prober.runs_of("a"), 5);
}

#[tokio::test(start_paused = true)]
async fn an_output_alone_is_reported_every_few_minutes() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber { counting: true, ..ScriptedProber::default() });
    register(&local, ["a".to_owned()], Thresholds::default()).await;
    let _probes = start(&local, &prober);
    wait("it passes", || check(&local, "a").status == Status::Passing).await;
    let (index, runs) = (local.hub().newest().index(), prober.runs_of("a"));
    // Half an hour: a run every 10 s, a report every 3 minutes.
    wait("it runs for half an hour", || prober.runs_of("a") >= runs + 180).await;
    let reports = local.hub().newest().index().0 - index.0;
    assert!((9..=10).contains(&reports), "{reports} reports");
}

#[tokio::test(start_paused = true)]
async fn a_report_that_finds_no_leader_is_made_again() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber::default());
    register(&local, ["a".to_owned()], Thresholds::default()).await;
    local.set_leaderless(true);
    let _probes = start(&local, &prober);
    wait("it runs", || prober.runs_of("a") >= 1).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(check(&local, "a").status, Status::Critical);
    local.set_leaderless(false);
    let runs = prober.runs_of("a");
    wait("it is reported", || check(&local, "a").status == Status::Passing).await;
    assert!(prober.runs_of("a") <= runs + 1, "it does not wait for the next run");
}

#[tokio::test(start_paused = true)]
async fn a_check_that_is_gone_or_another_nodes_is_not_run() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber::default());
    let ids: Vec<_> = (0..100).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let _probes = start(&local, &prober);
    wait("all run", || ids.iter().all(|id| prober.runs_of(id) >= 1)).await;
    member_up(&local, "n2", 2).await;
    let state = local.hub().newest();
    let mine = |id: &String| state.assignment(&check(&local, id)).unwrap().member == node("n1");
    let (kept, given): (Vec<_>, Vec<_>) = ids.iter().partition(|id| mine(id));
    assert!((20..80).contains(&kept.len()), "{} of 100 stay", kept.len());
    // Runs that had already begun end.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before: Vec<_> = given.iter().map(|id| prober.runs_of(id)).collect();
    let runs = prober.runs_of(kept[0]);
    wait("its own run on", || prober.runs_of(kept[0]) >= runs + 5).await;
    assert_eq!(given.iter().map(|id| prober.runs_of(id)).collect::<Vec<_>>(), before);
}

#[tokio::test(start_paused = true)]
async fn a_check_that_becomes_a_ttl_check_is_not_run() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber::default());
    register(&local, ["a".to_owned(), "b".to_owned()], Thresholds::default()).await;
    let _probes = start(&local, &prober);
    let b_has_run = async |times| wait("b runs", || prober.runs_of("b") >= times).await;
    b_has_run(2).await;
    let ttl = |_: &str| CheckKind::Ttl(Duration::from_hours(1).into());
    register_as(&local, ["a".to_owned()], Thresholds::default(), ttl).await;
    b_has_run(3).await;
    let runs = prober.runs_of("a");
    b_has_run(8).await;
    assert_eq!(prober.runs_of("a"), runs);
}

#[tokio::test(start_paused = true)]
async fn a_lost_nodes_checks_run_here_at_once_and_keep_what_they_say() {
    let local = local().await;
    member_up(&local, "n2", 2).await;
    let prober = Arc::new(ScriptedProber::default());
    let ids: Vec<_> = (0..200).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let assigned = |id: &String| local.hub().newest().assignment(&check(&local, id)).unwrap();
    let theirs: Vec<_> = ids.iter().filter(|id| assigned(id).member == node("n2")).cloned().collect();
    // Results that n2 reported before it was lost.
    for id in &theirs {
        let found = CheckUpdate {
            node: node("n1"),
            check: CheckId::parse(id).unwrap(),
            status: Status::Passing,
            output: "as n2 found it".into(),
            source: UpdateSource::Probe(assigned(id)),
            scope: Scope::Node,
        };
        propose(&local, Command::CheckUpdate(found)).await;
    }
    // From now on, the first target can't be reached, and the second one can't be reached the first time.
    let (dead, shaky) = (&theirs[0], &theirs[1]);
    prober.say(dead, Status::Critical, "down");
    prober.say(shaky, Status::Critical, "down");
    let _probes = start(&local, &prober);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(theirs.iter().all(|id| prober.runs_of(id) == 0));

    lost(&local, "n2", 2, MemberStatus::Failed).await;
    let took_over = tokio::time::Instant::now();
    wait("all run here", || theirs.iter().all(|id| prober.runs_of(id) >= 1)).await;
    assert!(took_over.elapsed() < Duration::from_secs(1), "{:?}", took_over.elapsed());
    for id in &theirs {
        assert_eq!(check(&local, id).status, Status::Passing, "one failure settles nothing");
    }
    prober.say(shaky, Status::Passing, "up");
    wait("what is dead is critical", || check(&local, dead).status == Status::Critical).await;
    assert!(took_over.elapsed() < Duration::from_secs(3), "{:?}", took_over.elapsed());
    assert_eq!(prober.runs_of(dead), 2);
    assert_eq!(check(&local, shaky).status, Status::Passing);
    // After one confirmed result, it follows the same rules as any other check.
    let runs = prober.runs_of(shaky);
    prober.say(shaky, Status::Critical, "down");
    wait("it is critical", || check(&local, shaky).status == Status::Critical).await;
    assert_eq!(prober.runs_of(shaky), runs + 1);

    lost(&local, "n2", 2, MemberStatus::Alive).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let runs: Vec<_> = theirs.iter().map(|id| prober.runs_of(id)).collect();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(theirs.iter().map(|id| prober.runs_of(id)).collect::<Vec<_>>(), runs);
}

#[tokio::test(start_paused = true)]
async fn what_was_found_before_a_check_was_anothers_is_not_reported_after() {
    let local = local().await;
    member_up(&local, "n2", 2).await;
    let prober = Arc::new(ScriptedProber::default());
    let ids: Vec<_> = (0..20).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let _probes = start(&local, &prober);
    let assigned = |id: &&String| local.hub().newest().assignment(&check(&local, id)).unwrap();
    let mine = ids.iter().find(|id| assigned(id).member == node("n1")).unwrap();
    wait("it passes", || check(&local, mine).status == Status::Passing).await;
    // Without a leader, this server finds the target down and can't report it. Meanwhile the check is
    // assigned to another server, and then to this one again.
    local.set_leaderless(true);
    prober.say(mine, Status::Critical, "down");
    let runs = prober.runs_of(mine);
    wait("it runs", || prober.runs_of(mine) > runs).await;
    local.set_leaderless(false);
    let first = assigned(&mine);
    lost(&local, "n1", 1, MemberStatus::Failed).await;
    lost(&local, "n1", 1, MemberStatus::Alive).await;
    prober.say(mine, Status::Passing, "up");
    assert_ne!(assigned(&mine), first);
    tokio::time::sleep(Duration::from_mins(1)).await;
    let state = local.hub().newest();
    let (events, _) = state.changes().since(Index(1), &[Topic::Checks], usize::MAX);
    let said = events.iter().filter_map(|event| match &event.change {
        Change::Check(key, _, delta) if key.id.as_str() == mine => Some(delta.after.as_ref()?.status),
        _ => None,
    });
    assert_eq!(said.collect::<Vec<_>>().last(), Some(&Status::Passing));
    assert_eq!(check(&local, mine).status, Status::Passing);
}

#[derive(Default)]
struct Tally(Mutex<BTreeMap<Status, usize>>);

impl ProbeMetrics for Tally {
    fn probes(&self, status: Status, count: usize) {
        self.0.lock().insert(status, count);
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_checks_share_a_bounded_number_of_workers() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber { takes: Duration::from_millis(200), ..ScriptedProber::default() });
    let ids: Vec<_> = (0..10_000).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let tally = Arc::new(Tally::default());
    let began = tokio::time::Instant::now();
    let _probes = Probes::start(
        local.clone(),
        prober.clone(),
        Arc::new(ScriptedServers::default()),
        Arc::new(OsRng),
        tally.clone(),
    );
    let passing = || tally.0.lock().get(&Status::Passing).copied() == Some(10_000);
    wait("all pass", passing).await;
    // The checks are spread over the interval of 10 s. That makes 1,000 a second, of 200 ms each: about 200
    // at the same time, all on schedule.
    let took = began.elapsed();
    assert!(took < Duration::from_secs(11), "{took:?}");
    let most = prober.running_most.load(Ordering::SeqCst);
    assert!(most > 100 && most < 400 && most <= PROBE_RUNS_MAX, "{most} at once");
    assert!(ids.iter().all(|id| prober.runs_of(id) <= 2));
}

#[tokio::test(start_paused = true)]
async fn slow_targets_wait_for_a_worker() {
    let local = local().await;
    let prober = Arc::new(ScriptedProber { takes: Duration::from_secs(9), ..ScriptedProber::default() });
    let ids: Vec<_> = (0..PROBE_RUNS_MAX * 5 / 4).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let _probes = start(&local, &prober);
    wait("all run in the end", || ids.iter().all(|id| prober.runs_of(id) >= 1)).await;
    assert_eq!(prober.running_most.load(Ordering::SeqCst), PROBE_RUNS_MAX);
}

/// Registry that answers slowly, and counts the requests that wait.
struct SlowRegistry {
    local: Arc<Local>,
    proposing: AtomicUsize,
    proposing_most: AtomicUsize,
}

#[async_trait]
impl Registry for SlowRegistry {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        let now = self.proposing.fetch_add(1, Ordering::SeqCst) + 1;
        self.proposing_most.fetch_max(now, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(4)).await;
        self.proposing.fetch_sub(1, Ordering::SeqCst);
        self.local.propose(cx, command).await
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.local.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        self.local.view(cx).await
    }

    fn hub(&self) -> &Hub {
        self.local.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.local.access()
    }

    fn status(&self) -> NodeStatus {
        self.local.status()
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.local.ready()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.local.admin(cx, command).await
    }
}

#[tokio::test(start_paused = true)]
async fn reports_wait_while_the_registry_is_slow() {
    let local = local().await;
    let ids: Vec<_> = (0..3_000).map(|n| format!("c{n}")).collect();
    register(&local, ids.clone(), Thresholds::default()).await;
    let slow = Arc::new(SlowRegistry {
        local: local.clone(),
        proposing: AtomicUsize::new(0),
        proposing_most: AtomicUsize::new(0),
    });
    let prober = Arc::new(ScriptedProber::default());
    let _probes = Probes::start(
        slow.clone(),
        prober,
        Arc::new(ScriptedServers::default()),
        Arc::new(OsRng),
        Arc::new(Uncounted),
    );
    wait("all are reported in the end", || ids.iter().all(|id| check(&local, id).status == Status::Passing))
        .await;
    assert_eq!(slow.proposing_most.load(Ordering::SeqCst), PROBE_REPORTS_MAX);
}
