//! Checks secrets through rotations of the sealing key.
//!
//! 1. The newest version of a secret is a linearizable register.
//! 2. A read returns only a value that was written to its secret, and each version has one value.
//! 3. An acknowledged version stays readable, also at the end on every server.
//! 4. No server lacks a sealing key, unless a fault has damaged its file.
//! 5. No file contains a value.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckContext, Findings, coverage, register};
use crate::{
    clock::Micros,
    db::AGENTS,
    history::{Call, History, Observation, Operation, Outcome, Response, SecretAction},
};

/// Beginnings of the errors of a server that can't decrypt. Over HTTP, it has no other reason to call a
/// request of the workload bad.
const NO_KEY: [&str; 2] = ["no_seal_key:", "400 "];

/// Acknowledged writes, by name and version.
type Acknowledged<'a> = BTreeMap<(&'a str, u64), &'a Operation>;

/// Checks all promises.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let registers = as_registers(history);
    let mut findings = register::black_box(&registers, register::LIMIT);
    findings.add(coverage::check_calls(&registers));
    let acknowledged = check_values(history, &mut findings);
    let servers = check_reads(history, &acknowledged, &mut findings);
    check_keys(history, context, &mut findings);
    check_files(history, &servers, &mut findings);
    check_rotations(history, context, &mut findings);
    findings
}

fn actions(history: &History) -> impl Iterator<Item = (&Operation, &str, &SecretAction)> {
    history.operations.iter().filter_map(|operation| match &operation.call {
        Call::Secret { name, action } => Some((operation, name.as_str(), action)),
        _ => None,
    })
}

/// Returns the writes and the reads of newest versions, as operations on keys.
fn as_registers(history: &History) -> History {
    let operations = actions(history).filter_map(|(operation, name, action)| {
        let key = name.to_owned();
        let call = match action {
            SecretAction::Put(value) => Call::Write { key, value: value.clone() },
            SecretAction::Get { version: None, stale, .. } => Call::Read { key, stale: *stale },
            SecretAction::Get { .. } => return None,
        };
        Some(Operation { call, ..operation.clone() })
    });
    History { operations: operations.collect(), observations: Vec::new() }
}

/// Checks the value of each version that a response names.
fn check_values<'a>(history: &'a History, findings: &mut Findings) -> Acknowledged<'a> {
    let mut written = BTreeSet::new();
    for (operation, name, action) in actions(history) {
        if let SecretAction::Put(value) = action
            && !operation.failed()
        {
            written.insert((name, value));
        }
    }
    let (mut values, mut acknowledged) = (BTreeMap::new(), Acknowledged::new());
    for (operation, name, action) in actions(history) {
        let (version, value) = match (action, operation.response()) {
            (SecretAction::Put(value), Some(Response::Written { index: Some(version), .. })) => {
                acknowledged.insert((name, *version), operation);
                (*version, value)
            }
            (SecretAction::Get { version, .. }, Some(Response::Row { row: Some(row), .. })) => {
                (version.unwrap_or(row.modify), &row.value)
            }
            _ => continue,
        };
        let (expected, first) = *values.entry((name, version)).or_insert((value, operation));
        if !written.contains(&(name, value)) {
            findings.violation("foreign value", operation.describe());
        } else if value != expected {
            let detail = format!("{}; but {}", operation.describe(), first.describe());
            findings.violation("version has two values", detail);
        }
    }
    acknowledged
}

/// Checks that reads find the acknowledged versions. Returns the servers of the final reads.
fn check_reads<'a>(
    history: &'a History,
    acknowledged: &Acknowledged<'_>,
    findings: &mut Findings,
) -> BTreeSet<&'a str> {
    let mut read_last: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
    for (operation, name, action) in actions(history) {
        let SecretAction::Get { version: Some(version), stale: false, last } = *action else { continue };
        if last {
            let read = operation.response().map(|_| (name, version));
            read_last.entry(&operation.node).or_default().extend(read);
        }
        if let Some(Response::Row { row: None, .. }) = operation.response()
            && let Some(write) = acknowledged.get(&(name, version))
            && write.end < operation.start
        {
            findings.violation("version lost", format!("{}; but {}", operation.describe(), write.describe()));
        }
    }
    for (server, read) in &read_last {
        if let Some((name, version)) = acknowledged.keys().find(|version| !read.contains(version)) {
            findings.undecided(format!("version {version} of {name} was not read on {server} at the end"));
        }
    }
    if read_last.is_empty() {
        findings.void.push("no version was read at the end".to_owned());
    }
    read_last.into_keys().collect()
}

/// Each step of a rotation leaves every server with the key that it needs.
fn check_keys(history: &History, context: CheckContext<'_>, findings: &mut Findings) {
    let restored = history.observations.iter().filter(|one| one.observation == Observation::SealKeyRestored);
    // A key is restored right after the fault that has damaged it.
    let damaged = restored.filter_map(|record| {
        let fault = context.faults.iter().rfind(|fault| fault.is_requested() && fault.from < record.at)?;
        Some((&record.node, fault.from, record.at))
    });
    let damaged: Vec<_> = damaged.collect();
    for operation in &history.operations {
        let Outcome::Fail(error) = &operation.outcome else { continue };
        let is_excused = damaged.iter().any(|(server, from, until)| {
            // An agent passes a request on to any server.
            let may_be_asked = **server == operation.node || AGENTS.contains(&operation.node.as_str());
            may_be_asked && *from <= operation.end && operation.start <= *until
        });
        if NO_KEY.iter().any(|text| error.starts_with(text)) && !is_excused {
            findings.violation("can't decrypt", operation.describe());
        }
    }
}

fn check_files(history: &History, servers: &BTreeSet<&str>, findings: &mut Findings) {
    let search = history.observations.iter().find_map(|record| match &record.observation {
        Observation::Searched { values, names } => Some((values, names)),
        _ => None,
    });
    let Some((values, names)) = search else {
        return findings.undecided("the files of the run could not be searched with grep");
    };
    for file in values {
        findings.violation("value in plain text", file);
    }
    for server in servers {
        if !names.iter().any(|file| file.starts_with(&format!("{server}/"))) {
            findings.void.push(format!("the search did not even find the names in the data of {server}"));
        }
    }
}

/// A rotation must have ended, and in a run with faults one that a fault has interrupted.
fn check_rotations(history: &History, context: CheckContext<'_>, findings: &mut Findings) {
    let rotations = history.observations.iter().filter_map(|record| match record.observation {
        Observation::SealRotated { began } => Some((began, record.at)),
        _ => None,
    });
    let rotations: Vec<(Micros, Micros)> = rotations.collect();
    let faults: Vec<_> = context.faults.iter().filter(|fault| fault.is_requested()).collect();
    let is_interrupted = |(began, ended): &(Micros, Micros)| {
        faults.iter().any(|fault| fault.evidence.is_some() && *began < fault.from && fault.until < *ended)
    };
    if rotations.is_empty() {
        findings.void.push("no rotation of the sealing key has ended".to_owned());
    } else if !faults.is_empty() && !rotations.iter().any(is_interrupted) {
        findings.void.push("no fault took effect in the middle of a rotation".to_owned());
    }
}
