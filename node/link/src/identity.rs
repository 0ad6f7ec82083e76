//! Stored form of a link's identity: encrypted like a secret, so that it follows rotations and restores.

use spine_core::{EncryptedValue, link::Link};
use spine_identity::LinkIdentity;
use spine_registry::{Context, Error, Registry, secrets};

pub(crate) async fn encrypt(
    registry: &dyn Registry,
    cx: &Context,
    link: &str,
    identity: &LinkIdentity,
) -> Result<EncryptedValue, Error> {
    let plain = serde_json::to_vec(identity).expect("it has only texts and numbers");
    secrets::encrypt(registry, cx, &purpose(link), &plain).await
}

/// Reads the present identity of a link.
pub(crate) fn read(registry: &dyn Registry, name: &str) -> Result<LinkIdentity, String> {
    let state = registry.hub().newest();
    let stored = state.links().get(name).map(AsRef::as_ref).and_then(|link: &Link| link.identity.as_ref());
    let plain =
        secrets::decrypt(registry.seal_keys(), &state, &purpose(name), stored.ok_or("the link was removed")?);
    serde_json::from_slice(&plain.map_err(|error| error.to_string())?)
        .map_err(|_| format!("{} is damaged", purpose(name)))
}

fn purpose(link: &str) -> String {
    format!("the identity of the link {link}")
}
