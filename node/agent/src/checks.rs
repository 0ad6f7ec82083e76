//! Runs the checks of the host: those that it offers, and those that servers have added for it, such as the
//! checks of sidecars. They run with or without a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use spine_consul::offer::CheckOffer;
use spine_core::{Check, CheckDefinition, CheckId, CheckKind, Index, NodeName, Status, health::Counter};
use spine_replica::{
    probe::{ProbeResult, Prober, run_check},
    world::rng::Rng,
};
use spine_server::definitions::Script;
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, sleep_until},
};

use super::{
    host::Host,
    offers::{Origin, Row},
    reports::CheckResult,
    script,
};
use crate::limits::AGENT_PROBE_RUNS_MAX;

/// Longest time before the first run of a check. It bounds the time for which a service that returns to the
/// catalog is critical.
const FIRST_RUN_WITHIN: Duration = Duration::from_secs(5);

/// Checks that run on this host.
pub(super) struct HostChecks {
    pub(super) host: Arc<Host>,
    pub(super) prober: Arc<dyn Prober>,
    pub(super) rng: Arc<dyn Rng>,
}

/// Check that has to run.
#[derive(Clone)]
struct Job {
    row: Arc<Check>,
    script: Option<Script>,
}

/// Time of a check's first run.
#[derive(Clone, Copy)]
enum FirstRun {
    /// For the checks with which the agent starts. The catalog has their results from before its absence, and
    /// serves these again as soon as the lease is renewed: a demoted primary would be listed as the primary.
    AtOnce,
    /// After the delay that spreads the checks.
    Delayed,
}

impl HostChecks {
    /// Runs the checks, until it is dropped.
    pub(super) async fn run(self) {
        let host = &self.host;
        let mut store = host.store.subscribe();
        let mut catalog = host.catalog.subscribe();
        let mut definitions = host.definitions.subscribe();
        let runner = Arc::new(Runner::new(self.prober.clone()));
        let mut tasks = JoinSet::new();
        let mut running = BTreeMap::<CheckId, (Job, AbortHandle)>::new();
        let mut first_run = FirstRun::AtOnce;
        loop {
            while tasks.try_join_next().is_some() {}
            let jobs = jobs(host);
            let is_outdated =
                |id: &CheckId, (job, _): &mut (Job, _)| !jobs.get(id).is_some_and(|it| it.is(job));
            let mut ended = BTreeSet::new();
            for (id, (_, task)) in running.extract_if(.., is_outdated) {
                task.abort();
                ended.insert(id);
            }
            let (stored, known) = (host.store.get(), host.known_catalog());
            host.results.retain(|id| !ended.contains(id) && stored.offers.check(id, &known).is_some());
            for (id, job) in jobs {
                running.entry(id).or_insert_with(|| {
                    // Checks that were registered together don't run together.
                    let spread = u64::try_from(job.interval().min(FIRST_RUN_WITHIN).as_millis()).unwrap_or(0);
                    let delay = Duration::from_millis(self.rng.bits() % spread.max(1));
                    (job.clone(), tasks.spawn(job.repeat(host.clone(), runner.clone(), first_run, delay)))
                });
            }
            first_run = FirstRun::Delayed;
            tokio::select! {
                _ = store.changed() => {}
                _ = catalog.changed() => {}
                _ = definitions.changed() => {}
            }
        }
    }
}

fn jobs(host: &Host) -> BTreeMap<CheckId, Job> {
    let (stored, catalog) = (host.store.get(), host.known_catalog());
    let scripts = &host.definitions.borrow().clone().scripts;
    let listed = catalog.checks.values().filter(|row| row.details.on_host);
    let mut jobs: BTreeMap<_, _> =
        listed.map(|row| (row.definition.id.clone(), Job { row: row.clone(), script: None })).collect();
    let refused: BTreeSet<_> = host.pauses.lock().refusals().cloned().collect();
    for (id, offer) in &stored.offers.checks {
        // A client without the right to register a check must not make the agent run it.
        let service = offer.content.definition.service.clone().map(Row::Service);
        let is_refused =
            service.into_iter().chain([Row::Check(id.clone())]).any(|row| refused.contains(&row));
        if is_refused && !offer.source.is_authorized() {
            continue;
        }
        let script = scripts.get(id).filter(|_| offer.source.origin == Origin::File).cloned();
        jobs.remove(id);
        if offer.content.details.on_host || script.is_some() {
            jobs.insert(id.clone(), Job { row: row_of(&host.name, &offer.content).into(), script });
        }
    }
    jobs
}

