//! A check that this server runs, and the decisions about the results of its runs. Nothing here blocks.

use std::{sync::Arc, time::Duration};

use spine_core::{
    Check, Index, Status, Thresholds,
    health::{Counter, NO_RESPONSE},
    limits::SERVER_MACHINE_LOST_AFTER,
};
use tokio::time::Instant;

use super::{ProbeResult, opinion::is_opinion_due};

/// Shortest interval between two runs of a check.
pub(super) const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Consecutive failures, at the least, before a check that another server ran until now becomes critical. The
/// first run from here may fail for reasons of its own, and that must not remove a healthy service.
const TAKE_OVER_FAILURES: u32 = 2;

/// A check that this server or this host's agent runs.
pub struct AssignedCheck {
    /// Newest version of the check's row.
    pub check: Arc<Check>,
    /// Index since which this server runs the check with this definition.
    pub(super) since: Index,
    /// Number that distinguishes this assignment from earlier ones of the same check.
    pub(super) generation: u64,
    counter: Counter,
    /// True if another server ran the check before, and the runs from here haven't settled its status yet.
    unconfirmed: bool,
    /// Consecutive failed runs that left it critical or with a warning, and that no other server
    /// contradicted.
    failed_runs: u32,
    /// Start of the first of the consecutive runs for which the check's machine had no server.
    unserved_since: Option<Instant>,
    /// Status that the check should have after the last run, with that run's output.
    pub(super) latest: Option<ProbeResult>,
    /// True while a report is queued or being sent.
    pub(super) reporting: bool,
    /// Time from which a changed output alone is worth a report.
    pub output_at: Instant,
}

/// Next step after a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Record the result.
    Count,
    /// Ask another server first, and record the combined result. The failure would end the check's passing
    /// status, or keep it from passing again.
    Ask,
    /// Record the result, but keep the reported output. The result changes nothing, and another server was
    /// asked recently.
    Repeat,
}

impl AssignedCheck {
    /// Creates the assignment of a check that hasn't run here yet.
    pub fn new(check: &Arc<Check>, since: Index, generation: u64, output_at: Instant) -> Self {
        Self {
            check: check.clone(),
            since,
            generation,
            counter: Counter::default(),
            unconfirmed: since > check.definition_index,
            failed_runs: 0,
            unserved_since: None,
            latest: None,
            reporting: false,
            output_at,
        }
    }

    /// Time between two runs.
    pub fn interval(&self) -> Duration {
        let interval = self.check.definition.kind.interval().unwrap_or_default();
        interval.duration().max(INTERVAL_MIN)
    }

    fn thresholds(&self) -> Thresholds {
        let mut thresholds = self.check.definition.thresholds;
        if self.unconfirmed {
            let failures = &mut thresholds.failures_before_critical;
            *failures = TAKE_OVER_FAILURES.max(*failures);
        }
        thresholds
    }

    /// True if the stored failure is silence, which a hold may cover, and the target has now responded or refused.
    fn ends_silence(&self, finding: &ProbeResult) -> bool {
        self.check.output.starts_with(NO_RESPONSE) && !finding.is_silent()
    }

    /// Records whether any server could make the run that `began` then. Returns true while the check keeps its status
    /// without one, so that a restart of the only server on its machine takes nothing away.
    pub(super) fn awaits_server(&mut self, has_run: bool, began: Instant) -> bool {
        self.unserved_since = (!has_run).then(|| self.unserved_since.unwrap_or(began));
        self.unserved_since.is_some_and(|since| since.elapsed() < SERVER_MACHINE_LOST_AFTER.duration())
    }

    /// Decides the next step after a run. `has_others` is true if there are other live servers.
    pub(super) fn next_step(&mut self, finding: &ProbeResult, has_others: bool) -> NextStep {
        let result = finding.status;
        let mut counter = self.counter;
        let status = counter.record(&self.thresholds(), result, self.check.status);
        if result != Status::Critical || status == Status::Passing || !has_others {
            return NextStep::Count;
        }
        self.failed_runs = self.failed_runs.saturating_add(1);
        if status != self.check.status || self.ends_silence(finding) || is_opinion_due(self.failed_runs) {
            NextStep::Ask
        } else {
            NextStep::Repeat
        }
    }

    /// Records a run's result. Returns the status that the check should have, and the time from this run's
    /// start to the next one.
    pub(super) fn record(&mut self, result: Status) -> (Status, Duration) {
        if result != Status::Critical {
            self.failed_runs = 0;
        }
        let status = self.counter.record(&self.thresholds(), result, self.check.status);
        self.unconfirmed &= result == Status::Critical && status != Status::Critical;
        let again = self.unconfirmed && self.counter.failures() < TAKE_OVER_FAILURES;
        let pause = if again { INTERVAL_MIN } else { self.interval() };
        (status, pause)
    }

    /// Records a run, for the next report. Returns the time from this run's start to the next one.
    pub fn settle(&mut self, finding: &ProbeResult) -> Duration {
        let (status, pause) = self.record(finding.status);
        // A failure below the threshold doesn't change the reported output.
        let counts = status == finding.status || status != self.check.status;
        self.latest = counts.then(|| ProbeResult { status, ..finding.clone() });
        pause
    }

    /// Returns the finding that should be reported now, if there is one.
    pub(crate) fn unreported(&self, now: Instant) -> Option<&ProbeResult> {
        let latest = self.latest.as_ref()?;
        let changed = latest.status != self.check.status || self.ends_silence(latest);
        let output_changed = latest.output != self.check.output;
        let is_due = changed || (output_changed && (self.check.output.is_empty() || now >= self.output_at));
        is_due.then_some(latest)
    }
}
