//! Checks blocking queries: a change ends the wait soon, and nothing else ends it before its timeout.

use std::{collections::BTreeMap, time::Duration};

use super::{CheckContext, Findings, ledger::Ledger};
use crate::{
    clock::Micros,
    history::{Call, History, Operation, Response},
};

/// Time after its acknowledgement in which a change must reach every blocking query for it, in a cluster
/// without faults.
pub const WOKEN_WITHIN: Duration = Duration::from_secs(3);

/// Time that a cluster needs to recover from a fault.
const SETTLE: Duration = Duration::from_secs(3);

/// Tolerance for a wait that ends early, because the clocks may run at different speeds.
const EARLY: Duration = Duration::from_millis(50);

/// Checks all blocking queries.
pub fn check(history: &History, ledger: &Ledger<'_>, context: CheckContext<'_>, findings: &mut Findings) {
    let mut watchers: BTreeMap<u64, Vec<QueryResponse<'_>>> = BTreeMap::new();
    for operation in &history.operations {
        if let Call::Block { watcher, key, recurse, index, wait_ms } = &operation.call
            && let Some(Response::Changed { index: new, rows }) = operation.response()
        {
            let newest = rows.iter().map(|row| row.modify).max();
            watchers.entry(*watcher).or_default().push(QueryResponse {
                operation,
                key,
                recurse: *recurse,
                behind: *index,
                wait: Duration::from_millis(*wait_ms),
                index: *new,
                newest,
            });
        }
    }
    for responses in watchers.values() {
        for response in responses {
            if let Some((rule, detail)) = response.complaint(context) {
                findings.violation(rule, format!("{detail}: {}", response.operation.describe()));
            }
        }
        check_falls(responses, findings);
        check_wakes(responses, ledger, context, findings);
    }
}

/// Query with its response.
struct QueryResponse<'a> {
    operation: &'a Operation,
    key: &'a str,
    recurse: bool,
    behind: u64,
    wait: Duration,
    index: u64,
    newest: Option<u64>,
}

impl QueryResponse<'_> {
    fn complaint(&self, context: CheckContext<'_>) -> Option<(&'static str, String)> {
        let Operation { start, end, node, .. } = self.operation;
        if self.index == 0 {
            return Some(("index 0", "clients treat 0 as no index".to_owned()));
        }
        if self.newest.is_some_and(|newest| newest > self.index) {
            let detail = format!("index {} of rows changed at {:?}", self.index, self.newest);
            return Some(("index behind its rows", detail));
        }
        let waited = end.since(*start);
        // A server that shuts down responds with its current state.
        let mut touched = context.faults.iter().filter(|fault| fault.overlaps(*start, *end));
        let is_excused = touched.any(|fault| fault.nodes.contains(node));
        let is_early = self.behind > 0 && self.index == self.behind && waited + EARLY < self.wait;
        (is_early && !is_excused).then(|| {
            let detail = format!("nothing new after {waited:?} of {:?}", self.wait);
            ("response without a change", detail)
        })
    }
}

/// The index must never fall from one response to the next, whichever server responds.
fn check_falls(responses: &[QueryResponse<'_>], findings: &mut Findings) {
    for pair in responses.windows(2) {
        if pair[1].index < pair[0].index {
            let detail =
                format!("from {} to {}: {}", pair[0].index, pair[1].index, pair[1].operation.describe());
            findings.violation("index falls", detail);
        }
    }
}

/// Every change must reach the watcher in time.
fn check_wakes(
    responses: &[QueryResponse<'_>],
    ledger: &Ledger<'_>,
    context: CheckContext<'_>,
    findings: &mut Findings,
) {
    let (Some(first), Some(last)) = (responses.first(), responses.last()) else {
        return;
    };
    let keys: Vec<&str> =
        if first.recurse { ledger.keys_below(first.key).collect() } else { vec![first.key] };
    for key in keys {
        for (index, change) in ledger.behind(key, first.index) {
            let acknowledged = ledger.operation(change).map_or(Micros::NEVER, |by| by.end);
            if acknowledged == Micros::NEVER {
                continue;
            }
            let due = context.due(acknowledged, WOKEN_WITHIN, SETTLE);
            // The responses are sorted by their indexes, or `check_falls` has reported one.
            let told = responses.get(responses.partition_point(|response| response.index < index));
            // A watcher that ended before the deadline is not late.
            let end = told.unwrap_or(last).operation.end;
            if end > due {
                let detail = format!(
                    "{key} changed at index {index}, acknowledged at {acknowledged}; the watcher of {} on {} had to get \
                     it by {due}, and did not before {end}",
                    first.key, first.operation.node
                );
                findings.violation("late response to a change", detail);
            }
        }
    }
}
