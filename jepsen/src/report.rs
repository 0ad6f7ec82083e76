//! Report of a run: a row for each workload, and the violations.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    checker::{Findings, Violation},
    clock::Micros,
    fault::Fault,
    history::{Call, History, Operation, Workload},
    schedule::{Action, FaultKind},
};

/// Verdict of a run about one workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All promises were kept.
    Ok,
    /// A promise was broken.
    Fail,
    /// The checkers could not decide.
    Undecided,
    /// Nothing was broken, but a fault had no effect, or too little happened. The run proves nothing.
    Void,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Fail => "FAIL",
            Self::Undecided => "undecided",
            Self::Void => "void",
        })
    }
}

/// Fault kinds, seed and machine load of a run. Each row starts with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunConditions {
    /// The kinds of faults.
    pub faults: Vec<String>,
    /// The seed.
    pub seed: u64,
    /// Description of the machine's load, if it was too high.
    #[serde(default)]
    pub noise: Option<String>,
}

/// Row of the report's table: the results of one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReportRow {
    /// The workload.
    pub workload: Workload,
    /// Kinds of the faults, as `kill+pause`; `none` if there were none.
    pub fault: String,
    /// The seed.
    pub seed: u64,
    /// Number of operations.
    pub operations: usize,
    /// Operations with a response.
    pub ok: usize,
    /// Operations that certainly failed.
    pub failed: usize,
    /// Operations of unknown outcome.
    pub unknown: usize,
    /// Injected faults.
    pub faults: usize,
    /// Injected faults with evidence that they took effect.
    pub bitten: usize,
    /// 99th percentile of the response times, in milliseconds. Operations that wait are left out: blocking
    /// queries and acquisitions of locks.
    pub p99_ms: f64,
    /// Longest time without an acknowledged change, in seconds; `None` for workloads that don't change data
    /// all the time.
    pub gap_s: Option<f64>,
    /// Longest time from the end of a fault to the next acknowledged change, in seconds; `None` as above.
    pub recover_s: Option<f64>,
    /// The verdict.
    pub verdict: Verdict,
    /// True if the machine was overloaded. The times then say little.
    #[serde(default)]
    pub noisy: bool,
    /// Short reason for the verdict; empty if all promises were kept.
    pub why: String,
}

/// Returns the rows for all workloads of a run.
pub fn rows(
    conditions: &RunConditions,
    histories: &BTreeMap<Workload, History>,
    faults: &[Fault],
    findings: &BTreeMap<Workload, Findings>,
) -> Vec<ReportRow> {
    let empty = (History::default(), Findings::default());
    findings
        .iter()
        .map(|(workload, findings)| {
            let history = histories.get(workload).unwrap_or(&empty.0);
            row(conditions, *workload, history, faults, findings)
        })
        .collect()
}

fn row(
    conditions: &RunConditions,
    workload: Workload,
    history: &History,
    faults: &[Fault],
    findings: &Findings,
) -> ReportRow {
    let operations = &history.operations;
    let count = |holds: fn(&Operation) -> bool| operations.iter().filter(|one| holds(one)).count();
    let ok = count(|one| one.response().is_some());
    let proves = ok > 0 || workload == Workload::Cluster;
    let (verdict, why) = verdict(conditions, proves, faults, findings);
    let changes = changes(operations);
    let requested = || faults.iter().filter(|fault| fault.is_requested());
    let is_busy = match workload {
        Workload::Register
        | Workload::Set
        | Workload::Watch
        | Workload::Append
        | Workload::Backup
        | Workload::Secrets
        | Workload::Tenants
        | Workload::Revocation => true,
        Workload::Catalog
        | Workload::Outage
        | Workload::Cluster
        | Workload::Lock
        | Workload::Lease
        | Workload::Mirror
        | Workload::Mesh
        | Workload::Hosts => false,
    };
    ReportRow {
        workload,
        fault: if conditions.faults.is_empty() { "none".to_owned() } else { conditions.faults.join("+") },
        seed: conditions.seed,
        operations: operations.len(),
        ok,
        failed: count(Operation::failed),
        unknown: count(Operation::is_unknown),
        faults: requested().count(),
        bitten: requested().filter(|fault| fault.evidence.is_some()).count(),
        p99_ms: p99(operations).as_secs_f64() * 1_000.0,
        gap_s: is_busy.then(|| gap(&changes).as_secs_f64()),
        recover_s: is_busy.then(|| recovery(&changes, faults).as_secs_f64()),
        verdict,
        noisy: conditions.noise.is_some(),
        why,
    }
}

