//! Checks the servers themselves: terms and applied indexes never fall, and all servers recover after the
//! last fault.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{CheckContext, Findings};
use crate::{
    clock::Micros,
    history::{History, Observation, Workload},
};

/// Time after the last fault in which a leader must be elected.
const LEADER_WITHIN: Duration = Duration::from_secs(5);
/// Time after the last fault in which writes must be acknowledged again.
const WRITES_WITHIN: Duration = Duration::from_secs(10);
/// Interval between two samples of a server.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(500);

/// Checks the samples of the servers, and the writes of all workloads after the last fault.
pub fn check(history: &History, all: &BTreeMap<Workload, History>, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    check_falls(history, context, &mut findings);
    let over = history.observations.iter().find(|record| record.observation == Observation::FaultsOver);
    if let Some(over) = over {
        if !context.faults.is_empty() {
            check_leader(history, over.at, context, &mut findings);
            check_writes(all, over.at, context, &mut findings);
        }
        check_content(history, &mut findings);
    }
    findings
}

/// The term and the index of a server must never fall, except when a new server replaces it, which starts
/// from the beginning.
fn check_falls(history: &History, context: CheckContext<'_>, findings: &mut Findings) {
    let is_replaced = |node: &str, at: Micros| {
        context
            .faults
            .iter()
            .any(|fault| fault.overlaps(at, at) && fault.replaced.iter().any(|it| it == node))
    };
    let mut before: BTreeMap<&str, (u64, u64, Micros)> = BTreeMap::new();
    for record in &history.observations {
        let Observation::Status { term, index, ready, .. } = &record.observation else {
            continue;
        };
        let (node, at) = (record.node.as_str(), record.at);
        if is_replaced(node, at) {
            before.remove(node);
            continue;
        }
        let (terms, indexes, when) = before.entry(node).or_insert((*term, *index, at));
        if term < terms {
            let detail = format!("{node}: from {terms} at {when} to {term} at {at}");
            findings.violation("term falls", detail);
        }
        // A restarted server is not ready before it has applied everything that it knew to be committed.
        if *ready && index < indexes {
            let detail = format!("{node}: from {indexes} at {when} to {index} at {at}");
            findings.violation("index falls", detail);
        }
        *terms = *term.max(terms);
        *indexes = *index.max(indexes);
        *when = at;
    }
}

fn check_leader(history: &History, over: Micros, context: CheckContext<'_>, findings: &mut Findings) {
    let due = over.after(LEADER_WITHIN * context.time_factor + SAMPLE_EVERY);
    let mut samples = history.observations.iter().filter(|record| record.at >= over);
    let led = samples.any(|record| {
        let is_led = matches!(&record.observation, Observation::Status { leader, .. } if !leader.is_empty());
        is_led && record.at <= due
    });
    if !led {
        findings.violation(
            "no leader",
            format!("the faults were over at {over}, and there was no leader by {due}"),
        );
    }
}

fn check_writes(
    all: &BTreeMap<Workload, History>,
    over: Micros,
    context: CheckContext<'_>,
    findings: &mut Findings,
) {
    // The writes of a migration may be acknowledged by the old registry, or rightly refused.
    let others = all.iter().filter(|(workload, _)| **workload != Workload::Mirror);
    let operations = others.flat_map(|(_, history)| &history.operations);
    let behind: Vec<_> = operations.filter(|one| one.start >= over && !one.call.is_read()).collect();
    let due = over.after(WRITES_WITHIN * context.time_factor);
    let acknowledged = behind.iter().filter(|one| one.response().is_some());
    let first = acknowledged.map(|one| one.end).min().unwrap_or(Micros::NEVER);
    let tried = behind.iter().any(|one| one.start <= due);
    if tried && first > due {
        findings.violation(
            "no writes",
            format!("the faults were over at {over}, and no write was acknowledged by {due}"),
        );
    }
}

/// At the end all servers must have the same content.
fn check_content(history: &History, findings: &mut Findings) {
    let nodes: BTreeSet<&str> = history
        .observations
        .iter()
        .map(|record| record.node.as_str())
        .filter(|node| !node.is_empty())
        .collect();
    let mut contents: BTreeMap<&str, &str> = BTreeMap::new();
    for record in &history.observations {
        if let Observation::Content { checksum, .. } = &record.observation {
            contents.insert(&record.node, checksum);
        }
    }
    for node in &nodes {
        if !contents.contains_key(node) {
            findings.violation("no content", format!("the content of {node} was not read"));
        }
    }
    let different: BTreeSet<&str> = contents.values().copied().collect();
    if different.len() > 1 {
        findings.violation("nodes differ", format!("in their content: {contents:?}"));
    }
}
