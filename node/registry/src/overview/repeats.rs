//! Instances whose programs repeat their registration as a heartbeat, although nothing would end them when that stops.
//! Such a repeat changes nothing in the state, so only the server that gets it knows.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use spine_core::{Check, InstanceHealth, InstanceKey, ServiceName, WallTime};

use crate::{View, limits::UNEXPIRING_INSTANCES_MAX};

/// Longest pause between two heartbeats, in milliseconds. Tools for configuration repeat a registration less often.
const PAUSE_MAX_MS: u64 = 60_000;
/// Repeats in a row from which they count as heartbeats. A deployment may retry once or twice.
const HEARTBEATS_MIN: u32 = 3;

/// Number of repeats in a row, and the time of the last one, by instance.
#[derive(Default)]
pub struct Repeats(Mutex<BTreeMap<InstanceKey, (u32, WallTime)>>);

impl Repeats {
    /// Records a repeated registration that has given its instance no lease. `checks` are those of the instance and its
    /// node.
    pub fn record(&self, instance: InstanceKey, checks: &[impl AsRef<Check>], now: WallTime) {
        if has_own_check(checks) {
            return;
        }
        let mut all = self.0.lock();
        if all.len() >= UNEXPIRING_INSTANCES_MAX && !all.contains_key(&instance) {
            all.pop_first();
        }
        let (count, last) = all.entry(instance).or_insert((0, now));
        // A program that has stopped its heartbeats is the very one to name, so it isn't forgotten.
        let is_in_a_row = now.0.saturating_sub(last.0) <= PAUSE_MAX_MS || *count >= HEARTBEATS_MIN;
        (*count, *last) = (if is_in_a_row { count.saturating_add(1) } else { 1 }, now);
    }

    /// Services of those that are still registered without a check, as far as the view shows them.
    pub(super) fn services(&self, view: &View) -> Vec<ServiceName> {
        let all = self.0.lock().clone();
        let beating = all.into_iter().filter(|(_, (count, _))| *count >= HEARTBEATS_MIN);
        let rows = beating.filter_map(|(key, _)| view.ask(&InstanceHealth(key)).ok()?.value);
        rows.filter(|row| !has_own_check(&row.checks)).map(|row| row.instance.service.name.clone()).collect()
    }
}

fn has_own_check(checks: &[impl AsRef<Check>]) -> bool {
    checks
        .iter()
        .map(AsRef::as_ref)
        .any(|check| check.definition.service.is_some() && !check.definition.id.is_maintenance())
}
