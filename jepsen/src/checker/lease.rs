//! Checks that leases end at the right time: not before their time to live has passed since an acknowledged
//! renewal, and not much later. All keys that are attached to a lease must be deleted with it, in one
//! request.
//!
//! A lease must **not end early**. Every linearizable read must show it that ended within the time to live,
//! counted from the moment at which the last acknowledged renewal was sent. Time in which a majority of the
//! servers certainly didn't run doesn't count.
//!
//! A lease must **not end late**. No linearizable read may show it that began after the sum of these times:
//! the response to the last renewal, the time to live, the time in which there may have been no leader, two
//! election timeouts, and half a second. If there may have been no leader, the time to live counts twice,
//! however often that happened. After a restart of all servers, cluster time may also be up to 5 s behind. On
//! an overloaded machine the end may take twice as long: a leader that gets no CPU time holds back the clock
//! of the deadlines, so that no lease ends while its renewal waits.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{CheckContext, Findings};
use crate::{
    clock::Micros,
    history::{Call, History, KeyEvent, Observation, Operation, Outcome, Response, Row},
};

/// Delay that is always allowed for the end of a lease: two election timeouts and half a second.
const GRACE: Duration = Duration::from_millis(2 * 960 + 500);
/// Time that a leader may take to notice the loss of its quorum.
const NOTICE: Duration = Duration::from_secs(1);
/// Largest delay of cluster time after all servers ended at once.
const RESTART: Duration = Duration::from_secs(5);
/// Longest time that an election takes after a fault.
const SETTLE: Duration = Duration::from_secs(3);
/// Time after which a request without a response has taken effect or never will. It counts from the end of a
/// fault that delayed the request.
const DEADLINE: Duration = Duration::from_secs(6);

/// Checks all leases.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    let nodes: BTreeSet<&str> = history.operations.iter().map(|one| one.node.as_str()).collect();
    let leases = leases(history);
    for (name, lease) in &leases {
        lease.check_not_early(name, context, &mut findings);
        lease.check_not_late(name, nodes.len(), context, &mut findings);
        lease.check_whole(name, &mut findings);
    }
    check_streams(history, &leases, &mut findings);
    findings
}

/// Operations on one lease, and the responses that show its state.
#[derive(Default)]
struct Lease<'a> {
    ttl: Duration,
    /// The grant and the renewals, with or without a response.
    renewals: Vec<&'a Operation>,
    revocations: Vec<&'a Operation>,
    /// Operation that attached keys to the lease, and the keys.
    keys: Option<(&'a Operation, &'a [String])>,
    /// Linearizable responses that show the lease.
    alive: Vec<&'a Operation>,
    /// Linearizable responses that show that the lease has ended.
    gone: Vec<&'a Operation>,
    /// All responses that list its keys.
    lists: Vec<(&'a Operation, &'a [Row])>,
}

