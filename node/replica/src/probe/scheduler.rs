//! Runs the checks that are assigned to this server, and reports their changes.
//!
//! A single task owns all state here. Another one [follows](follow) the changes of the catalog. Probes,
//! requests to other servers and reports run as separate tasks, at most [`PROBE_RUNS_MAX`],
//! [`PROBE_QUESTIONS_MAX`] and [`PROBE_REPORTS_MAX`] at once. Further ones wait. The metric
//! `spine_probe_delay_seconds` shows this delay for probes.
//!
//! ```text
//!  queue ──► run ──► handle_result ─────────────────────► record_result ──► report ──► handle_answer
//!    ▲                 └──► ask_others ──► handle_opinion ────┤
//!    └─────────────────────── next run ───────────────────────┘
//! ```

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use spine_core::{
    Applied, Assignment, Check, CheckKey, CheckUpdate, Command, Dialect, Index, Member, NodeName, Scope,
    State, Status, UpdateSource,
};
use spine_registry::{Context, Error, Registry};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    ProbeMetrics, ProbeResult, Prober, RemoteProber,
    assigned::{AssignedCheck, INTERVAL_MIN, NextStep},
    follow::{CatalogUpdate, follow},
    held, lapsed, machines,
    opinion::{self, Opinion},
    peers::runs_for_peers,
    queue::{DueAction, Queue, QueueEntry},
    run_check,
    site::ProbeSite,
};
use crate::{
    limits::{PROBE_QUESTIONS_MAX, PROBE_REPORTS_MAX, PROBE_RUNS_MAX},
    tasks::Task,
    world::rng::Rng,
};

/// Shortest interval between two reports of a check whose output changes, but not its status. Outputs often
/// contain times and counters, and each report is a log entry.
pub const OUTPUT_REPORT_INTERVAL: Duration = Duration::from_mins(3);
/// Time within which a check that another server ran before has its first run here, because the time of its
/// last run is unknown. All checks of a lost server arrive at once, so their first runs are spread over this
/// time.
const TAKEOVER_SPREAD: Duration = Duration::from_millis(500);
/// Shortest pause before a failed report is repeated. A random part of the same length is added.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Shortest interval between two log lines about contradictions by other servers. Each line gives their
/// number. A server that has lost its route to the services gets one for each of its runs.
const CONTRADICTION_LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Capacity of the channel from the task that watches the catalog to the scheduler, in updates.
const UPDATES_MAX: usize = 16;

/// Running probes of this server. They end when the registry's hub closes, or when this is dropped.
#[derive(Debug)]
pub struct Probes {
    _watcher: Task,
    _ports: [Task; 3],
    scheduler: Task,
}

impl Probes {
    /// Starts to run the checks that are assigned to this server, now and after each change of the catalog.
    /// `prober` runs them. If a run fails, `others` runs the check on another server.
    pub fn start(
        registry: Arc<dyn Registry>,
        prober: Arc<dyn Prober>,
        others: Arc<dyn RemoteProber>,
        rng: Arc<dyn Rng>,
        metrics: Arc<dyn ProbeMetrics>,
    ) -> Self {
        let (updates, from_watcher) = mpsc::channel(UPDATES_MAX);
        let scheduler = Scheduler {
            me: registry.status().name,
            registry: registry.clone(),
            runs_max: prober.runs_max().min(PROBE_RUNS_MAX),
            // The other servers probably have the same limit of open files. If all refuse, a failure counts unconfirmed.
            questions_max: runs_for_peers(&*prober).min(PROBE_QUESTIONS_MAX),
            prober: prober.clone(),
            others: others.clone(),
            rng,
            metrics,
            probes: BTreeMap::new(),
            queue: Queue::default(),
            last_generation: 0,
            tally: [0; 3],
            runs: JoinSet::new(),
            questions: JoinSet::new(),
            to_ask: VecDeque::new(),
            contradictions: Contradictions::default(),
            reports: JoinSet::new(),
            to_report: VecDeque::new(),
        };
        Self {
            _ports: [
                Task::spawn(held::run(registry.clone(), prober.clone())),
                Task::spawn(lapsed::run(registry.clone(), prober)),
                Task::spawn(machines::run(registry.clone(), others)),
            ],
            _watcher: Task::spawn(follow(registry, updates)),
            scheduler: Task::spawn(scheduler.run(from_watcher)),
        }
    }

