//! Finishes the move of an instance from a server's node to the host, when no client's call can: the registration
//! was deferred, no server answered in time, or a restore has brought its [predecessors](super::predecessors) back.
//!
//! The store lists such an instance until a server has decided, because its program may never register again.

use std::{sync::Arc, time::Duration};

use spine_consul::offer::HostWrite;
use spine_core::{InstanceId, Service};
use tokio::time::sleep;

use super::predecessors::{MoveError, Predecessors, SEARCH_TIME};
use crate::{
    grpc::Relay,
    host::{ANSWER_TIME, Host, RETRY_DELAY},
    offers::{Origin, Source},
    tokens::Token,
};

/// Longest pause between two attempts. A firewall may close the servers' ports for gRPC for good.
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);

/// Makes the first attempt for an instance that a round has brought to the catalog. The caller holds the lock of
/// that round.
pub(crate) async fn remove_predecessors(host: &Host, token: Option<&Token>, service: &Service) {
    let relay = Relay::new(host.servers.clone());
    let outcome = match Predecessors::find(host, &relay, token, service, SEARCH_TIME).await {
        Ok(found) => take_over(host, &relay, token, &service.id, found).await,
        Err(error) => Err(error),
    };
    record_attempt(host, &service.id, outcome);
}

/// Repeats the attempts that no server has decided, until it is dropped.
pub(crate) async fn retry_moves(host: Arc<Host>) {
    let mut store = host.store.subscribe();
    let mut pause = RETRY_DELAY;
    while store.wait_for(|stored| !stored.offers.unfinished_moves.is_empty()).await.is_ok() {
        sleep(pause).await;
        let has_failed = host.servers.may_have_leader() && retry_each(&host).await.is_err();
        pause = if has_failed { RETRY_DELAY_MAX.min(2 * pause) } else { RETRY_DELAY };
    }
}

/// Stops when no server answers, so that an overloaded one gets no request for each instance.
async fn retry_each(host: &Host) -> Result<(), MoveError> {
    let relay = Relay::new(host.servers.clone());
    for id in host.store.get().offers.unfinished_moves.clone() {
        // The predecessors may be all that clients find, as long as the host's instance isn't listed.
        let listed_offer = || {
            let offer = host.store.get().offers.moving_service(&id).cloned();
            offer.filter(|_| host.known_catalog().instances.contains_key(&id))
        };
        let Some(offer) = listed_offer() else { continue };
        let token = offer.source.token.as_ref();
        // Programs wait for the lock, so the search runs without it.
        let found = Predecessors::find(host, &relay, token, &offer.content.service, ANSWER_TIME).await;
        if let Err(error @ MoveError::NoAnswer) = found {
            return Err(error);
        }
        let _lock = host.sync_lock.write().await;
        if listed_offer().as_ref() != Some(&offer) {
            continue;
        }
        let outcome = match found {
            Ok(found) => take_over(host, &relay, token, &id, found).await,
            Err(error) => Err(error),
        };
        record_attempt(host, &id, outcome);
        if outcome == Err(MoveError::NoAnswer) {
            return outcome;
        }
    }
    Ok(())
}

/// Gives the host's instance the maintenance of its predecessors, and removes them.
async fn take_over(
    host: &Host,
    relay: &Relay,
    token: Option<&Token>,
    id: &InstanceId,
    found: Predecessors,
) -> Result<(), MoveError> {
    let maintenance = found.maintenance(id, &host.store.get().offers);
    if let Some(maintenance) = maintenance.filter(|_| !found.must_stay()) {
        // It is stored as pending, so the next round sends it if this request fails.
        let write = HostWrite::Check(maintenance.into());
        let source = Source::new(Origin::Api, token.cloned(), None);
        host.store.change(|stored| stored.offers.apply(&write, &source));
        let _ = host.call_as(token, write.request().into()).await;
    }
    found.remove(host, relay, token).await
}

/// Lists an instance for another attempt if no server has decided this one.
pub(super) fn record_attempt(host: &Host, id: &InstanceId, outcome: Result<(), MoveError>) {
    set_move_unfinished(host, id, outcome == Err(MoveError::NoAnswer));
}

/// Begins or ends the attempts for an instance.
pub(crate) fn set_move_unfinished(host: &Host, id: &InstanceId, is_unfinished: bool) {
    // A change copies the store.
    if host.store.get().offers.unfinished_moves.contains(id) != is_unfinished {
        host.store.change(|stored| stored.offers.set_move_unfinished(id, is_unfinished));
    }
}
