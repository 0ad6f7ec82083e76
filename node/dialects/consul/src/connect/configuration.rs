//! `/v1/connect/ca/configuration`: settings of the CA. Only the lifetime of leaf certificates can be changed.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use spine_core::{
    MeshCa,
    access::{Access, Need, Resource},
    limits::LEAF_TTL_DEFAULT,
    mesh::CaUpdate,
};
use spine_registry::{duration::GoDuration, mesh::ca, registry::Consistency};

use crate::{
    body::says_nothing,
    call::{Call, HandlerResult},
    error::Failure,
    field_names::FieldNames,
    unsupported,
};

/// Name that Consul gives its built-in CA.
const PROVIDER: &str = "consul";

const NAMES: FieldNames = FieldNames {
    names: "Provider Config LeafCertTTL PrivateKeyType PrivateKeyBits",
    opaque: &[],
    keyed: &[],
};

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConfigurationBody {
    provider: String,
    config: SettingsBody,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SettingsBody {
    #[serde(rename = "LeafCertTTL")]
    leaf_ttl: Option<GoDuration>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// Settings that can't be changed.
fn fixed() -> Value {
    json!({"PrivateKeyType": "ec", "PrivateKeyBits": 256})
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
    let mut config = fixed();
    config["LeafCertTTL"] = short_text(found.value.leaf_ttl.into()).into();
    let index = found.index.0;
    let wire = json!({"Provider": PROVIDER, "Config": config, "CreateIndex": index, "ModifyIndex": index});
    Ok(call.json(&wire).with_all(requested.headers(found.index, &call.registry().status())))
}

/// Replaces the settings.
pub(super) async fn put(call: Call) -> HandlerResult {
    let ConfigurationBody { provider, config } = FieldNames::read(NAMES.parse(&call.body)?)?;
    match &*provider {
        PROVIDER => {}
        "" => return Err(Failure::bad_request(format!("Provider must be {PROVIDER:?}"))),
        other => return Err(unsupported::error(format!("the CA provider {other:?}"))),
    }
    let is_changed = |(name, value): &(&String, &Value)| !says_nothing(value) && fixed()[name] != **value;
    if let Some((name, _)) = config.others.iter().find(is_changed) {
        return Err(unsupported::error(format!("the CA setting {name}; `spine ca rotate` makes a new root")));
    }
    let ttl = config.leaf_ttl.map_or(LEAF_TTL_DEFAULT, |ttl| ttl.ttl().unwrap_or_default());
    ca::update(call.registry(), &call.context(Consistency::Linearizable), CaUpdate::SetLeafTtl(ttl)).await?;
    Ok(call.json(&true))
}
