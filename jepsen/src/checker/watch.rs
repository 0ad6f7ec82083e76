//! Checks the events of watch streams against all changes of the watched keys.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckContext, Findings, blocking, counters, coverage, ledger::Ledger, order};
use crate::{
    clock::Micros,
    history::{Call, Counter, Filter, History, KeyEvent, Observation, Operation, Row},
};

/// Checks the watch workload: streams, blocking queries, and its reads and writes in the claimed order.
pub fn check_all(history: &History, context: CheckContext<'_>) -> Findings {
    counters::check(history, |counter, part, ledger, findings| {
        order::check(part, ledger, findings);
        // Only etcd's watches read the history that is compacted.
        let compactions = if counter == Counter::Revision { context } else { CheckContext::faults(&[]) };
        check(part, ledger, compactions, findings);
        match counter {
            Counter::Index => blocking::check(part, ledger, context, findings),
            Counter::Revision => coverage::check_etcd_streams(part, findings),
        }
    })
}

/// Checks all streams.
fn check(history: &History, ledger: &Ledger<'_>, context: CheckContext<'_>, findings: &mut Findings) {
    let unindexed: Vec<&Operation> = history
        .operations
        .iter()
        .filter(|one| matches!(one.call, Call::Write { .. }) && one.response().is_some())
        .filter(|one| ledger.index_of(one).is_none())
        .collect();
    let mut open: BTreeMap<u64, Stream<'_>> = BTreeMap::new();
    for record in &history.observations {
        match &record.observation {
            Observation::WatchStart { watcher, prefix, from, resumed, filter, future, .. } => {
                let previous = open.get(watcher).filter(|_| *resumed);
                let stream = Stream {
                    watcher: *watcher,
                    node: &record.node,
                    prefix,
                    filter: *filter,
                    context,
                    from: *from,
                    is_future: *future,
                    origin: previous.map_or(*from, |previous| previous.origin),
                    opened: record.at,
                    told: *from,
                    seen: BTreeSet::new(),
                    newest: *from,
                    last: record.at,
                };
                if let Some(before) = open.insert(*watcher, stream) {
                    before.check_complete(&unindexed, ledger, findings);
                }
            }
            Observation::WatchBatch { watcher, index, events } => {
                if let Some(stream) = open.get_mut(watcher) {
                    stream.take(record.at, *index, events, ledger, findings);
                }
            }
            _ => {}
        }
    }
    for stream in open.values() {
        stream.check_complete(&unindexed, ledger, findings);
        stream.check_arrived(history, ledger, findings);
    }
}

/// Watch stream, from its start to its end.
struct Stream<'a> {
    watcher: u64,
    node: &'a str,
    prefix: &'a str,
    filter: Option<Filter>,
    context: CheckContext<'a>,
    from: u64,
    /// True until a stream with a start in the future has sent something.
    is_future: bool,
    /// Index after which this stream and those that it resumes have covered all changes.
    origin: u64,
    /// Time by which the cluster had reached `from`.
    opened: Micros,
    /// Index up to which the stream claims to have sent all events.
    told: u64,
    seen: BTreeSet<(u64, &'a str)>,
    /// Index of the newest event.
    newest: u64,
    last: Micros,
}

impl<'a> Stream<'a> {
    fn name(&self) -> String {
        let Self { watcher, node, prefix, from, .. } = self;
        format!("watcher {watcher} of {prefix} on {node}, from {from}")
    }

    fn take(
        &mut self,
        at: Micros,
        index: u64,
        events: &'a [KeyEvent],
        ledger: &Ledger<'_>,
        findings: &mut Findings,
    ) {
        self.last = at;
        if std::mem::take(&mut self.is_future) {
            self.opened = at;
        }
        for event in events {
            if let Some((rule, detail)) = self.complaint(event, ledger) {
                let event = format!("{} at index {}", event.key, event.index);
                findings.violation(rule, format!("{event}: {detail}; {}", self.name()));
            }
            self.newest = self.newest.max(event.index);
            self.seen.insert((event.index, &event.key));
        }
        if index < self.told {
            let detail = format!("from {} to {index}; {}", self.told, self.name());
            findings.violation("progress falls", detail);
        }
        self.told = self.told.max(index);
    }

