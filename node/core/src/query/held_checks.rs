//! Checks within the values of answers. Their definitions may hold secrets, which not every reader gets.

use std::sync::Arc;

use super::{CheckView, Endpoint, EventBatch, Execution, NewestRows};
use crate::{
    event::{Change, Delta, Event},
    health::Check,
    id::ServiceName,
    outcome::{CatalogDone, Outcome},
};

/// Function that may replace a check. It also gets the service that the check monitors, if there is one and
/// it is known.
pub type CheckVisitor<'a> = dyn FnMut(&mut Arc<Check>, Option<&ServiceName>) + 'a;

/// Function that shows a visitor all checks in a value.
pub type VisitChecks<T> = fn(&mut T, &mut CheckVisitor<'_>);

/// Value that contains checks.
pub trait HoldsChecks {
    /// Calls `visit` for each check.
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>);
}

impl<T: HoldsChecks> HoldsChecks for Vec<T> {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        for value in self {
            value.visit_checks(visit);
        }
    }
}

impl<T: HoldsChecks> HoldsChecks for Option<T> {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        if let Some(value) = self {
            value.visit_checks(visit);
        }
    }
}

impl<T: HoldsChecks, E> HoldsChecks for Result<T, E> {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        if let Ok(value) = self {
            value.visit_checks(visit);
        }
    }
}

impl HoldsChecks for CheckView {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        visit(&mut self.check, self.instance.as_ref().map(|row| &row.service.name));
    }
}

impl HoldsChecks for Endpoint {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        for check in &mut self.checks {
            let service = check.definition.service.is_some().then_some(&self.instance.service.name);
            visit(check, service);
        }
    }
}

impl HoldsChecks for Execution {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        self.endpoints.visit_checks(visit);
    }
}

impl HoldsChecks for Event {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        let Change::Check(_, service, Delta { before, after }) = &mut self.change else {
            return;
        };
        if let Some(before) = before {
            // The event names only the new service of a check that has moved to another instance.
            let has_moved = after.as_ref().is_some_and(|after| after.instance_key() != before.instance_key());
            visit(before, service.as_ref().filter(|_| !has_moved));
        }
        if let Some(after) = after {
            visit(after, service.as_ref());
        }
    }
}

impl HoldsChecks for EventBatch {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        self.events.visit_checks(visit);
    }
}

impl HoldsChecks for NewestRows<Event> {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        self.rows.visit_checks(visit);
    }
}

impl HoldsChecks for Outcome {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        let Self::CatalogTxn { done, .. } = self else {
            return;
        };
        for done in done {
            if let CatalogDone::Check(check, instance) = done {
                visit(check, instance.as_ref().map(|row| &row.service.name));
            }
        }
    }
}