/// Row that a server makes of a new check.
pub(super) fn row_of(node: &NodeName, offer: &CheckOffer) -> Check {
    Check {
        node: node.clone(),
        definition: CheckDefinition { status: None, ..offer.definition.clone() },
        details: offer.details.clone(),
        definition_index: Index(0),
        status: offer.definition.status.unwrap_or(Status::Critical),
        output: "".into(),
        critical_since: None,
        implicit: false,
        create_index: Index(0),
        modify_index: Index(0),
    }
}

impl Job {
    fn is(&self, other: &Self) -> bool {
        self.row.definition == other.row.definition
            && self.row.details == other.row.details
            && self.script == other.script
    }

    fn interval(&self) -> Duration {
        let of_probe = || self.row.definition.kind.interval().unwrap_or_default().duration();
        self.script.as_ref().map_or_else(of_probe, |script| script.interval).max(Duration::from_secs(1))
    }

    async fn repeat(self, host: Arc<Host>, runner: Arc<Runner>, first_run: FirstRun, delay: Duration) {
        let CheckDefinition { id, kind, thresholds, .. } = &self.row.definition;
        let mut counter = Counter::default();
        let mut last = None;
        let mut interval = self.interval();
        match first_run {
            // A shorter first interval spreads the later runs.
            FirstRun::AtOnce => interval = interval.saturating_sub(delay),
            FirstRun::Delayed => sleep(delay).await,
        }
        loop {
            let (began, run) = runner.run(&self).await;
            let (before, output) = last.unwrap_or_else(|| {
                let row = host.known_catalog().checks.get(id).unwrap_or(&self.row).clone();
                (row.status, row.output.clone())
            });
            let status = counter.record(thresholds, run.status, before);
            // A result below its threshold doesn't change the output.
            let output = if status == run.status || status != before { run.output } else { output };
            last = Some((status, output.clone()));
            if status != Status::Critical
                && self.row.definition.deregister_after.is_some()
                && !host.servers.may_have_leader()
            {
                host.store.change(|stored| stored.offers.mark_alive(id));
            }
            let result = CheckResult::new(status, output, Instant::now());
            match kind {
                // Each run of a script is a heartbeat.
                CheckKind::Ttl(_) => host.results.set(id.clone(), result, false),
                probe => host.results.set(id.clone(), result.of_probe(probe.clone()), true),
            }
            sleep_until(began + interval).await;
            interval = self.interval();
        }
    }
}

/// Open files of a script that runs: its output, the input of its guard, and a handle of both processes.
const FILES_OF_SCRIPT: u32 = 4;

/// Runs a limited number of checks at the same time. Further ones wait.
struct Runner {
    prober: Arc<dyn Prober>,
    /// Permits for the runs that the limit of open files allows, up to [`AGENT_PROBE_RUNS_MAX`].
    runs: Semaphore,
}

impl Runner {
    fn new(prober: Arc<dyn Prober>) -> Self {
        Self { runs: Semaphore::new(prober.runs_max().min(AGENT_PROBE_RUNS_MAX)), prober }
    }