/// Decides the verdict. Violations come first, then undecided questions, then faults without effect and a
/// lack of responses.
fn verdict(
    conditions: &RunConditions,
    proves: bool,
    faults: &[Fault],
    findings: &Findings,
) -> (Verdict, String) {
    if let Some(first) = findings.violations.first() {
        let rules: BTreeSet<_> = findings.violations.iter().map(|one| one.rule).collect();
        let rules: Vec<_> = rules.into_iter().collect();
        let first: String = first.to_string().chars().take(160).collect();
        return (Verdict::Fail, format!("{} ({}): {first}", rules.join(", "), findings.count));
    }
    if let Some(first) = findings.undecided.first() {
        return (Verdict::Undecided, first.clone());
    }
    let ineffective = conditions.faults.iter().find(|kind| !took_effect(kind, faults));
    match ineffective {
        Some(kind) if kind == UPGRADE => {
            (Verdict::Void, "the upgrade didn't go up, back, and up for good".to_owned())
        }
        Some(kind) => (Verdict::Void, format!("no {kind} fault took effect")),
        None if !proves => (Verdict::Void, "no operation had a response".to_owned()),
        None if !findings.void.is_empty() => (Verdict::Void, findings.void.join("; ")),
        None => (Verdict::Ok, String::new()),
    }
}

const UPGRADE: &str = FaultKind::Upgrade.name();

/// Returns whether a fault of this kind took effect. Of an upgrade each step must, up to the last.
fn took_effect(kind: &str, faults: &[Fault]) -> bool {
    let mut faults = faults.iter().filter(|fault| fault.fault == kind);
    if kind != UPGRADE {
        return faults.any(|fault| fault.evidence.is_some());
    }
    let last = Action::Finalize.to_string();
    faults.take_while(|fault| fault.evidence.is_some()).any(|fault| fault.detail == last)
}

/// Returns the times at which changes were acknowledged, in order.
fn changes(operations: &[Operation]) -> Vec<Micros> {
    let changes = operations.iter().filter(|one| !one.call.is_read());
    let acknowledged = changes.filter(|one| one.response().is_some());
    let mut ends: Vec<_> = acknowledged.map(|one| one.end).collect();
    ends.sort_unstable();
    ends
}

fn p99(operations: &[Operation]) -> Duration {
    let answered = operations.iter().filter(|one| {
        one.response().is_some() && !matches!(one.call, Call::Block { .. } | Call::Acquire { .. })
    });
    let mut took: Vec<_> = answered.map(|one| one.end.since(one.start)).collect();
    took.sort_unstable();
    took.get(took.len().saturating_sub(1) * 99 / 100).copied().unwrap_or_default()
}

fn gap(changes: &[Micros]) -> Duration {
    let gaps = changes.windows(2).map(|pair| pair[1].since(pair[0]));
    gaps.max().unwrap_or_default()
}

fn recovery(changes: &[Micros], faults: &[Fault]) -> Duration {
    let recoveries = faults.iter().filter_map(|fault| {
        let next = changes.partition_point(|change| *change < fault.until);
        Some(changes.get(next)?.since(fault.until))
    });
    recoveries.max().unwrap_or_default()
}

/// Formats the rows as a table.
pub fn table(rows: &[ReportRow]) -> String {
    let width = |name: &str, of: fn(&ReportRow) -> &str| {
        let widths = rows.iter().map(|row| of(row).len());
        widths.chain([name.len()]).max().unwrap_or_default()
    };
    let fault = width("fault", |row| &row.fault);
    let mut table = format!(
        "{:<9} {:<fault$} {:>6} {:>7} {:>7} {:>6} {:>6} {:>7} {:>8} {:>9} {:>9}  verdict\n",
        "workload",
        "fault",
        "seed",
        "ops",
        "ok",
        "fail",
        "unkn",
        "faults",
        "p99 ms",
        "max gap s",
        "recover s"
    );
    for row in rows {
        let bitten = format!("{}/{}", row.bitten, row.faults);
        let noisy = if row.noisy { " (noisy)" } else { "" };
        let seconds = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |time| format!("{time:.2}"));
        let _ = writeln!(
            table,
            "{:<9} {:<fault$} {:>6} {:>7} {:>7} {:>6} {:>6} {bitten:>7} {:>8.1} {:>9} {:>9}  {}{noisy} {}",
            row.workload,
            row.fault,
            row.seed,
            row.operations,
            row.ok,
            row.failed,
            row.unknown,
            row.p99_ms,
            seconds(row.gap_s),
            seconds(row.recover_s),
            row.verdict,
            row.why,
        );
    }
    table
}

