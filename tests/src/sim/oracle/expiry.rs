//! Checks of TTL checks: none expires early, and each one expires in time.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    client::TTL,
    history::{Action, Op, Outcome},
    leaderless::Outages,
};

/// Delay that is allowed beyond the TTL and the time without a leader: two election timeouts and half a
/// second.
const LATE_MAX: Duration = Duration::from_millis(2 * 960 + 500);
/// Longest time that a slow disk takes for the entry that makes the check critical.
const SLOW_DISK: Duration = Duration::from_millis(800);
/// Longest delay that a change of leader causes: a new leader may know no newer time stamp than the last one
/// in its log.
const STAMP_EVERY: Duration = Duration::from_secs(5);

/// Checks the instance of every client.
pub(super) fn judge(ops: &[Op], outages: &Outages) -> Result<(), String> {
    let mut by_client: BTreeMap<usize, Vec<&Op>> = BTreeMap::new();
    for op in ops {
        if matches!(op.action, Action::Register | Action::Report | Action::ReadStatus) {
            by_client.entry(op.client).or_default().push(op);
        }
    }
    by_client.values().try_for_each(|ops| judge_instance(ops, outages))
}

/// Time after which an operation without a response can no longer take effect. It is longer than any
/// partition, in which a former leader may hold the operation back.
const UNKNOWN_MAX: Duration = Duration::from_secs(15);

/// Checks the operations of one client. They follow each other, so each read is compared with the last
/// renewal before it.
fn judge_instance(ops: &[&Op], outages: &Outages) -> Result<(), String> {
    let mut renewed: Option<&Op> = None;
    let mut renewed_last = Duration::ZERO;
    for op in ops {
        match (&op.action, &op.outcome) {
            // A repeated registration renews a critical check, but not a passing one.
            (Action::Register, Outcome::Written { .. }) if renewed_last.is_zero() => {
                renewed = Some(op);
                renewed_last = op.returned;
            }
            (Action::Report, Outcome::Written { .. }) => {
                renewed = Some(op);
                renewed_last = renewed_last.max(op.returned);
            }
            (Action::Register | Action::Report, outcome) if *outcome != Outcome::Failed => {
                renewed_last = renewed_last.max(op.returned.saturating_add(UNKNOWN_MAX));
            }
            (Action::ReadStatus, Outcome::InstanceStatus { passes, .. }) => {
                let Some(renewed) = renewed else { continue };
                judge_read(op, *passes == Some(true), renewed, renewed_last, outages)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn judge_read(
    op: &Op,
    alive: bool,
    renewed: &Op,
    renewed_last: Duration,
    outages: &Outages,
) -> Result<(), String> {
    if !alive && op.returned < outages.without_quorum.earliest_end(renewed.invoked, TTL) {
        return Err(format!("expired early: {op}, after {renewed}"));
    }
    let (without, spans) = outages.leaderless.between(renewed_last, op.invoked);
    // One extension, however many outages there were. A broken connection may be one, even with a leader.
    let grace = TTL + without + LATE_MAX + SLOW_DISK + STAMP_EVERY * spans;
    if alive && op.invoked > renewed_last.saturating_add(TTL + grace) {
        return Err(format!(
            "expired late: {op}, after {renewed}; {without:?} of it without a leader, {spans} times"
        ));
    }
    Ok(())
}
