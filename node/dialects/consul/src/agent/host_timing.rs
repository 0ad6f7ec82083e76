//! Renewal of a host whose agent answers repeated reports and registrations itself. The response vouches for the
//! rows and the credentials of those requests.

use std::time::Duration;

use spine_core::{CheckKey, CheckUpdate, Command, Dialect, Index, TimedRows};
use spine_registry::{
    read::Read,
    registry::{Consistency, Context, Credential, Error},
    view::View,
};
use tokio::time::Instant;

use crate::{
    call::Call,
    error::Failure,
    host::{ProgramCredential, TimingRequest, TimingResponse},
    limits::HOST_CREDENTIALS_MAX,
};

/// Time that a refusal must leave for a plain renewal. After a longer wait, the renewals themselves are too many.
const RENEWAL_TIME: Duration = Duration::from_secs(3);

/// Renews a lease with this report, and the timing of the host's rows with it.
pub(super) async fn renew(
    call: &Call,
    report: CheckUpdate,
    request: &TimingRequest,
) -> Result<TimingResponse, Failure> {
    if request.credentials.len() > HOST_CREDENTIALS_MAX {
        return Err(Failure::BadRequest(format!(
            "Too many Credentials: at most {HOST_CREDENTIALS_MAX} are allowed"
        )));
    }
    let lease = CheckKey { node: report.node.clone(), id: report.check.clone() };
    let timing = request.command(lease, report.output.clone())?;
    let rows = TimedRows { node: report.node.clone(), rows: timing.timed.keys().cloned().collect() };
    // Marks that no renewal lists end by themselves.
    let is_empty = timing.timed.is_empty() && timing.missed.is_empty();
    let command =
        if is_empty { Command::CheckUpdate(report.clone()) } else { Command::HostTiming(timing.into()) };
    let cx = call.context(Consistency::Linearizable);
    let applied = match call.registry().propose(&cx, command).await {
        // A change of the marks waits with the other writes. It must not cost the host its lease.
        Err(Error::Overloaded { .. }) if !is_empty && Instant::now() + RENEWAL_TIME < cx.deadline => {
            call.propose(Command::CheckUpdate(report)).await?;
            return Ok(TimingResponse::default());
        }
        applied => applied?,
    };
    applied.result?;
    // The sender may write the node, or the renewal would have been refused.
    let mut view = call.unrestricted_view();
    // A follower may answer the renewal of a lease before it has applied it, and so miss a revocation.
    if view.index() < applied.index && !is_empty {
        view = call.registry().consistent_view(&Context::new(Dialect::Internal)).await?;
    }
    let timed = view.ask(&rows)?.value;
    let unchanged = |credential| unchanged_after(call, &view, credential, request.since);
    Ok(TimingResponse {
        is_applied: true,
        index: view.index().max(applied.index),
        wall: view.wall(),
        stamp: timed.stamp,
        rows: request.rows_in(&timed),
        credentials: request.credentials.iter().map(unchanged).collect(),
    })
}

/// Index after which the rights of a credential haven't changed. Usually nobody's have, so it isn't looked up.
fn unchanged_after(
    call: &Call,
    view: &View,
    ProgramCredential(secret): &ProgramCredential,
    since: Index,
) -> Option<Index> {
    // A JWT also ends when its issuer drops a key, which changes nothing in the state.
    if view.governance_revision() <= since && !secret.contains('.') {
        return Some(view.governance_revision());
    }
    let credential = (!secret.is_empty()).then(|| Credential::Secret(secret.clone()));
    view.rights_changed_of(&Context { credential, ..call.context(Consistency::Stale) })
}
