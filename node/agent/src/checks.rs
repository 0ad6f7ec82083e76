//! Runs the checks of the host's services, and reports their changes to the servers.
//!
//! The servers keep the definitions. The agent learns them at its start and after each change, so it has no
//! state of its own.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use http::Method;
use serde_json::{Value, json};
use spine_consul::limits::WAIT_DEFAULT;
use spine_core::{Check, CheckId, Index};
use spine_replica::{
    probe::{AssignedCheck, OUTPUT_REPORT_INTERVAL, ProbeOptions, ProbeResult, Prober},
    world::rng::Rng,
};
use tokio::{
    sync::{Semaphore, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, sleep_until},
};

use super::{
    host::{AgentCall, AgentCalls, text},
    kept::index_of,
    servers::Answer,
};
use crate::limits::AGENT_PROBE_RUNS_MAX;

/// Pause before a call that no server answered is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a call that the cluster refused.
const REFUSED_DELAY: Duration = Duration::from_secs(10);

/// Checks that run on this host.
pub(super) struct HostChecks {
    pub(super) calls: Arc<AgentCalls>,
    pub(super) prober: Arc<dyn Prober>,
    pub(super) rng: Arc<dyn Rng>,
}

/// A check that runs in a task of its own.
struct RunningCheck {
    definition: Index,
    /// Newest row of the check. Its status may change without this agent.
    row: watch::Sender<Arc<Check>>,
    task: AbortHandle,
}