/// Returns the leases, by id.
fn leases(history: &History) -> BTreeMap<&str, Lease<'_>> {
    let mut leases: BTreeMap<&str, Lease<'_>> = BTreeMap::new();
    for operation in &history.operations {
        if let (Call::Grant { .. }, Some(Response::Granted { lease, ttl_ms })) =
            (&operation.call, operation.response())
        {
            let lease = leases.entry(lease).or_default();
            lease.ttl = Duration::from_millis(*ttl_ms);
            lease.renewals.push(operation);
        }
    }
    for operation in history.operations.iter().filter(|one| !one.failed()) {
        match &operation.call {
            Call::Renew { lease } => {
                let Some(lease) = leases.get_mut(lease.as_str()) else {
                    continue;
                };
                match operation.response() {
                    Some(Response::Lives { alive: false }) => lease.gone.push(operation),
                    answer => {
                        lease.alive.extend(answer.map(|_| operation));
                        lease.renewals.push(operation);
                    }
                }
            }
            Call::Revoke { lease } => {
                if let Some(lease) = leases.get_mut(lease.as_str()) {
                    lease.revocations.push(operation);
                }
            }
            Call::Alive { lease, stale: false } => {
                if let (Some(lease), Some(Response::Lives { alive })) =
                    (leases.get_mut(lease.as_str()), operation.response())
                {
                    let said = if *alive { &mut lease.alive } else { &mut lease.gone };
                    said.push(operation);
                }
            }
            Call::Attach { lease, keys } => {
                if let Some(lease) = leases.get_mut(lease.as_str()) {
                    match operation.response() {
                        Some(Response::Written { done: false, .. }) => lease.gone.push(operation),
                        _ => lease.keys = Some((operation, keys)),
                    }
                }
            }
            _ => {}
        }
    }
    for operation in &history.operations {
        let (Call::List { prefix, stale }, Some(Response::Rows { rows, .. })) =
            (&operation.call, operation.response())
        else {
            continue;
        };
        let Some(lease) = lease_of(prefix).and_then(|lease| leases.get_mut(lease)) else {
            continue;
        };
        lease.lists.push((operation, rows));
        let is_put = lease.keys.is_some_and(|(put, _)| put.response().is_some() && put.end < operation.start);
        match (stale, rows.is_empty()) {
            (false, false) => lease.alive.push(operation),
            (false, true) if is_put => lease.gone.push(operation),
            _ => {}
        }
    }
    leases
}

/// Returns the lease that a key or prefix belongs to: `l/LEASE/…`.
fn lease_of(key: &str) -> Option<&str> {
    key.strip_prefix("l/")?.split_once('/').map(|(lease, _)| lease)
}

impl Lease<'_> {
    fn check_not_early(&self, name: &str, context: CheckContext<'_>, findings: &mut Findings) {
        let answered = self.renewals.iter().filter(|one| matches!(one.outcome, Outcome::Ok(_)));
        let Some(last) = answered.max_by_key(|one| one.start) else {
            return;
        };
        let until = end_with_a_quorum(context, last.start, self.ttl);
        for gone in &self.gone {
            let revoked = self.revocations.iter().any(|one| one.start < gone.end);
            if gone.end < until && !revoked {
                let is_within_ttl = gone.end < last.start.after(self.ttl);
                let rule = if is_within_ttl { "ended early" } else { "ended for time without a quorum" };
                let (last, gone) = (last.describe(), gone.describe());
                let detail =
                    format!("{name} had to live until {until} after {last}; it had ended for {gone}");
                findings.violation(rule, detail);
            }
        }
        for gone in &self.gone {
            if let Some(alive) = self.alive.iter().find(|alive| alive.start > gone.end) {
                let (gone, alive) = (gone.describe(), alive.describe());
                findings.violation(
                    "alive after its end",
                    format!("{name}: ended for {gone}; then alive for {alive}"),
                );
            }
        }
    }

    fn check_not_late(&self, name: &str, nodes: usize, context: CheckContext<'_>, findings: &mut Findings) {
        for alive in &self.alive {
            let before = self.renewals.iter().filter(|one| {
                let is_same = one.process == alive.process && one.start == alive.start;
                !is_same && one.start <= alive.start
            });
            let renewed = before.map(|one| {
                if one.end == Micros::NEVER { context.due(one.start, DEADLINE, SETTLE) } else { one.end }
            });
            let Some(renewed) = renewed.max() else { continue };
            let leaderless = leaderless(context, nodes, renewed, alive.start);
            let extension = if leaderless.is_zero() { Duration::ZERO } else { self.ttl };
            let due = renewed.after((self.ttl + GRACE) * context.time_factor + leaderless + extension);
            if alive.start > due {
                let detail = format!(
                    "{name} was renewed by {renewed} for the last time, to live for {:?}; with {leaderless:?} perhaps \
                     without a leader it had to end by {due}: {}",
                    self.ttl,
                    alive.describe()
                );
                findings.violation("ended late", detail);
            }
        }
        let revoked = self
            .revocations
            .iter()
            .filter(|one| matches!(one.outcome, Outcome::Ok(_)))
            .map(|one| one.end)
            .min();
        let after = self.alive.iter().find(|alive| revoked.is_some_and(|revoked| alive.start > revoked));
        if let Some(alive) = after {
            findings.violation("alive after revocation", format!("{name} was revoked: {}", alive.describe()));
        }
    }

    /// Every list must contain all keys of the lease or none, because they are stored together and deleted
    /// together.
    fn check_whole(&self, name: &str, findings: &mut Findings) {
        let Some((_, keys)) = self.keys else { return };
        for (operation, rows) in &self.lists {
            if !rows.is_empty() && rows.len() != keys.len() {
                let detail = format!("{name} has {} keys: {}", keys.len(), operation.describe());
                findings.violation("keys partly deleted", detail);
            }
        }
    }
}

