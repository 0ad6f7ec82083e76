//! Checks that a migration loses nothing: the owner of a key always has its newest acknowledged state, Spine
//! refuses writes while it isn't the owner, and in the end both sides are equal.
//!
//! Each key has one writer, which leaves it after a deletion or an unknown outcome. So the versions of a key
//! have a known order, and no index is needed: the two registries have different ones.

use std::{collections::BTreeMap, time::Duration};

use super::{CheckContext, Findings};
use crate::{
    clock::Micros,
    history::{
        Call, Disturbance, History, KEY_MIRRORED, MirrorEvent, Observation, Operation, Outcome, Response,
        Row, Side,
    },
};

/// Time after the last write and disturbance in which both sides must become equal. It covers the 10 s of a
/// dead mirror's lock, its pause of 3 s between attempts, and a confirmation.
pub const EQUAL_WITHIN: Duration = Duration::from_secs(20);

/// Checks all lists, and all writes of the workload.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    let (mut owners, mut calm) = (Owners::default(), None);
    let mut missing = Disturbance::ALL.to_vec();
    for record in &history.observations {
        let Observation::Mirror { event } = &record.observation else {
            continue;
        };
        match event {
            MirrorEvent::Owner { prefix, side } => {
                owners.0.entry(prefix).or_default().push((record.at, *side));
            }
            MirrorEvent::Effect { of, .. } => missing.retain(|one| one != of),
            MirrorEvent::Panic(message) => findings.violation("mirror panics", message),
            MirrorEvent::Calm => calm = Some(record.at),
            MirrorEvent::Command { .. } => {}
        }
    }
    findings.void.extend((!missing.is_empty()).then(|| format!("these never took effect: {missing:?}")));
    check_owners_lists(history, &owners, &mut findings);
    check_writes(history, &owners, &mut findings);
    match calm {
        Some(calm) => check_end(history, &owners, calm, context, &mut findings),
        None => findings.undecided("the workload has not ended"),
    }
    findings
}

/// Changes of the owner of each prefix, in the order of time.
#[derive(Default)]
struct Owners<'a>(BTreeMap<&'a str, Vec<(Micros, Option<Side>)>>);

impl Owners<'_> {
    /// Returns the side that owned a key or a prefix during a whole operation.
    fn during(&self, name: &str, operation: &Operation) -> Option<Side> {
        let (_, changes) = self.0.iter().find(|(prefix, _)| name.starts_with(**prefix))?;
        let (before, after) = changes.split_at(changes.partition_point(|(at, _)| *at <= operation.start));
        before.last()?.1.filter(|_| after.first().is_none_or(|(at, _)| *at >= operation.end))
    }
}

/// State of a key after a write or a deletion that may have taken effect.
struct Version<'a> {
    value: Option<&'a str>,
    change: &'a Operation,
    /// Time at which it was acknowledged, or first read at the owner.
    certain: Micros,
}

/// Returns the key that an operation changes, and its new value.
fn change(operation: &Operation) -> Option<(&str, Option<&str>)> {
    match &operation.call {
        Call::Write { key, value } => Some((key, Some(value))),
        Call::Delete { key } => Some((key, None)),
        _ => None,
    }
}

/// Returns the prefix and the values of a list that had a response.
fn listed(operation: &Operation) -> Option<(&str, BTreeMap<&str, &str>)> {
    let (Call::List { prefix, .. }, Response::Rows { rows, .. }) = (&operation.call, operation.response()?)
    else {
        return None;
    };
    Some((prefix, rows.iter().map(|Row { key, value, .. }| (key.as_str(), value.as_str())).collect()))
}

fn check_owners_lists(history: &History, owners: &Owners<'_>, findings: &mut Findings) {
    let mut keys: BTreeMap<&str, Vec<Version<'_>>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|one| !one.failed()) {
        if let Some((key, value)) = change(operation) {
            keys.entry(key).or_default().push(Version { value, change: operation, certain: operation.end });
        }
    }
    let mut unread = Side::BOTH.to_vec();
    for list in &history.operations {
        let side = Side::of(&list.node);
        let Some((prefix, values)) = listed(list) else {
            continue;
        };
        if owners.during(prefix, list) != Some(side) {
            continue;
        }
        unread.retain(|one| *one != side);
        for key in values.keys() {
            keys.entry(key).or_default();
        }
        for (key, versions) in keys.iter_mut().filter(|(key, _)| key.starts_with(prefix)) {
            check_key(key, versions, values.get(key).copied(), list, findings);
        }
    }
    findings.void.extend(unread.iter().map(|side| format!("no list was read at the owner {side:?}")));
}