    /// Waits until the probes have ended.
    pub async fn ended(mut self) {
        // An aborted task and one that panicked have ended as well.
        self.scheduler.finished().await;
    }
}

struct Scheduler {
    me: NodeName,
    registry: Arc<dyn Registry>,
    prober: Arc<dyn Prober>,
    runs_max: usize,
    questions_max: usize,
    others: Arc<dyn RemoteProber>,
    rng: Arc<dyn Rng>,
    metrics: Arc<dyn ProbeMetrics>,
    /// Checks that this server runs.
    probes: BTreeMap<CheckKey, AssignedCheck>,
    queue: Queue,
    last_generation: u64,
    /// Number of checks with each status.
    tally: [usize; 3],
    runs: JoinSet<FinishedRun>,
    questions: JoinSet<ReviewedRun>,
    /// Failed runs that wait until another server can be asked about them. The next run of a check follows
    /// after the response, so each check is in this queue at most once.
    to_ask: VecDeque<FinishedRun>,
    contradictions: Contradictions,
    reports: JoinSet<ReportAnswer>,
    /// Checks that wait until their report can be sent. Each is in this queue at most once.
    to_report: VecDeque<(CheckKey, u64)>,
}

/// A finished run of a check.
struct FinishedRun {
    check: CheckKey,
    generation: u64,
    began: Instant,
    delay: Duration,
    finding: ProbeResult,
    runner: Runner,
}

/// Origin of a run's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runner {
    /// This server, and the others reach the same target.
    AnyServer,
    /// A server on the only machine that reaches the target.
    OwnMachine,
    /// Nobody, because that machine has no server that answers.
    Nobody,
}

/// A failed run with another server's opinion. `None`: no other server could probe the target.
struct ReviewedRun {
    finished: FinishedRun,
    opinion: Option<Opinion>,
}

/// Number of contradictions by other servers since the last log line about them.
#[derive(Default)]
struct Contradictions {
    count: usize,
    logged_at: Option<Instant>,
}

/// Response to a report.
struct ReportAnswer {
    check: CheckKey,
    generation: u64,
    answer: Result<Applied, Error>,
}

impl Scheduler {
    async fn run(mut self, mut updates: mpsc::Receiver<CatalogUpdate>) {
        loop {
            self.start_due();
            let next = (self.runs.len() < self.runs_max).then(|| self.queue.next()).flatten();
            tokio::select! {
                biased;
                update = updates.recv() => match update {
                    Some(CatalogUpdate::Checks(checks)) => self.refresh(&checks),
                    Some(CatalogUpdate::Anything) => self.refresh_all(),
                    None => return,
                },
                Some(finished) = self.runs.join_next() => {
                    self.handle_result(finished.expect("a probe catches its panics"));
                }
                Some(reviewed) = self.questions.join_next() => {
                    self.handle_opinion(reviewed.expect("asking does not panic"));
                }
                Some(reported) = self.reports.join_next() => {
                    self.handle_answer(reported.expect("proposing does not panic"));
                }
                () = until(next) => {}
            }
        }
    }

    fn refresh(&mut self, checks: &BTreeSet<CheckKey>) {
        let state = self.registry.hub().newest();
        for key in checks {
            match state.health().check(key) {
                Some(check) => match self.assigned_since(&state, check) {
                    Some(since) => self.update_check(check, since),
                    None => self.drop_probe(key),
                },
                None => self.drop_probe(key),
            }
        }
        self.clean_queue();
    }

    fn refresh_all(&mut self) {
        let state = self.registry.hub().newest();
        let mine: Vec<_> = state
            .health()
            .checks()
            .filter_map(|check| Some((check.clone(), self.assigned_since(&state, check)?)))
            .collect();
        let keys: BTreeSet<_> = mine.iter().map(|(check, _)| check.key()).collect();
        let gone: Vec<_> = self.probes.keys().filter(|key| !keys.contains(*key)).cloned().collect();
        for key in &gone {
            self.drop_probe(key);
        }
        for (check, since) in &mine {
            self.update_check(check, *since);
        }
        self.clean_queue();
    }