/// Returns the earliest end of a lease that was renewed at `renewed`.
fn end_with_a_quorum(context: CheckContext<'_>, renewed: Micros, ttl: Duration) -> Micros {
    let mut outages: Vec<_> = context.faults.iter().filter_map(|fault| fault.no_quorum.clone()).collect();
    outages.sort_by_key(|outage| outage.start);
    outages.into_iter().fold(renewed.after(ttl), |end, outage| {
        let from = outage.start.max(renewed).after(NOTICE);
        if from < end.min(outage.end) { end.after(outage.end.since(from)) } else { end }
    })
}

/// Returns the time between two moments in which there may have been no leader, plus the possible delay of
/// cluster time.
fn leaderless(context: CheckContext<'_>, nodes: usize, from: Micros, until: Micros) -> Duration {
    let CheckContext { faults, time_factor } = context;
    let mut spans: Vec<(Micros, Micros)> = faults
        .iter()
        .filter(|fault| !fault.cut_off.is_empty())
        .map(|fault| (fault.from.max(from), fault.until.after(SETTLE * time_factor).min(until)))
        .filter(|(from, until)| from < until)
        .collect();
    spans.sort_unstable();
    let (mut sum, mut counted) = (Duration::ZERO, from);
    for (from, until) in spans {
        sum += until.since(from.max(counted));
        counted = until.max(counted);
    }
    let restarts = faults.iter().filter(|fault| fault.nodes.len() >= nodes && fault.overlaps(from, until));
    sum + RESTART * u32::try_from(restarts.count()).unwrap_or(u32::MAX)
}

/// Watch streams must report the deletion of all keys of a lease at one index.
fn check_streams(history: &History, leases: &BTreeMap<&str, Lease<'_>>, findings: &mut Findings) {
    // Deleted keys by index, for each watcher and lease.
    let mut ends: BTreeMap<(u64, &str), BTreeMap<u64, BTreeSet<&str>>> = BTreeMap::new();
    for record in &history.observations {
        if let Observation::WatchStart { watcher, resumed: false, .. } = record.observation {
            // The previous stream was not resumed, so the watcher may have missed some of the earlier
            // deletions.
            ends.retain(|(told, _), _| *told != watcher);
        }
        let Observation::WatchBatch { watcher, events, .. } = &record.observation else {
            continue;
        };
        for KeyEvent { index, key, after, .. } in events {
            if let (Some(lease), None) = (lease_of(key), after) {
                let at = ends.entry((*watcher, lease)).or_default();
                at.entry(*index).or_default().insert(key);
            }
        }
    }
    for ((watcher, name), indexes) in ends {
        let keys = leases.get(name).and_then(|lease| lease.keys);
        let all = keys.map_or(0, |(_, keys)| keys.len());
        let whole = indexes.len() == 1 && indexes.values().all(|gone| gone.len() == all);
        if all > 0 && !whole {
            let detail = format!(
                "{name} with {all} keys, deleted for watcher {watcher} at these indexes: {indexes:?}"
            );
            findings.violation("keys deleted at several indexes", detail);
        }
    }
}
