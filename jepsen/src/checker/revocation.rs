//! Checks that a revoked credential writes nothing. Once a revocation is acknowledged, no write under that
//! credential is acknowledged any more, and none takes effect.

use std::collections::BTreeMap;

use super::{Findings, set};
use crate::{
    clock::Micros,
    history::{Call, Counter, History, Operation, Response},
};

/// Checks the sets of all credentials. They must also satisfy the promises of [`set`].
pub fn check(history: &History) -> Findings {
    let mut findings = set::check(history);
    let revoked = revocations(history);
    if revoked.is_empty() {
        findings.undecided("no credential was revoked");
    }
    let mut late_additions = 0;
    let mut first_reads: BTreeMap<&str, (&Operation, &[u64])> = BTreeMap::new();
    for operation in &history.operations {
        let (Call::Add { set, .. } | Call::Members { set, .. }) = &operation.call else {
            continue;
        };
        let Some(Revocation { at, index }) = revoked.get(set.as_str()) else {
            continue;
        };
        if let (Some(index), Some(Response::Written { index: Some(written), .. })) =
            (index, operation.response())
            && operation.dialect.counter() == Counter::Index
            && written > index
        {
            let detail = format!("{}; its credential was revoked at index {index}", operation.describe());
            findings.violation("index after revocation", detail);
        }
        if operation.start <= *at {
            continue;
        }
        match (&operation.call, operation.response()) {
            (Call::Add { .. }, Some(_)) => {
                let detail = format!("{}; its credential was revoked at {at}", operation.describe());
                findings.violation("write after revocation", detail);
            }
            (Call::Add { .. }, None) => late_additions += 1,
            (Call::Members { stale, last, .. }, Some(Response::Members { members, .. }))
                if !stale || *last =>
            {
                let (first, expected) = first_reads.entry(set).or_insert((operation, members));
                if members != expected {
                    let detail = format!(
                        "{set}, whose credential was revoked at {at}, had {} members at {}, and {} at {}",
                        expected.len(),
                        first.start,
                        members.len(),
                        operation.start
                    );
                    findings.violation("effect after revocation", detail);
                }
            }
            _ => {}
        }
    }
    if late_additions == 0 && findings.count == 0 {
        findings.undecided("no client used a revoked credential");
    }
    findings
}

/// Acknowledged revocation.
struct Revocation {
    at: Micros,
    /// Its index, if the API tells it.
    index: Option<u64>,
}

/// Returns the first acknowledged revocation of each set's credential.
fn revocations(history: &History) -> BTreeMap<&str, Revocation> {
    let mut revoked = BTreeMap::new();
    for operation in &history.operations {
        if let (Call::RevokeCredential { set, .. }, Some(Response::Written { index, .. })) =
            (&operation.call, operation.response())
        {
            let revocation = Revocation { at: operation.end, index: *index };
            revoked.entry(set.as_str()).or_insert(revocation);
        }
    }
    revoked
}