    /// Index since which this server has to run the check. `None` if another server runs it.
    fn assigned_since(&self, state: &State, check: &Check) -> Option<Index> {
        let assignment = state.assignment(check)?;
        (assignment.member == self.me).then_some(assignment.since)
    }

    /// Adds a check, or updates its row. A changed definition starts a new generation, and so does a check
    /// that another server ran in the meantime. Results of the old generation are ignored then, and its queue
    /// entry is void.
    fn update_check(&mut self, check: &Arc<Check>, since: Index) {
        let key = check.key();
        if let Some(probe) = self.probes.get_mut(&key)
            && probe.since == since
        {
            let before = std::mem::replace(&mut probe.check, check.clone());
            self.update_tally(Some(before.status), Some(check.status));
            return;
        }
        self.last_generation += 1;
        let now = now();
        let taken_over = since > check.definition_index;
        // After a restart, not all changed outputs are reported at once.
        let output_at = now + self.random_part(OUTPUT_REPORT_INTERVAL);
        let probe = AssignedCheck::new(check, since, self.last_generation, output_at);
        // Checks that were registered together don't run together.
        let spread = if taken_over { TAKEOVER_SPREAD } else { probe.interval() };
        let first = now + self.random_part(spread);
        self.queue.push(QueueEntry {
            at: first,
            check: key.clone(),
            generation: self.last_generation,
            action: DueAction::Run,
        });
        let before = self.probes.insert(key, probe).map(|probe| probe.check.status);
        self.update_tally(before, Some(check.status));
    }

    fn drop_probe(&mut self, key: &CheckKey) {
        if let Some(probe) = self.probes.remove(key) {
            self.update_tally(Some(probe.check.status), None);
        }
    }

    /// Removes void entries if they are more than half of the queue. Otherwise they would stay until they are
    /// due, which may take days.
    fn clean_queue(&mut self) {
        if self.queue.len() > 2 * self.probes.len() + PROBE_RUNS_MAX {
            let probes = &self.probes;
            self.queue.retain(|entry| {
                probes.get(&entry.check).is_some_and(|probe| probe.generation == entry.generation)
            });
        }
    }

    fn start_due(&mut self) {
        let now = now();
        while self.runs.len() < self.runs_max
            && let Some(entry) = self.queue.pop(now)
        {
            let Some(probe) =
                self.probes.get(&entry.check).filter(|probe| probe.generation == entry.generation)
            else {
                continue;
            };
            match entry.action {
                DueAction::Run => {
                    let site = ProbeSite::of(&self.registry.hub().newest(), &probe.check, &self.me);
                    let (prober, others, check) =
                        (self.prober.clone(), self.others.clone(), probe.check.clone());
                    self.runs.spawn(async move {
                        let (finding, runner) = run(&*prober, &*others, &check, site).await;
                        let QueueEntry { at, check, generation, .. } = entry;
                        FinishedRun { check, generation, began: now, delay: now - at, finding, runner }
                    });
                }
                DueAction::Report => self.report(&entry.check),
            }
        }
    }

    /// Records a run's result, or asks another server about it first.
    fn handle_result(&mut self, finished: FinishedRun) {
        let state = self.registry.hub().newest();
        let Some(probe) =
            self.probes.get_mut(&finished.check).filter(|probe| probe.generation == finished.generation)
        else {
            return;
        };
        if probe.awaits_server(finished.runner != Runner::Nobody, finished.began) {
            return self.schedule_run(&finished, INTERVAL_MIN);
        }
        let status = finished.finding.status;
        let kind = probe.check.definition.kind.as_str();
        self.metrics.probe_run(kind, status, finished.delay);
        let has_others = finished.runner == Runner::AnyServer
            && opinion::other_live_servers(&state, &self.me).next().is_some();
        match probe.next_step(&finished.finding, has_others) {
            NextStep::Count => self.record_result(&finished),
            NextStep::Repeat => {
                let (_, pause) = probe.record(status);
                self.schedule_run(&finished, pause);
            }
            NextStep::Ask => {
                // A refusal is confirmed at once, and must not wait behind the questions that take a whole timeout.
                let refusals = self.to_ask.partition_point(|waiting| !waiting.finding.is_silent());
                let place = if finished.finding.is_silent() { self.to_ask.len() } else { refusals };
                self.to_ask.insert(place, finished);
                self.ask_others();
            }
        }
    }

