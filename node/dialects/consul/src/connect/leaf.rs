//! `/v1/agent/connect/ca/leaf/`: the certificate of a service.

use std::{sync::Once, time::Duration};

use serde_json::json;
use spine_core::{Index, MeshCa, Topic};
use spine_registry::{
    mesh::ca::{self, Leaf},
    read::Read,
    registry::{Consistency, Error},
    view::View,
};
use tokio::time::Instant;

use crate::{
    blocking::{RequestedView, Source},
    call::{Call, HandlerResult},
    error::Failure,
    moment::rfc3339,
};

/// Returns the certificate of a service with its private key. A blocking query waits for the next one.
pub(super) async fn get(call: Call) -> HandlerResult {
    let service = call.name_or(Failure::MissingServiceName)?;
    let registry = call.registry();
    let cx = call.context(Consistency::Stale);
    let mut view = registry.consistent_view(&cx).await?;
    let leaf = call.dialect.leaves.get(registry, &view, &service);
    let mut leaf = leaf.inspect_err(|error| log_missing_key(error, &service))?;
    if let Some((known, wait)) = call.params.wait()? {
        let renewal = Duration::from_millis(leaf.term.renew_at.0.saturating_sub(ca::now(registry, &view).0));
        let until = Instant::now() + call.spread(wait).min(renewal);
        let is_known = |view: &View| Ok((index(view, &leaf)? == known).then(|| vec![Topic::CaRoots]));
        view = match registry.view_when(view, until, &is_known).await {
            Ok(_) | Err(Error::ShuttingDown) => registry.newest_view(&cx),
            Err(error) => return Err(error.into()),
        };
        leaf = call.dialect.leaves.get(registry, &view, &service)?;
    }
    let index = index(&view, &leaf)?;
    let reply = call.json(&json!({
        "SerialNumber": leaf.serial,
        "CertPEM": leaf.chain_pem,
        "PrivateKeyPEM": leaf.key_pem,
        "Service": service,
        "ServiceURI": leaf.uri,
        "ValidAfter": rfc3339(leaf.not_before),
        "ValidBefore": rfc3339(leaf.not_after),
        "CreateIndex": index.0,
        "ModifyIndex": index.0,
    }));
    let source = Source::Server;
    Ok(reply.with_all(RequestedView { view, source }.headers(index, &registry.status())))
}

/// Logs the first request that fails for want of a sealing key. Some clients hide the error: Traefik just
/// waits for its certificate, and routes nothing.
fn log_missing_key(error: &Error, service: &str) {
    static LOGGED: Once = Once::new();
    if let Error::NoSealKey(_) = error {
        LOGGED.call_once(|| tracing::warn!(service, "a service gets no certificate: {error}"));
    }
}

/// Number that changes with the certificate, and is the same on every server. A renewal writes nothing, so no
/// index of the state would do.
fn index(view: &View, leaf: &Leaf) -> Result<Index, Error> {
    Ok(Index(view.head(&MeshCa)?.index.0 + leaf.term.since.0))
}
