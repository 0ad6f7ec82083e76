//! Moves an instance from a server's node to the host: it gets the maintenance and the status of its
//! [predecessors](super::predecessors), which are then removed.
//!
//! The registration makes the first attempt. A round makes it if that was deferred, or after a restore. The store lists
//! the instance until a server has decided, because its program may never register again.

use std::{sync::Arc, time::Duration};

use spine_consul::offer::HostWrite;
use spine_core::{CheckId, CheckKind, InstanceId, Service};
use tokio::time::sleep;

use super::{
    Cause,
    predecessors::{MoveError, Predecessors, SEARCH_TIME},
};
use crate::{
    grpc::Relay,
    host::{ANSWER_TIME, Host, RETRY_DELAY},
    offers::{Origin, Source},
    servers::Lane,
    tokens::Token,
};

/// Longest pause between two attempts, before staggering. A firewall may close the servers' ports for gRPC for good.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Makes the first attempt for an instance that a round has brought to the catalog. The caller holds the lock of
/// that round.
pub(crate) async fn remove_predecessors(host: &Host, token: Option<&Token>, service: &Service) {
    let relay = Relay::new(host.servers.clone());
    let outcome = match Predecessors::find(host, &relay, token, service, SEARCH_TIME).await {
        Ok(found) => take_over(host, &relay, token, &service.id, found).await,
        Err(error) => Err(error),
    };
    set_move_unfinished(host, &service.id, outcome == Err(MoveError::Undecided));
}

/// Repeats the attempts that no server has decided, until it is dropped.
pub(crate) async fn retry_moves(host: Arc<Host>) {
    let mut store = host.store.subscribe();
    let mut failures = 0;
    while store.wait_for(|stored| !stored.offers.unfinished_moves.is_empty()).await.is_ok() {
        sleep(host.servers.ask(|uplink, _| uplink.staggered_backoff(RETRY_DELAY, failures, RETRY_DELAY_MAX)))
            .await;
        host.servers.await_turn(Lane::Background).await;
        let has_failed = host.servers.may_have_leader() && retry_each(&host).await.is_err();
        failures = if has_failed { failures + 1 } else { 0 };
    }
}

/// Stops at the first undecided attempt, so that an overloaded server gets no request for each instance.
async fn retry_each(host: &Host) -> Result<(), MoveError> {
    let relay = Relay::new(host.servers.clone());
    for id in host.store.get().offers.unfinished_moves.clone() {
        match retry(host, &relay, &id).await {
            Some(undecided @ Err(MoveError::Undecided)) => return undecided,
            Some(Ok(()) | Err(MoveError::Refused)) => set_move_unfinished(host, &id, false),
            None => {}
        }
    }
    Ok(())
}

/// `None` if the instance isn't ready for an attempt, or has changed during it.
async fn retry(host: &Host, relay: &Relay, id: &InstanceId) -> Option<Result<(), MoveError>> {
    // Until the host's instance is listed, its predecessors are all that clients find.
    let listed_offer = || {
        let offer = host.store.get().offers.moving_service(id).cloned();
        offer.filter(|_| host.known_catalog().instances.contains_key(id))
    };
    let offer = listed_offer()?;
    let token = offer.source.token.as_ref();
    let search = Predecessors::find(host, relay, token, &offer.content.service, ANSWER_TIME).await;
    // Programs wait for the lock, and most searches find nothing.
    let has_rows = search.as_ref().is_ok_and(|found| !found.is_empty());
    let _lock = if has_rows { Some(host.sync_lock.write().await) } else { None };
    if listed_offer()? != offer {
        return None;
    }
    Some(async { take_over(host, relay, token, id, search?).await }.await)
}

/// Gives the host's instance the maintenance and the status of its predecessors, and only then removes them.
pub(super) async fn take_over(
    host: &Host,
    relay: &Relay,
    token: Option<&Token>,
    id: &InstanceId,
    found: Predecessors,
) -> Result<(), MoveError> {
    let stored = host.store.get();
    if let Some(maintenance) = found.maintenance(id, &stored.offers) {
        let write = HostWrite::Check(maintenance.into());
        send(host, token, id, &write).await?;
        let source = Source::new(Origin::Api, token.cloned(), None);
        host.store.change(|stored| stored.offers.apply(&write, &source));
    }
    // The agent runs a probe itself, but a program's next report may be far off.
    for check in stored.offers.checks_of(id) {
        let check = &check.content.definition;
        if matches!(check.kind, CheckKind::Ttl(_))
            && is_unreported(host, &check.id)
            && let Some(status) = found.serving_status(&check.id)
        {
            send(host, token, id, &HostWrite::report_to(check.id.clone(), status, "")).await?;
        }
    }
    found.remove(host, relay, token).await
}

/// True if a check has its initial status. Only the catalog shows the reports from before a restart of the agent.
fn is_unreported(host: &Host, id: &CheckId) -> bool {
    host.results.get(id).is_none()
        && host.known_catalog().checks.get(id).is_none_or(|row| row.modify_index == row.create_index)
}

/// Sends a change of the host's instance, and logs a failure.
async fn send(
    host: &Host,
    token: Option<&Token>,
    id: &InstanceId,
    write: &HostWrite,
) -> Result<(), MoveError> {
    let answer = host.call_as(token, write.request().into()).await;
    host.reads.lock().record_change();
    let (error, reason) = match answer {
        Ok(answer) if answer.status.is_success() => return Ok(()),
        Ok(answer) if answer.verdict().is_transient() => (MoveError::Undecided, answer.text()),
        Ok(answer) => (MoveError::Refused, answer.text()),
        Err(error) => (MoveError::Undecided, error.to_string()),
    };
    host.warnings.warn(error.cause(Cause::RemovalRefused), Some(id.as_str()), None, Some(&reason));
    Err(error)
}

/// Begins or ends the attempts for an instance.
pub(crate) fn set_move_unfinished(host: &Host, id: &InstanceId, is_unfinished: bool) {
    // A change copies the store.
    if host.store.get().offers.unfinished_moves.contains(id) != is_unfinished {
        host.store.change(|stored| stored.offers.set_move_unfinished(id, is_unfinished));
    }
}
