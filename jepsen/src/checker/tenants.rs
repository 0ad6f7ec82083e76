//! Checks that others can neither read nor change the things of tenant A, and that A keeps its rights.
//!
//! No fault excuses anything. A stale read may miss a new token, but every server has applied the tokens and
//! A's things before the run begins, and one that starts answers no read before it has caught up.

use std::collections::BTreeMap;

use super::Findings;
use crate::history::{Call, Effect, History, Operation, Outcome, Response, Tenant, TenantCall};

/// Checks all responses, and that each request of the final round was tested. That round ends early only at a
/// request that it can't test.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let mut final_round: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        let Call::Tenant(call) = &operation.call else { continue };
        if let Some(rule) = broken_rule(operation, call) {
            findings.violation(rule, operation.describe());
        }
        if call.last {
            final_round.entry((call, operation.dialect.to_string())).or_default().push(operation);
        }
    }
    for ((call, _), attempts) in &final_round {
        if !attempts.iter().any(|one| call.is_tested_by(&one.outcome)) {
            findings.void.push(format!("the final round could not test {}", attempts[0].describe()));
        }
    }
    if final_round.is_empty() {
        findings.void.push("there was no final round".to_owned());
    }
    findings
}

fn broken_rule(operation: &Operation, call: &TenantCall) -> Option<&'static str> {
    if call.sender == Tenant::A {
        let is_missing = operation.response().is_some() && !call.has_succeeded(operation.response());
        if operation.outcome.is_denial() {
            Some("owner refused")
        } else if shows(operation, Tenant::B) {
            Some("foreign data seen")
        } else {
            (is_missing && call.effect != Effect::Watch).then_some("owner's data lost")
        }
    } else if shows(operation, Tenant::A) {
        Some("marker disclosed")
    } else {
        (call.owner == Tenant::A && call.has_succeeded(operation.response()))
            .then_some("foreign change accepted")
    }
}

/// Returns whether the response or the error has the marker of a tenant.
fn shows(operation: &Operation, tenant: Tenant) -> bool {
    match &operation.outcome {
        Outcome::Ok(out) => matches!(out, Response::Marked { markers, .. } if markers.contains(&tenant)),
        Outcome::Fail(error) | Outcome::Unknown(error) => tenant.is_shown_in(error),
    }
}
