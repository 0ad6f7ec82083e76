//! Checks that others can neither read nor change the things of tenant A, and that A keeps its rights.
//!
//! No fault excuses anything. A stale read may miss a new token, but every server has applied the tokens and
//! A's things before the run begins, and one that starts answers no read before it has caught up.

use std::collections::{BTreeMap, HashSet};

use super::Findings;
use crate::history::{Call, Effect, History, Operation, Outcome, Response, Tenant, TenantCall};

/// Parts of the errors by which the dialects refuse a request for its credential.
const DENIALS: [&str; 8] = [
    "Permission denied",
    "ACL not found",
    "no_rule:",
    "no_credential:",
    "unknown_credential:",
    "PermissionDenied",
    "Unauthenticated",
    "user name is empty",
];

/// Checks all responses, and that each request was tested.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let mut cases: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    let mut controlled = HashSet::new();
    for operation in &history.operations {
        let Call::Tenant(call) = &operation.call else { continue };
        if let Some(rule) = broken_rule(operation, call) {
            findings.violation(rule, operation.describe());
        }
        if call.owner == Tenant::A {
            cases.entry((call, operation.dialect.to_string())).or_default().push(operation);
        } else if call.has_succeeded(operation.response()) {
            controlled.insert((&call.request, operation.dialect, call.stale, call.through_agent));
        }
    }
    let gaps = cases.iter().filter_map(|((call, _), tries)| {
        let is_answered = |one: &&Operation| match call.sender {
            Tenant::A => call.has_succeeded(one.response()),
            Tenant::B | Tenant::Anonymous => one.response().is_some() || is_denied(one),
        };
        let gap = if tries.len() < 2 {
            // The requests are sent in turn, so all were sent if each was sent again.
            "the run was too short to repeat"
        } else if !tries.iter().any(is_answered) {
            "there was never an answer to"
        } else if !controlled.contains(&(&call.request, tries[0].dialect, call.stale, call.through_agent)) {
            "B never succeeded on its own things with"
        } else {
            return None;
        };
        Some(format!("{gap} {}", tries[0].describe()))
    });
    findings.void.extend(gaps.take(1));
    if cases.is_empty() {
        findings.void.push("no request concerned the things of A".to_owned());
    }
    findings
}

fn broken_rule(operation: &Operation, call: &TenantCall) -> Option<&'static str> {
    if call.sender == Tenant::A {
        let is_missing = operation.response().is_some() && !call.has_succeeded(operation.response());
        if is_denied(operation) {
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

fn is_denied(operation: &Operation) -> bool {
    let (Outcome::Fail(error) | Outcome::Unknown(error)) = &operation.outcome else { return false };
    error.starts_with("403 ") || DENIALS.iter().any(|denial| error.contains(denial))
}
