//! Checks that no request through sidecars fails that a direct call would have served, whatever happens to
//! the servers. Sidecars that never change would keep this promise, too, so they must also follow the splits
//! again at the end.

use std::{collections::BTreeMap, time::Duration};

use super::{CheckContext, Findings};
use crate::history::{Call, History, MeshAction, Operation, Response};

/// Age of the newest split that a sidecar may lack at the end of a run.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(5);

/// Checks the requests of all callers.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    let with = |action| history.operations.iter().filter(move |one| one.call == Call::Mesh { action });
    let outages: Vec<_> = with(MeshAction::Direct).filter(|one| one.failed()).collect();
    let mut last_served = BTreeMap::new();
    for request in with(MeshAction::Proxied) {
        if let Some(Response::Served { split }) = request.response() {
            last_served.insert(&request.node, (request, *split));
        } else if !outages.iter().any(|outage| outage.start <= request.end && request.start <= outage.end) {
            findings.violation("request failed", request.describe());
        }
    }
    if last_served.is_empty() {
        findings.undecided("no request was served through a sidecar");
    }
    for (request, split) in last_served.into_values() {
        let is_due = |one: &&Operation| {
            one.response().is_some() && one.end.after(FOLLOWED_WITHIN * context.time_factor) < request.start
        };
        match history.operations.iter().filter(is_due).filter_map(split_number).max() {
            None => findings.undecided("no split was stored"),
            Some(due) if split < Some(due) => {
                findings.violation("old split", format!("{}; split {due} was due", request.describe()));
            }
            Some(_) => {}
        }
    }
    findings
}

fn split_number(operation: &Operation) -> Option<u64> {
    match operation.call {
        Call::Mesh { action: MeshAction::Split(number) } => Some(number),
        _ => None,
    }
}