    /// Runs a check once. Returns the time at which it began, and its result.
    async fn run(&self, Job { row, script }: &Job) -> (Instant, ProbeResult) {
        let _permits = self.runs.acquire_many(if script.is_some() { FILES_OF_SCRIPT } else { 1 }).await;
        let began = Instant::now();
        match script {
            Some(script) => (began, script::run(script).await),
            None => (began, run_check(&*self.prober, row).await),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        ops::Range,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use async_trait::async_trait;
    use clap::{Args, Command, FromArgMatches};
    use futures::future::join_all;
    use spine_consul::offer::HostWrite;
    use spine_replica::{World, probe::ProbeOptions};
    use tokio::task::yield_now;

    use super::*;
    use crate::{Options, limits::AGENT_PROBE_RUNS_MAX, offers::Source};

    /// Prober that remembers how many of its probes ran at the same time.
    #[derive(Default)]
    struct Counting {
        now: AtomicUsize,
        most: AtomicUsize,
    }

    #[async_trait]
    impl Prober for Counting {
        async fn run(&self, _: &CheckKind, _: &ProbeOptions) -> ProbeResult {
            let now = self.now.fetch_add(1, Ordering::Relaxed) + 1;
            self.most.fetch_max(now, Ordering::Relaxed);
            yield_now().await;
            self.now.fetch_sub(1, Ordering::Relaxed);
            ProbeResult { status: Status::Passing, output: "".into(), denied: false }
        }
    }

    /// Row of a check as a server sends it.
    const ROW: &str = r#"["", [{"OnHost": true}], "web7", [
        {"id": "c", "name": "c", "notes": "", "service": "web", "status": null, "output": "",
         "kind": {"Tcp": {"address": "localhost:80", "tls": false, "pace": {"interval": 1000, "timeout": 1000}}},
         "deregister_after": null,
         "thresholds": {"success_before_passing": 0, "failures_before_warning": 0, "failures_before_critical": 0}},
        7, "Critical", "", 5, false, 7, 9]]"#;

    fn rows(rows: &str) -> Vec<Arc<Check>> {
        crate::catalog::decoded(serde_json::from_str(rows).unwrap()).collect()
    }

    #[test]
    fn rows_with_unknown_details_are_left_out() {
        let newer = ROW.replace("OnHost", "OnMoon");
        let found = rows(&format!("[{ROW}, {newer}]"));
        assert_eq!(found.len(), 1);
        let check = &found[0];
        assert!(
            check.details.on_host && check.definition_index == Index(7) && check.status == Status::Critical
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_checks_of_a_starting_agent_run_at_once_and_later_ones_are_spread() {
        let (data, world) = (tempfile::tempdir().unwrap(), World::real());
        let arguments =
            ["agent", "--name=h", "--join=127.0.0.1:1", "--advertise-addr=10.0.0.7", "--data-dir"];
        let matches = Options::augment_args(Command::new("agent"))
            .get_matches_from(arguments.into_iter().chain(data.path().to_str()));
        let settings = Options::from_arg_matches(&matches).unwrap().resolve().unwrap();
        let host = Arc::new(crate::open_host(&settings, &world).await.unwrap());
        let offer = |numbers: Range<u8>| {
            for number in numbers {
                let check = format!(r#"{{"Name": "c{number}", "TCP": "localhost:80", "Interval": "1m"}}"#);
                let mut check = CheckOffer::decode(check.as_bytes()).unwrap();
                check.details.on_host = true;
                let source = Source::new(Origin::File, None, None);
                host.store.change(|stored| stored.offers.apply(&HostWrite::Check(check.into()), &source));
            }
        };
        let has_run =
            |number: u8| host.results.get(&CheckId::parse(&format!("c{number}")).unwrap()).is_some();

        offer(0..20);
        let checks = HostChecks { host: host.clone(), prober: Arc::new(Counting::default()), rng: world.rng };
        tokio::spawn(checks.run());
        sleep(Duration::from_millis(1)).await;
        assert!((0..20).all(has_run));
        offer(20..40);
        sleep(Duration::from_millis(1)).await;
        assert!(!(20..40).all(has_run));
        sleep(FIRST_RUN_WITHIN).await;
        assert!((20..40).all(has_run));
    }

    #[tokio::test]
    async fn a_bounded_number_of_probes_runs_at_once() {
        let counting = Arc::new(Counting::default());
        let prober = Runner::new(counting.clone());
        assert_eq!(prober.runs.available_permits(), AGENT_PROBE_RUNS_MAX);
        // As if all but 70 were hanging.
        prober.runs.forget_permits(AGENT_PROBE_RUNS_MAX - 70);
        let check = Job { row: rows(&format!("[{ROW}]")).remove(0), script: None };
        join_all((0..100).map(|_| prober.run(&check))).await;
        assert_eq!(counting.most.load(Ordering::Relaxed), 70);
    }
}
