//! Checker of the workload [`crate::holders`]: one holder at a time, and none demoted without need.
//!
//! [`measure`] turns the terms of a contest into figures. This file has the rules for them, and compares Spine
//! with its peers. A peer that breaks a rule fails nothing: its figures are the control.

mod measure;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use self::measure::{Measure, Observed};
use crate::holders::record::{Contest, HolderFault, Program, Target, TrialRecord, name};

/// Difference between two times, in seconds, that the pauses of holders and lookups may cause.
const RESOLUTION: f64 = 1.0;

/// Figures of all trials, and the broken rules.
#[derive(Clone, Debug, Default)]
pub struct HoldersReport {
    /// Value of each run, for each row and registry.
    figures: BTreeMap<Row, BTreeMap<Target, Vec<f64>>>,
    columns: BTreeMap<Target, Column>,
    /// Broken rules.
    pub violations: Vec<HolderViolation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    measure: Measure,
    fault: HolderFault,
    contest: Contest,
}

#[derive(Clone, Debug, Default)]
struct Column {
    versions: BTreeSet<String>,
    trials: usize,
}

/// Rule that Spine has broken.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HolderViolation {
    /// The registry.
    pub target: Target,
    /// Name of the rule.
    pub rule: &'static str,
    /// The trial or fault, the contest and the figures.
    pub detail: String,
}

impl HoldersReport {
    /// Measures and checks trials.
    pub fn of(records: &[TrialRecord]) -> Self {
        let mut report = Self::default();
        for record in records {
            report.add(record);
        }
        report.compare_with_peers();
        report.violations.sort();
        report
    }

    /// Returns whether there was a trial, and no rule is broken.
    pub fn is_ok(&self) -> bool {
        !self.figures.is_empty() && self.violations.is_empty()
    }

    fn add(&mut self, record: &TrialRecord) {
        let (trial, target) = (record.trial, record.trial.target);
        let column = self.columns.entry(target).or_default();
        column.versions.insert(record.version.clone());
        column.trials += 1;
        let mut blame = |rule, detail: String| {
            if !target.is_peer() {
                self.violations.push(HolderViolation { target, rule, detail: format!("{trial}: {detail}") });
            }
        };
        for incident in &record.incidents {
            blame("process failed", incident.clone());
        }
        for observations in &record.contests {
            let (observed, contest) = (Observed::new(record, observations), observations.contest);
            for (measure, value) in observed.figures() {
                let row = self.figures.entry(Row { measure, fault: trial.fault, contest }).or_default();
                row.entry(target).or_default().push(value);
            }
            // `consul lock` stops its command only when it hears of the loss, so it overlaps on Consul too.
            if contest.program != Program::ConsulLock
                && let Some(overlap) = observed.forbidden_overlap()
            {
                blame("two holders", format!("{contest}: for {overlap:.1?}"));
            }
            if let Some([earlier, later]) = observed.unordered_fences() {
                blame("fencing number doesn't rise", format!("{contest}: {later} after {earlier}"));
            }
            if observed.lacks_successor() {
                blame("no successor", contest.to_string());
            }
            if observed.lacks_holder_at_end() {
                blame("no holder at the end", contest.to_string());
            }
        }
    }

    fn compare_with_peers(&mut self) {
        for (row, cells) in &self.figures {
            let peer = row.contest.program.peer().and_then(|peer| cells.get(&peer));
            let Some((rule, limit)) = limit(*row, peer.map(|runs| Spread::of(runs))) else { continue };
            for (&target, runs) in cells.iter().filter(|(target, _)| !target.is_peer()) {
                let worst = Spread::of(runs).max;
                if worst > limit {
                    let (fault, contest) = (name(&row.fault), row.contest);
                    let detail = format!("{fault}: {contest}: {worst:.1}, the limit is {limit:.1}");
                    self.violations.push(HolderViolation { target, rule, detail });
                }
            }
        }
    }
}

/// Returns the rule for a row, and the greatest value that it allows, given the runs of the peer.
fn limit(row: Row, peer: Option<Spread>) -> Option<(&'static str, f64)> {
    let beyond_spread = peer.map(|peer| peer.max + (peer.max - peer.min) + RESOLUTION);
    let most_demotions = peer.map(|peer| peer.max);
    let is_consul_lock = row.contest.program == Program::ConsulLock;
    match row.measure {
        Measure::Overlap => Some(("longer overlap than the peer", beyond_spread?)),
        Measure::TwoInDns => Some(("two primaries in DNS", beyond_spread?)),
        Measure::NeedlessDemotions if is_consul_lock => Some(("needless demotion", most_demotions?)),
        Measure::NeedlessDemotions => Some(("needless demotion", most_demotions.unwrap_or(0.0))),
        // A later failover is safe, and follows from the TTLs.
        Measure::Takeover => None,
    }
}

/// Least and greatest value of several runs.
#[derive(Clone, Copy)]
struct Spread {
    min: f64,
    max: f64,
}

impl Spread {
    fn of(runs: &[f64]) -> Self {
        Self {
            min: runs.iter().copied().fold(f64::INFINITY, f64::min),
            max: runs.iter().copied().fold(0.0, f64::max),
        }
    }
}

/// Markdown: a table for each measure, without the rows that are zero in every run, and the violations.
impl fmt::Display for HoldersReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (target, Column { versions, trials }) in &self.columns {
            let versions: Vec<_> = versions.iter().map(String::as_str).collect();
            writeln!(f, "* {}: {}; trials: {trials}", name(target), versions.join(", "))?;
        }
        let targets: Vec<_> = self.columns.keys().map(name).collect();
        let mut table = None;
        for (row, cells) in
            self.figures.iter().filter(|(_, cells)| cells.values().flatten().any(|it| *it > 0.0))
        {
            if table.replace(row.measure) != Some(row.measure) {
                writeln!(f, "\n{}:\n\n| fault | program | {} |", row.measure, targets.join(" | "))?;
                writeln!(f, "|---|---|{}", "---|".repeat(targets.len()))?;
            }
            write!(f, "| `{}` | {} |", name(&row.fault), row.contest)?;
            for target in self.columns.keys() {
                write!(f, " {} |", cells.get(target).map_or_default(|runs| cell(row.measure, runs)))?;
            }
            writeln!(f)?;
        }
        writeln!(f, "\n{}", if self.is_ok() { "ok" } else { "FAIL" })?;
        self.violations
            .iter()
            .try_for_each(|one| writeln!(f, "* {}, {}: {}", name(&one.target), one.rule, one.detail))
    }
}

fn cell(measure: Measure, runs: &[f64]) -> String {
    let Spread { min, max } = Spread::of(runs);
    let shown = |value: f64| {
        let decimals = usize::from(measure != Measure::NeedlessDemotions && value > 0.0);
        format!("{value:.decimals$}")
    };
    if shown(min) == shown(max) { shown(max) } else { format!("{}–{}", shown(min), shown(max)) }
}
