//! `/v1/connect/ca/configuration`: settings of the CA. Only the lifetime of leaf certificates can be changed.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use spine_core::{
    MeshCa, Ttl,
    access::{Access, Need, Resource},
    limits::LEAF_TTL_DEFAULT,
    mesh::{CaUpdate, CaView},
};
use spine_model::{NoEffect, Reader, names::is_same};
use spine_registry::{duration::GoDuration, mesh::ca, registry::Consistency};

use crate::{
    body::says_nothing,
    call::{Call, HandlerResult},
    error::Failure,
    unsupported,
};

/// Name that Consul gives its built-in CA.
const PROVIDER: &str = "consul";
/// The only setting that can be changed.
const LEAF_TTL: &str = "LeafCertTTL";
const ROOT_TTL: &str = "RootCertTTL";

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConfigurationBody {
    provider: String,
    config: Map<String, Value>,
    _state: NoEffect,
    _force_without_cross_signing: NoEffect,
}

/// Settings that can't be changed.
fn fixed() -> [(&'static str, Value); 2] {
    [("PrivateKeyType", "ec".into()), ("PrivateKeyBits", 256.into())]
}

/// Lifetime of the root that signs, in whole hours: its validity begins a minute early, for clocks that differ.
fn root_ttl(ca: &CaView) -> Option<GoDuration> {
    const HOUR: u64 = 3_600_000;
    let root = &ca.active()?.root;
    Some(Ttl(root.not_after.0.saturating_sub(root.not_before.0) / HOUR * HOUR).into())
}

/// Duration without zeros at its end: `72h`. Consul repeats the operator's text, which has that form.
fn short_text(duration: GoDuration) -> String {
    duration.to_string().replace("h0m0s", "h").replace("m0s", "m")
}

/// Reads the settings.
pub(super) async fn get(call: Call) -> HandlerResult {
    let requested = call.requested_view(&|view| view.head(&MeshCa)).await?;
    requested.view.require(Need::unnamed(Access::Read, Resource::Operator))?;
    let found = requested.view.ask(&MeshCa)?;
    let mut config: Value = fixed().into_iter().collect();
    config[LEAF_TTL] = short_text(found.value.leaf_ttl.into()).into();
    if let Some(ttl) = root_ttl(&found.value) {
        config[ROOT_TTL] = short_text(ttl).into();
    }
    let index = found.index.0;
    let wire = json!({"Provider": PROVIDER, "Config": config, "CreateIndex": index, "ModifyIndex": index});
    Ok(call.json(&wire).with_all(requested.headers(found.index, &call.registry().status())))
}

/// Replaces the settings.
pub(super) async fn put(call: Call) -> HandlerResult {
    let (ConfigurationBody { provider, config, .. }, ignored) = Reader::REQUEST.read_json(&call.body)?;
    match &*provider {
        PROVIDER => {}
        "" => return Err(Failure::bad_request(format!("Provider must be {PROVIDER:?}"))),
        other => return Err(unsupported::error(format!("the CA provider {other:?}"))),
    }
    // Clients send back what they have read.
    let root = root_ttl(&call.unrestricted_view().ask(&MeshCa)?.value);
    let is_unchanged = |name: &str, value: &Value| {
        if is_same(name, ROOT_TTL) {
            return GoDuration::deserialize(value).is_ok_and(|ttl| Some(ttl) == root);
        }
        fixed().iter().any(|(setting, fixed)| is_same(name, setting) && value == fixed)
    };
    let mut ttl = LEAF_TTL_DEFAULT;
    for (name, value) in config.into_iter().filter(|(_, value)| !value.is_null()) {
        if is_same(&name, LEAF_TTL) {
            let wrong = |error| Failure::Decode(format!("Config.{LEAF_TTL}: {error}"));
            ttl = GoDuration::deserialize(value).map_err(wrong)?.ttl().unwrap_or_default();
        } else if !says_nothing(&value) && !is_unchanged(&name, &value) {
            return Err(unsupported::error(format!(
                "the CA setting {name}; `spine ca rotate` makes a new root"
            )));
        }
    }
    ca::update(call.registry(), &call.context(Consistency::Linearizable), CaUpdate::SetLeafTtl(ttl)).await?;
    Ok(call.json(&true).with_ignored(&ignored))
}
