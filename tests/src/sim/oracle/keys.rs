//! Checks of key operations: each write is applied exactly once, and each read matches the state at its
//! index.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    audit::KeyHistory,
    history::{Action, Guard, Op, OpId, Outcome, Row},
};

/// Checks that every acknowledged write was applied at its index, that no write was applied twice, and that
/// no write was applied that failed or was never sent.
pub(super) fn effects(ops: &[Op], truth: &KeyHistory) -> Result<(), String> {
    let op = |id: OpId| usize::try_from(id).ok().and_then(|at| ops.get(at));
    let mut written: BTreeMap<OpId, u64> = BTreeMap::new();
    let mut deleted: BTreeMap<u64, &str> = BTreeMap::new();
    for change in &truth.changes {
        let Some(value) = change.after else {
            deleted.insert(change.index, &change.key);
            continue;
        };
        let Some(op) = op(value) else {
            return Err(format!("nobody wrote {change:?}"));
        };
        let Action::Put { key, .. } = &op.action else {
            return Err(format!("{op} wrote {change:?}"));
        };
        if *key != change.key || !op.may_write() {
            return Err(format!("{op} must not have written {change:?}"));
        }
        if let Some(before) = written.insert(value, change.index) {
            return Err(format!("{op} happened twice: at {before} and at {}", change.index));
        }
    }
    for op in ops {
        let Outcome::Written { index } = op.outcome else {
            continue;
        };
        let happened = match &op.action {
            Action::Put { .. } => written.get(&op.id) == Some(&index),
            // The deletion of a missing key changes nothing.
            Action::Delete { key } => {
                deleted.get(&index) == Some(&key.as_str()) || truth.row(key, index - 1).is_none()
            }
            _ => true,
        };
        if !happened {
            return Err(format!("lost: {op}; it happened at {:?}", written.get(&op.id)));
        }
    }
    deletions_were_requested(ops, &deleted)
}

/// Checks that a client requested each deletion.
fn deletions_were_requested(ops: &[Op], deleted: &BTreeMap<u64, &str>) -> Result<(), String> {
    let acknowledged: BTreeMap<u64, &Op> = ops
        .iter()
        .filter(|op| matches!(op.action, Action::Delete { .. }))
        .filter_map(|op| match op.outcome {
            Outcome::Written { index } => Some((index, op)),
            _ => None,
        })
        .collect();
    let mut unknown: BTreeMap<&str, usize> = BTreeMap::new();
    for op in ops {
        if let Action::Delete { key } = &op.action
            && matches!(op.outcome, Outcome::Unknown | Outcome::Open)
        {
            *unknown.entry(key).or_default() += 1;
        }
    }
    for (index, key) in deleted {
        if acknowledged.contains_key(index) {
            continue;
        }
        let Some(left) = unknown.get_mut(key).filter(|left| **left > 0) else {
            return Err(format!("nobody deleted {key} at index {index}"));
        };
        *left -= 1;
    }
    Ok(())
}

/// Checks that every response matches the state at the index that it names.
pub(super) fn answers(ops: &[Op], truth: &KeyHistory) -> Result<(), String> {
    for op in ops {
        let right = match (&op.action, &op.outcome) {
            (Action::Get { key, .. }, Outcome::Rows { at, rows }) => {
                let expected: Vec<Row> = truth.row(key, *at).into_iter().collect();
                (expected != *rows).then(|| format!("{expected:?}"))
            }
            (Action::List { prefix, .. }, Outcome::Rows { at, rows }) => {
                let expected: Vec<Row> = truth.rows(prefix, *at).collect();
                (expected != *rows).then(|| format!("{expected:?}"))
            }
            (Action::Put { key, guard }, Outcome::Written { index }) => {
                let before = truth.row(key, index - 1);
                (!holds(*guard, before.as_ref())).then(|| format!("a refusal, for there was {before:?}"))
            }
            (Action::Put { key, guard }, Outcome::GuardFailed { index }) => {
                let before = truth.row(key, index - 1);
                holds(*guard, before.as_ref()).then(|| format!("a write, for there was {before:?}"))
            }
            _ => None,
        };
        if let Some(right) = right {
            return Err(format!("{op}: right would have been {right}"));
        }
    }
    Ok(())
}

fn holds(guard: Guard, row: Option<&Row>) -> bool {
    match guard {
        Guard::Always => true,
        Guard::Absent => row.is_none(),
        Guard::Index(index) => row.is_some_and(|row| row.index == index),
    }
}

/// Checks that an operation which began after another had ended follows it in the order of indexes.
pub(super) fn order(ops: &[Op]) -> Result<(), String> {
    let mut moments: Vec<(Duration, bool, &Op)> = Vec::new();
    for op in ops {
        moments.push((op.invoked, true, op));
        if op.index().is_some() {
            moments.push((op.returned, false, op));
        }
    }
    // At equal times beginnings come first, so that neither operation is before the other.
    moments.sort_by_key(|(at, begins, op)| (*at, !begins, op.id));
    let mut newest: Option<(u64, &Op)> = None;
    let mut floors: BTreeMap<OpId, (u64, &Op)> = BTreeMap::new();
    for (_, begins, op) in moments {
        if begins {
            if let Some(floor) = newest {
                floors.insert(op.id, floor);
            }
            continue;
        }
        let Some(index) = op.index() else { continue };
        if let Some((floor, earlier)) = floors.remove(&op.id) {
            // A renewal gets no index of its own, so it may share the index of another operation.
            let enough = match (&op.action, &op.outcome) {
                (Action::Put { .. } | Action::Delete { .. }, _) => index > floor,
                _ => index >= floor || !op.is_linearizable(),
            };
            if !enough {
                return Err(format!("{op} is older than what was there when it began: {earlier}"));
            }
        }
        if newest.is_none_or(|(newest, _)| newest < index) {
            newest = Some((index, op));
        }
    }
    Ok(())
}