    /// Asks other servers about failed runs, up to the limit of requests.
    fn ask_others(&mut self) {
        let state = self.registry.hub().newest();
        while self.questions.len() < self.questions_max
            && let Some(finished) = self.to_ask.pop_front()
        {
            if let Some(probe) =
                self.probes.get(&finished.check).filter(|probe| probe.generation == finished.generation)
            {
                let servers = opinion::ranked_servers(&state, &finished.check, &self.me);
                let (others, check) = (self.others.clone(), probe.check.clone());
                self.questions.spawn(async move {
                    ReviewedRun { finished, opinion: ask(&*others, &servers, &check).await }
                });
            }
        }
    }

    /// Combines a failed run with another server's opinion, and records the result.
    fn handle_opinion(&mut self, reviewed: ReviewedRun) {
        let ReviewedRun { mut finished, opinion } = reviewed;
        if let Some(opinion) = opinion {
            if opinion.finding.status != Status::Critical {
                self.metrics.probe_contradicted();
                self.contradictions.add(&finished.check, &opinion.server);
            }
            finished.finding = opinion::combined(&self.me, &finished.finding, &opinion);
        }
        self.record_result(&finished);
        self.ask_others();
    }

    /// Records a run's result, reports a change, and schedules the next run.
    fn record_result(&mut self, finished: &FinishedRun) {
        let Some(probe) =
            self.probes.get_mut(&finished.check).filter(|probe| probe.generation == finished.generation)
        else {
            return;
        };
        let pause = probe.settle(&finished.finding);
        self.schedule_run(finished, pause);
        self.report(&finished.check);
    }

    /// Schedules the next run of a check, `pause` after the start of the last one.
    fn schedule_run(&mut self, finished: &FinishedRun, pause: Duration) {
        self.queue.push(QueueEntry {
            at: (finished.began + pause).max(now()),
            check: finished.check.clone(),
            generation: finished.generation,
            action: DueAction::Run,
        });
    }

    /// Queues a report of a check, if there is a change and no report is queued or being sent.
    fn report(&mut self, key: &CheckKey) {
        let Some(probe) = self.probes.get_mut(key) else {
            return;
        };
        if probe.reporting || probe.unreported(now()).is_none() {
            return;
        }
        probe.reporting = true;
        self.to_report.push_back((key.clone(), probe.generation));
        self.send_reports();
    }

    fn send_reports(&mut self) {
        while self.reports.len() < PROBE_REPORTS_MAX
            && let Some((key, generation)) = self.to_report.pop_front()
        {
            let Some(probe) = self.probes.get_mut(&key).filter(|probe| probe.generation == generation) else {
                continue;
            };
            // The finding may have been reported in the meantime.
            let Some(finding) = probe.unreported(now()).cloned() else {
                probe.reporting = false;
                continue;
            };
            let update = CheckUpdate {
                node: key.node.clone(),
                check: key.id.clone(),
                status: finding.status,
                output: finding.output,
                source: UpdateSource::Probe(Assignment { member: self.me.clone(), since: probe.since }),
                scope: Scope::Node,
            };
            self.reports.spawn(propose(self.registry.clone(), key, generation, update));
        }
    }