impl HostChecks {
    /// Follows the definitions and runs the checks, until it is dropped.
    pub(super) async fn run(self) {
        let mut tasks = JoinSet::new();
        let mut running = HashMap::new();
        let prober = Arc::new(LimitedProber::new(self.prober.clone()));
        let mut seen = 0;
        loop {
            while tasks.try_join_next().is_some() {}
            // The server adds up to a sixteenth to the time that it waits.
            let wait = if seen == 0 { Duration::ZERO } else { WAIT_DEFAULT * 17 / 16 };
            let path = format!("/v1/spine/host/checks?index={seen}&wait={}s", WAIT_DEFAULT.as_secs());
            let call = AgentCall { method: Method::GET, wait, ..AgentCall::put(&path, String::new()) };
            match self.calls.send(call).await {
                Ok(answer) if answer.status.is_success() => {
                    seen = index_of(&answer.headers).unwrap_or(0);
                    self.update(&mut tasks, &mut running, &prober, rows(&answer));
                }
                Ok(answer) if !answer.status.is_server_error() => {
                    tracing::warn!(reason = text(&answer), "can't read the checks of this host");
                    sleep(REFUSED_DELAY).await;
                }
                Ok(_) | Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    fn update(
        &self,
        tasks: &mut JoinSet<()>,
        running: &mut HashMap<CheckId, RunningCheck>,
        prober: &Arc<LimitedProber>,
        rows: Vec<Arc<Check>>,
    ) {
        let ids: HashSet<_> = rows.iter().map(|row| row.definition.id.clone()).collect();
        running.retain(|id, check| {
            let is_there = ids.contains(id);
            if !is_there {
                check.task.abort();
            }
            is_there
        });
        for row in rows {
            let id = row.definition.id.clone();
            let definition = row.definition_index;
            if let Some(check) = running.get(&id)
                && check.definition == definition
            {
                check.row.send_replace(row);
                continue;
            }
            let (sender, receiver) = watch::channel(row.clone());
            let run = CheckRun {
                calls: self.calls.clone(),
                prober: prober.clone(),
                rng: self.rng.clone(),
                row: receiver,
            };
            let task = tasks.spawn(run.repeat(row));
            let check = RunningCheck { definition, row: sender, task };
            if let Some(before) = running.insert(id, check) {
                before.task.abort();
            }
        }
    }
}

/// Decodes the rows of checks. A row from a newer release may have details that this one doesn't know.
fn rows(answer: &Answer) -> Vec<Arc<Check>> {
    let rows: Vec<Value> = serde_json::from_slice(&answer.body).unwrap_or_default();
    let decoded = rows.into_iter().filter_map(|row| match serde_json::from_value(row) {
        Ok(check) => Some(Arc::new(check)),
        Err(error) => {
            tracing::error!(%error, "a check doesn't run, because this agent is older than the servers; upgrade it");
            None
        }
    });
    decoded.collect()
}

/// Runs a limited number of probes at the same time. Further ones wait.
struct LimitedProber {
    prober: Arc<dyn Prober>,
    /// Permits for [`AGENT_PROBE_RUNS_MAX`] simultaneous runs.
    runs: Semaphore,
}

impl LimitedProber {
    fn new(prober: Arc<dyn Prober>) -> Self {
        let runs = Semaphore::new(AGENT_PROBE_RUNS_MAX);
        Self { prober, runs }
    }

    /// Runs a check once. Returns its result, and the time at which it began.
    async fn run(&self, check: &Check) -> (Instant, ProbeResult) {
        let _permit = self.runs.acquire().await;
        let began = Instant::now();
        let options = ProbeOptions::of(check);
        (began, self.prober.run(&check.definition.kind, &options).await)
    }
}

/// Repeated runs of one check.
struct CheckRun {
    calls: Arc<AgentCalls>,
    prober: Arc<LimitedProber>,
    rng: Arc<dyn Rng>,
    row: watch::Receiver<Arc<Check>>,
}

impl CheckRun {
    async fn repeat(mut self, row: Arc<Check>) {
        let now = Instant::now();
        // After a restart, not all changed outputs are reported at once.
        let output_at = now + self.random_part(OUTPUT_REPORT_INTERVAL);
        let mut check = AssignedCheck::new(&row, row.definition_index, 0, output_at);
        // Checks that were registered together don't run together.
        let mut next_run = now + self.random_part(check.interval());
        let mut next_report = None;
        loop {
            let next = next_report.map_or(next_run, |report: Instant| report.min(next_run));
            tokio::select! {
                changed = self.row.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    check.check = self.row.borrow_and_update().clone();
                    continue;
                }
                () = sleep_until(next) => {}
            }
            if Instant::now() >= next_run {
                next_run = self.run_once(&mut check).await;
            }
            next_report = self.report(&mut check).await;
        }
    }

    /// Runs the check. Returns the time of the next run.
    async fn run_once(&self, check: &mut AssignedCheck) -> Instant {
        let (began, finding) = self.prober.run(&check.check).await;
        let pause = check.settle(&finding);
        (began + pause).max(Instant::now())
    }

    /// Reports a change. Returns the time at which to try again, if no server has answered.
    async fn report(&self, check: &mut AssignedCheck) -> Option<Instant> {
        let finding = check.unreported(Instant::now())?.clone();
        let body = json!({
            "Check": check.check.definition.id.as_str(),
            "Since": check.check.definition_index.0,
            "Status": finding.status.as_str(),
            "Output": &*finding.output,
        });
        let call = AgentCall::put("/v1/spine/host/report", body.to_string());
        match self.calls.send(call).await {
            Ok(answer) if answer.status.is_success() => {
                check.output_at = Instant::now() + OUTPUT_REPORT_INTERVAL;
                // The new row arrives with the next change, but perhaps only after the next run.
                check.check = Arc::new(Check {
                    status: finding.status,
                    output: finding.output,
                    ..Check::clone(&check.check)
                });
                None
            }
            // The check has another definition now, or it is gone. The new rows will say so.
            Ok(answer) if !answer.status.is_server_error() => {
                tracing::debug!(reason = text(&answer), "the result of a check was refused");
                None
            }
            Ok(_) | Err(_) => Some(Instant::now() + RETRY_DELAY),
        }
    }

    /// Returns a random duration below `whole`.
    fn random_part(&self, whole: Duration) -> Duration {
        let millis = u64::try_from(whole.as_millis()).unwrap_or(u64::MAX).max(1);
        Duration::from_millis(self.rng.bits() % millis)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use futures::future::join_all;
    use spine_core::{CheckKind, Status};
    use tokio::task::yield_now;

    use super::*;
    use crate::limits::AGENT_PROBE_RUNS_MAX;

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

    fn answer(body: String) -> Answer {
        Answer { status: http::StatusCode::OK, headers: http::HeaderMap::new(), body: body.into() }
    }

    #[test]
    fn rows_with_unknown_details_are_left_out() {
        let newer = ROW.replace("OnHost", "OnMoon");
        let found = rows(&answer(format!("[{ROW}, {newer}]")));
        assert_eq!(found.len(), 1);
        let check = &found[0];
        assert!(
            check.details.on_host && check.definition_index == Index(7) && check.status == Status::Critical
        );
    }

    #[tokio::test]
    async fn a_bounded_number_of_probes_runs_at_once() {
        let counting = Arc::new(Counting::default());
        let prober = LimitedProber::new(counting.clone());
        let check = rows(&answer(format!("[{ROW}]"))).remove(0);
        join_all((0..2 * AGENT_PROBE_RUNS_MAX).map(|_| prober.run(&check))).await;
        assert_eq!(counting.most.load(Ordering::Relaxed), AGENT_PROBE_RUNS_MAX);
    }
}