/// The owner must show the newest version that was certain before the list began, or a later one.
fn check_key(
    key: &str,
    versions: &mut [Version<'_>],
    found: Option<&str>,
    list: &Operation,
    findings: &mut Findings,
) {
    let newest = versions.iter().rposition(|version| version.certain < list.start);
    if newest.is_none() && found.is_none() {
        return;
    }
    let is_found = |version: &Version<'_>| version.value == found && version.change.start <= list.end;
    if let Some(version) = versions[newest.unwrap_or(0)..].iter_mut().find(|version| is_found(version)) {
        version.certain = version.certain.min(list.end);
        return;
    }
    let newest = newest.map(|place| &versions[place]);
    let rule = match found {
        None => "key lost",
        Some(_) if !versions.iter().any(is_found) => "phantom value",
        Some(_) if newest.is_some_and(|newest| newest.value.is_none()) => "deletion undone",
        Some(_) => "older value",
    };
    let newest = newest.map_or_else(|| "no certain change".to_owned(), |newest| newest.change.describe());
    let (node, at) = (&list.node, list.start);
    findings.violation(rule, format!("the owner {node} has {found:?} for {key} at {at}, after {newest}"));
}

fn check_writes(history: &History, owners: &Owners<'_>, findings: &mut Findings) {
    let mut is_refused = false;
    let mut untested: Vec<_> = Side::BOTH.iter().flat_map(|side| [(*side, false), (*side, true)]).collect();
    for operation in &history.operations {
        let Some((key, value)) = change(operation) else {
            continue;
        };
        let side = Side::of(&operation.node);
        let is_copy = side == Side::Spine && owners.during(key, operation) == Some(Side::Old);
        match &operation.outcome {
            Outcome::Ok(_) if is_copy => findings.violation("write to a copy", operation.describe()),
            Outcome::Ok(_) => untested.retain(|kind| *kind != (side, value.is_none())),
            Outcome::Fail(error) => is_refused |= is_copy && error.contains(KEY_MIRRORED),
            Outcome::Unknown(_) => {}
        }
    }
    findings.void.extend((!is_refused).then(|| "Spine refused no write to a copy".to_owned()));
    findings.void.extend(untested.iter().map(|(side, is_deletion)| {
        format!("{side:?} acknowledged no {}", if *is_deletion { "deletion" } else { "write" })
    }));
}

/// Each prefix must get an owner, and its last lists must be equal, both in time.
fn check_end(
    history: &History,
    owners: &Owners<'_>,
    calm: Micros,
    context: CheckContext<'_>,
    findings: &mut Findings,
) {
    let due = context.due(calm, EQUAL_WITHIN, Duration::ZERO);
    for (prefix, changes) in &owners.0 {
        if !changes.last().is_some_and(|(at, side)| *at <= due && side.is_some()) {
            findings.violation("cutover never ends", format!("{prefix} has no owner at {due}"));
            continue;
        }
        let last_lists = Side::BOTH.map(|side| {
            let in_time = history.operations.iter().filter(|one| one.start >= calm && one.end <= due);
            let mut lists = in_time.filter(|one| Side::of(&one.node) == side).filter_map(listed);
            lists.rfind(|(listed, _)| listed == prefix)
        });
        let [Some((_, old)), Some((_, spine))] = last_lists else {
            findings.undecided(format!("{prefix} wasn't read on both sides from {calm} to {due}"));
            continue;
        };
        if let Some(key) = old.keys().chain(spine.keys()).find(|key| old.get(*key) != spine.get(*key)) {
            let (old, spine) = (old.get(key), spine.get(key));
            let detail = format!("{key} is {old:?} in the old registry and {spine:?} in Spine at {due}");
            findings.violation("sides differ", detail);
        }
    }
}