    /// Handles the response to a report.
    fn handle_answer(&mut self, reported: ReportAnswer) {
        let ReportAnswer { check: key, generation, answer } = reported;
        if let Some(probe) = self.probes.get_mut(&key).filter(|probe| probe.generation == generation) {
            probe.reporting = false;
            match answer {
                Ok(Applied { result: Ok(_), .. }) => {
                    probe.output_at = now() + OUTPUT_REPORT_INTERVAL;
                    // The change is already applied on this server. The catalog's watcher will notice it too,
                    // but perhaps only after the next run.
                    self.refresh(&[key].into());
                }
                // The check has changed, or another server runs it now. The catalog's watcher will notice
                // that.
                Ok(Applied { result: Err(refusal), .. }) | Err(Error::Refused(refusal)) => {
                    tracing::debug!(node = %key.node, check = %key.id, %refusal, "a probe's report was rejected");
                    probe.latest = None;
                }
                Err(_) => {
                    let at = now() + REPORT_RETRY_DELAY + self.random_part(REPORT_RETRY_DELAY);
                    self.queue.push(QueueEntry { at, check: key, generation, action: DueAction::Report });
                }
            }
        }
        self.send_reports();
    }

    /// Returns a random duration below `whole`.
    fn random_part(&self, whole: Duration) -> Duration {
        let millis = u64::try_from(whole.as_millis()).unwrap_or(u64::MAX).max(1);
        Duration::from_millis(self.rng.bits() % millis)
    }

    fn update_tally(&mut self, before: Option<Status>, after: Option<Status>) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.tally[before as usize] -= 1;
            self.metrics.probes(before, self.tally[before as usize]);
        }
        if let Some(after) = after {
            self.tally[after as usize] += 1;
            self.metrics.probes(after, self.tally[after as usize]);
        }
    }
}

/// Runs a check once, on the machine that it needs.
async fn run(
    prober: &dyn Prober,
    others: &dyn RemoteProber,
    check: &Check,
    site: ProbeSite,
) -> (ProbeResult, Runner) {
    let runner = match site {
        ProbeSite::Anywhere => Runner::AnyServer,
        ProbeSite::Here => Runner::OwnMachine,
        ProbeSite::Elsewhere(servers) => {
            let Some(Opinion { finding, .. }) = ask(others, &servers, check).await else {
                let why = format!(
                    "only a server on the machine of {} reaches its loopback interface, and none runs the check",
                    check.node
                );
                return (ProbeResult::silent(why), Runner::Nobody);
            };
            return (finding, Runner::OwnMachine);
        }
    };
    // A panic caused by one target's response must not end all other probes.
    let finding = AssertUnwindSafe(run_check(prober, check)).catch_unwind().await;
    (finding.unwrap_or_else(|_| ProbeResult::critical("the probe panicked; see the server's log")), runner)
}

/// Asks one server after the other, until one of them can probe the target.
async fn ask(others: &dyn RemoteProber, servers: &[Arc<Member>], check: &Check) -> Option<Opinion> {
    for server in servers {
        match others.run(server, check).await {
            Ok(finding) => return Some(Opinion { server: server.name.clone(), finding }),
            Err(reason) => {
                tracing::debug!(
                    node = %check.node, check = %check.definition.id, server = %server.name, reason,
                    "a server can't probe the target of a check"
                );
            }
        }
    }
    None
}

impl Contradictions {
    fn add(&mut self, check: &CheckKey, server: &NodeName) {
        self.count += 1;
        let now = now();
        if self.logged_at.is_none_or(|at| now >= at + CONTRADICTION_LOG_INTERVAL) {
            tracing::warn!(
                probes = self.count, node = %check.node, check = %check.id, %server,
                "probes failed on this server but not on another one, so their checks don't become critical: check that \
                 this server can reach the services"
            );
            *self = Self { count: 0, logged_at: Some(now) };
        }
    }
}

async fn propose(
    registry: Arc<dyn Registry>,
    check: CheckKey,
    generation: u64,
    update: CheckUpdate,
) -> ReportAnswer {
    let cx = Context::new(Dialect::Probe);
    let answer = registry.propose(&cx, Command::CheckUpdate(update)).await;
    ReportAnswer { check, generation, answer }
}

async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Time of tokio's clock. It moves together with tokio's timers, also in a simulator.
fn now() -> Instant {
    Instant::now()
}