    fn complaint(&self, event: &KeyEvent, ledger: &Ledger<'_>) -> Option<(&'static str, String)> {
        let KeyEvent { index, key, before, after } = event;
        if !key.starts_with(self.prefix) {
            return Some(("event outside the range", String::new()));
        }
        if !Filter::passes(self.filter, after.is_some()) {
            return Some(("event despite the filter", format!("{:?}", self.filter)));
        }
        if self.seen.contains(&(*index, key)) {
            return Some(("event sent twice", String::new()));
        }
        if *index == self.told && *index == self.newest && *index > self.from {
            return Some(("request split", "an earlier batch had a part of its events".to_owned()));
        }
        if *index <= self.told {
            let detail = format!("all up to index {} had been sent", self.told);
            return Some(("event behind progress", detail));
        }
        if *index < self.newest {
            return Some(("events out of order", format!("behind {}", self.newest)));
        }
        let named = [before, after].into_iter().flatten().all(|row| row.key == *key);
        if !named || after.as_ref().is_some_and(|after| after.modify != *index) {
            return Some(("event is not of its row", format!("{before:?} {after:?}")));
        }
        if after.is_none() && !ledger.explains_deletion(key, *index) {
            return Some(("phantom", "no operation deleted it".to_owned()));
        }
        let expected = ledger.value_before(key, *index);
        let told = before.as_ref().map(|Row { value, modify, .. }| (*modify, value.as_str()));
        // The row before belongs to the revision before, which a compaction at this one removes.
        let is_compacted = || self.context.compactions_before(self.last).any(|revision| revision >= *index);
        let may_be_absent = || self.may_have_missed_deletion(key, *index, ledger) || is_compacted();
        (told != expected && (told.is_some() || !may_be_absent()))
            .then(|| ("wrong row before", format!("the event has {told:?}, and the key was {expected:?}")))
    }

    /// Returns whether the value that a key had before an index may have been deleted by a request without a
    /// known index, before the watcher began or hidden by its filter.
    fn may_have_missed_deletion(&self, key: &str, index: u64, ledger: &Ledger<'_>) -> bool {
        ledger.at(key, index - 1).is_some_and(|(since, change)| {
            if self.filter == Some(Filter::NoDelete) {
                return ledger.may_be_deleted(key, Some(change), self.last);
            }
            since < self.origin && ledger.may_be_deleted(key, Some(change), self.opened)
        })
    }

    /// The stream must have sent every change up to the index that it claims. `unindexed` are the
    /// acknowledged writes that no stream has sent: only the clock places them.
    fn check_complete(&self, unindexed: &[&Operation], ledger: &Ledger<'_>, findings: &mut Findings) {
        let mut reached = self.opened;
        for ((index, key), change) in ledger.between(self.prefix, self.from, self.told) {
            reached = ledger.operation(change).map_or(reached, |by| by.start.max(reached));
            // The ledger only infers which keys a prefix had. All other deletions are certain.
            let is_inferred =
                ledger.operation(change).is_some_and(|by| matches!(by.call, Call::DeletePrefix { .. }));
            let is_excused = !Filter::passes(self.filter, change.after.is_some())
                || (is_inferred && self.may_have_missed_deletion(key, index, ledger));
            if !self.seen.contains(&(index, key)) && !is_excused {
                let by = ledger.operation(change).map(Operation::describe);
                let detail = format!(
                    "{key} at index {index} ({}) was not sent; {}, sent up to {}",
                    by.unwrap_or_default(),
                    self.name(),
                    self.told
                );
                findings.violation("gap", detail);
            }
        }
        for write in unindexed.iter().filter(|_| Filter::passes(self.filter, true)) {
            let is_watched = matches!(&write.call, Call::Write { key, .. } if key.starts_with(self.prefix));
            if is_watched && self.opened < write.start && write.end < reached {
                findings
                    .violation("write without an event", format!("{}; {}", write.describe(), self.name()));
            }
        }
    }

    /// The watcher's last stream must have reached the last acknowledged change.
    fn check_arrived(&self, history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
        let acknowledged = history.operations.iter().filter(|one| one.response().is_some());
        let newest = acknowledged
            .filter_map(|one| {
                let index = ledger.index_of(one)?;
                let changes = ledger.between(self.prefix, index - 1, index);
                (!changes.is_empty()).then_some(index)
            })
            .max();
        if let Some(newest) = newest.filter(|newest| *newest > self.told) {
            let detail =
                format!("changed at {newest}, sent up to {} by {}; {}", self.told, self.last, self.name());
            findings.violation("watch misses the last change", detail);
        }
    }
}