/// Formats `report.md`: the table, the faults and the violations.
pub fn page(
    rows: &[ReportRow],
    faults: &[Fault],
    findings: &BTreeMap<Workload, Findings>,
    notes: &[String],
) -> String {
    let mut page = format!("# Run\n\n```\n{}```\n", table(rows));
    for note in notes {
        let _ = writeln!(page, "\n{note}");
    }
    if !faults.is_empty() {
        page.push_str(
            "\n## Faults\n\n| from s | to s | fault | description | evidence |\n|---|---|---|---|---|\n",
        );
        for fault in faults {
            let seconds = |at: Micros| at.since(Micros(0)).as_secs_f64();
            let _ = writeln!(
                page,
                "| {:.1} | {:.1} | {} | {} | {} |",
                seconds(fault.from),
                seconds(fault.until),
                fault.fault,
                fault.detail,
                fault.evidence.as_deref().unwrap_or("**none: no effect was seen**")
            );
        }
    }
    for (workload, findings) in findings {
        if findings.is_clean() {
            continue;
        }
        let _ = writeln!(page, "\n## {workload}: {} violations, the first of each rule\n", findings.count);
        for Violation { rule, detail } in &findings.violations {
            let _ = writeln!(page, "- **{rule}**: {detail}");
        }
        for undecided in &findings.undecided {
            let _ = writeln!(page, "- undecided: {undecided}");
        }
    }
    page
}

/// Returns whether there are rows, and all their verdicts are ok.
pub fn all_ok(rows: &[ReportRow]) -> bool {
    !rows.is_empty() && rows.iter().all(|row| row.verdict == Verdict::Ok)
}

#[cfg(test)]
mod tests {
    use super::{Action, Fault, Findings, Micros, RunConditions, Verdict, recovery, took_effect, verdict};

    fn fault(kind: &str, evidence: Option<&str>) -> Fault {
        Fault {
            fault: kind.to_owned(),
            detail: String::new(),
            from: Micros(10),
            until: Micros(20),
            nodes: Vec::new(),
            cut_off: Vec::new(),
            replaced: Vec::new(),
            compactions: Vec::new(),
            no_quorum: None,
            evidence: evidence.map(str::to_owned),
        }
    }

    #[test]
    fn an_upgrade_counts_only_as_a_whole() {
        let (rolled, missed) = (fault("upgrade", Some("0.5.0")), fault("upgrade", None));
        let last = Fault { detail: Action::Finalize.to_string(), ..rolled.clone() };
        assert!(took_effect("upgrade", &[rolled.clone(), last.clone()]));
        assert!(!took_effect("upgrade", &[rolled.clone(), rolled]));
        assert!(!took_effect("upgrade", &[missed, last]));
    }

    #[test]
    fn only_what_proves_something_is_ok() {
        let conditions = RunConditions { faults: vec!["kill".to_owned()], seed: 1, noise: None };
        let judge =
            |proves, faults: &[Fault], findings: &Findings| verdict(&conditions, proves, faults, findings).0;
        let (bit, missed) = (fault("kill", Some("signal 9")), fault("kill", None));
        let clean = Findings::default();
        assert_eq!(judge(true, &[bit.clone(), missed.clone()], &clean), Verdict::Ok);
        assert_eq!(judge(true, &[missed], &clean), Verdict::Void);
        assert_eq!(judge(true, &[fault("pause", Some("T"))], &clean), Verdict::Void);
        assert_eq!(judge(true, &[], &clean), Verdict::Void);
        assert_eq!(judge(false, std::slice::from_ref(&bit), &clean), Verdict::Void);
        let mut found = Findings::default();
        found.void.push("nothing died".to_owned());
        assert_eq!(judge(true, std::slice::from_ref(&bit), &found), Verdict::Void);
        found.undecided("too long");
        assert_eq!(judge(true, std::slice::from_ref(&bit), &found), Verdict::Undecided);
        found.violation("lost", "7");
        assert_eq!(judge(false, &[], &found), Verdict::Fail);
    }

    #[test]
    fn recovery_is_counted_from_the_end_of_a_fault() {
        let faults = [fault("kill", None)];
        let changes = [Micros(5), Micros(19), Micros(24), Micros(90)];
        assert_eq!(recovery(&changes, &faults).as_micros(), 4);
        assert_eq!(recovery(&changes[..2], &faults).as_micros(), 0, "nothing came");
    }
}
