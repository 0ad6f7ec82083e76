//! Finds promises that a run did not test. A dialect that refuses every call breaks no rule of the other
//! checkers.

use std::{
    collections::{BTreeMap, HashMap},
    mem::discriminant,
};

use super::Findings;
use crate::history::{Dialect, History, Observation, Operation};

/// Calls of one kind through one dialect, from which on faults don't explain that none had a response.
const ATTEMPTS_MIN: usize = 20;

/// Each kind of call must have had a response through each dialect.
pub fn check_calls(history: &History) -> Findings {
    let mut kinds: HashMap<_, Vec<&Operation>> = HashMap::new();
    for operation in &history.operations {
        let kind = (operation.dialect, discriminant(&operation.call));
        kinds.entry(kind).or_default().push(operation);
    }
    let mut findings = Findings::default();
    for calls in kinds.values() {
        if calls.len() >= ATTEMPTS_MIN && calls.iter().all(|call| call.response().is_none()) {
            findings.undecided(format!("no such call had a response: {}", calls[0].describe()));
        }
    }
    findings.undecided.sort();
    findings
}

/// The streams of a history by revisions must have sent a progress notice, and events after a change of the
/// server.
pub(super) fn check_etcd_streams(history: &History, findings: &mut Findings) {
    let operations = &history.operations;
    let Some(first) = operations.iter().find(|one| one.dialect == Dialect::Etcd) else {
        return;
    };
    let is_alone = operations.iter().all(|one| one.node == first.node);
    let (mut servers, mut has_moved) = (BTreeMap::new(), BTreeMap::new());
    let (mut has_notice, mut has_resumed) = (false, false);
    for record in &history.observations {
        match &record.observation {
            Observation::WatchStart { watcher, resumed, .. } => {
                let is_other = servers.insert(watcher, &record.node) != Some(&record.node);
                has_moved.insert(watcher, *resumed && (is_other || is_alone));
            }
            Observation::WatchBatch { events, .. } if events.is_empty() => has_notice = true,
            Observation::WatchBatch { watcher, .. } => has_resumed |= has_moved.get(watcher) == Some(&true),
            _ => {}
        }
    }
    if !has_notice {
        findings.undecided("no watch of etcd's API got a progress notice");
    }
    if !has_resumed {
        findings.undecided("no watch of etcd's API was resumed on another server");
    }
}
