//! Streams whose credential is refused.
//!
//! A refused sidecar no longer follows intentions, so it must get no calls. The server can't mark its check:
//! anybody may claim to be that sidecar. Instead it removes the client's listener before it ends the stream.
//! The real sidecar closes its port, and its check fails. A stranger changes only his own Envoy.
//!
//! Invariant: the response depends on the client's requests alone, so it reveals nothing.

use futures::FutureExt;
use spine_core::{Rejection, access::Reason};
use spine_registry::Error;
use tokio::{sync::Semaphore, time::timeout};
use tonic::Streaming;

use crate::{
    Identity, limits,
    resource::{Name, ResourceType, Version},
    stream::{RequestedNames, Response, wire::WireRequest},
};

/// Places for the refused streams whose requests are awaited.
pub(super) struct RefusedStreams(Semaphore);

/// True if an error is a refusal that another server would repeat.
pub(super) fn is_final(error: &Error) -> bool {
    matches!(error, Error::Refused(Rejection::Forbidden(refusal))
        if !matches!(refusal.reason, Reason::KeysUnavailable | Reason::NotYetValid))
}

impl RefusedStreams {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(limits::REFUSED_STREAMS_MAX))
    }

    /// Response that closes the port of a sidecar. `None` if the client is no sidecar, or has no such port.
    pub(super) async fn closing<R: WireRequest>(
        &self,
        first: Option<R>,
        mut requests: Streaming<R>,
    ) -> Option<Response> {
        let listeners = async {
            let mut next = match first {
                Some(first) => first,
                None => requests.message().await.ok()??,
            };
            let Ok(Identity::Sidecar(_)) = Identity::from_node(next.node()) else {
                return None;
            };
            loop {
                if let Some(request) = next.into_request().filter(|it| it.kind == ResourceType::Listener) {
                    return Some(request.names);
                }
                next = requests.message().await.ok()??;
            }
        };
        let held = match self.0.try_acquire() {
            Ok(_place) => timeout(limits::REFUSED_STREAM_TIME_MAX, listeners).await.ok(),
            // Envoy sends its requests at once. So strangers who take all places don't keep its port open.
            Err(_) => listeners.now_or_never(),
        };
        removal(held??)
    }
}

/// Removes the listeners of a client. The delta protocol can leave it those through which its instance calls
/// others. State of the world would have to send them again.
fn removal(held: RequestedNames) -> Option<Response> {
    let of_none = Version::of_set(std::iter::empty());
    let (removed, is_due) = match held {
        RequestedNames::Changed { mut versions, .. } => {
            versions.retain(|_, version| !Version::parse(version).is_of_outbound_listener());
            let names: Vec<Name> = versions.into_keys().map(Name::from).collect();
            let is_due = !names.is_empty();
            (names, is_due)
        }
        RequestedNames::All { version, .. } => {
            (Vec::new(), ![of_none, Version::default()].contains(&version))
        }
    };
    // After any response Envoy connects again without its back-off, so none is sent twice.
    is_due.then(|| Response {
        kind: ResourceType::Listener,
        nonce: 1,
        resources: Vec::new(),
        removed,
        version: of_none,
    })
}
