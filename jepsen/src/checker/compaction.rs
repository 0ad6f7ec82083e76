//! Checks that a watcher is told of a compaction only if that has removed events which it still needs.
//! [`super::watch`] finds the events that a watcher loses without being told.

use std::collections::BTreeMap;

use super::{CheckContext, Findings};
use crate::history::{History, Observation};

/// Checks all streams of etcd's API that ended with a compaction.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut positions = BTreeMap::new();
    for record in &history.observations {
        match record.observation {
            Observation::WatchStart { watcher, from: position, .. }
            | Observation::WatchBatch { watcher, index: position, .. } => {
                positions.insert(watcher, position);
            }
            Observation::WatchCompacted { watcher, revision } => {
                let (node, at) = (&record.node, record.at);
                let next = positions.get(&watcher).map_or(0, |position| position + 1);
                let detail = format!(
                    "watcher {watcher} on {node} needed revision {next}, and was told {revision} at {at}"
                );
                if !context.compactions_before(at).any(|compacted| compacted == revision) {
                    findings.violation("compaction that nobody asked for", detail);
                } else if next >= revision {
                    findings.violation("watcher was not behind the compaction", detail);
                }
            }
            _ => {}
        }
    }
    findings
}
