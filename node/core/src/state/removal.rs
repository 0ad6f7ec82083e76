//! Time at which the instance of a critical check is removed.
//!
//! The check's `deregister_after` counts from the moment at which it became critical. Since level 9:
//!
//! - A registration of the instance restarts that time. Otherwise the timer of a dead process would remove
//!   its successor. An agent doesn't send what the catalog has already, so it restarts nothing by itself.
//! - A check that has never passed gets at least [`limits::FIRST_PASS_WITHIN`], so that its program can start.

use super::State;
use crate::{
    command::{CheckKind, ExistingChecks, Register, Status},
    health::Check,
    id::{CheckKey, InstanceKey},
    limits, replay,
    table::Table,
    time::Time,
    writer::Writer,
};

/// Facts that postpone removals.
#[derive(Clone, Debug, Default)]
pub(super) struct RemovalDelays {
    /// Checks that can remove their instance, and have been critical since their creation.
    pub(super) never_passed: Table<CheckKey, ()>,
    /// Time at which each instance was last registered again while it had a critical check. The deadlines
    /// move only when they are due, so a renewal costs the same for any number of checks.
    pub(super) registered: Table<InstanceKey, Time>,
}

impl State {
    /// Time at which a check removes its instance or its host, unless it recovers.
    pub(super) fn removal_time(&self, check: &Check) -> Option<Time> {
        let (since, mut after) = check.critical_since.zip(check.definition.deregister_after)?;
        if self.removal_delays.never_passed.contains(&check.key()) {
            after = after.max(limits::FIRST_PASS_WITHIN);
        }
        let registered = check.instance_key().and_then(|key| self.removal_delays.registered.get(&key));
        Some(registered.map_or(since, |registered| since.max(*registered)).after(after))
    }

    /// Records whether a check that is about to be written has ever passed.
    pub(super) fn record_first_pass(&mut self, key: &CheckKey, check: &Check) {
        if check.status != Status::Critical {
            self.removal_delays.never_passed.remove(key);
        } else if self.had(replay::NEW_INSTANCES_GET_A_MINUTE)
            && check.definition.service.is_some()
            && check.definition.deregister_after.is_some()
            && self.health.check(key).is_none()
        {
            self.removal_delays.never_passed.put(key.clone(), ());
        }
    }

    /// Restarts the timers of a registration's instance. Without one, those of the instances for which it has
    /// a check with a timer. It is called before anything is written, so a new instance gets no row.
    pub(super) fn restart_removals(&mut self, w: &Writer, register: &Register) {
        // An external monitor reports each result by such a registration.
        let is_report = register.existing == ExistingChecks::Overwrite
            && register.checks.iter().all(|check| check.kind == CheckKind::External);
        if is_report {
            return;
        }
        let own = register.service.as_ref().map(|service| &service.id);
        let timed = register.checks.iter().filter(|check| own.is_none() && check.deregister_after.is_some());
        for id in timed.filter_map(|check| check.service.as_ref()).chain(own) {
            self.restart_removal(w, InstanceKey { node: register.node.clone(), id: id.clone() });
        }
    }

    /// Restarts the timers of an instance.
    pub(super) fn restart_removal(&mut self, w: &Writer, key: InstanceKey) {
        if self.had(replay::REGISTRATIONS_RESTART_REMOVAL) && self.health.has_critical_check(&key) {
            self.removal_delays.registered.put(key, w.time);
        }
    }
}
