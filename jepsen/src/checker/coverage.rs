//! Finds promises that a run did not test. A dialect that refuses every call breaks no rule of the other
//! checkers.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem::discriminant,
};

use super::{CheckContext, Findings};
use crate::{
    clock::Micros,
    history::{Dialect, Filter, History, Observation, Operation, Side},
};

/// Calls of one kind through one dialect, from which on faults don't explain that none had a response.
const ATTEMPTS_MIN: usize = 20;

/// Each kind of call must have had a response through each dialect. In a migration, the responses of one
/// registry don't count for the other.
pub fn check_calls(history: &History) -> Findings {
    let mut kinds: HashMap<_, Vec<&Operation>> = HashMap::new();
    for operation in &history.operations {
        let kind = (Side::of(&operation.node), operation.dialect, discriminant(&operation.call));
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

/// Each option of etcd's watchers must have brought events. In a run with compactions, a watcher must have
/// been behind one, and then have got a deletion at the compacted revision.
pub(super) fn check_etcd_options(history: &History, context: CheckContext<'_>) -> Findings {
    const NO_PUT: &str = "got an event with the filter NOPUT";
    const NO_DELETE: &str = "got an event with the filter NODELETE";
    const FUTURE: &str = "got an event after a start in the future";
    const FRAGMENTS: &str = "got a revision in fragments";
    const COMPACTED: &str = "was told of a compaction, and then got a deletion at that revision";

    let mut findings = Findings::default();
    if history.operations.iter().all(|one| one.dialect != Dialect::Etcd) {
        return findings;
    }
    let mut missing = BTreeSet::from([NO_PUT, NO_DELETE, FUTURE, FRAGMENTS]);
    missing.extend(context.compactions_before(Micros::NEVER).next().map(|_| COMPACTED));
    let (mut options, mut compacted) = (BTreeMap::new(), BTreeMap::new());
    for record in &history.observations {
        match &record.observation {
            Observation::WatchStart { watcher, filter, future, resumed, .. } => {
                let option = match filter {
                    Some(Filter::NoPut) => Some(NO_PUT),
                    Some(Filter::NoDelete) => Some(NO_DELETE),
                    None => (*future && !resumed).then_some(FUTURE),
                };
                options.insert(watcher, option);
            }
            Observation::WatchBatch { watcher, events, .. } => {
                let Some(first) = events.first() else { continue };
                if let Some(Some(option)) = options.get(watcher) {
                    missing.remove(option);
                }
                if first.after.is_none() && compacted.get(watcher) == Some(&first.index) {
                    missing.remove(COMPACTED);
                }
            }
            Observation::WatchFragments { .. } => {
                missing.remove(FRAGMENTS);
            }
            Observation::WatchCompacted { watcher, revision } => {
                compacted.insert(watcher, *revision);
            }
            _ => {}
        }
    }
    findings.void.extend(missing.iter().map(|what| format!("no watch of etcd's API {what}")));
    findings
}
