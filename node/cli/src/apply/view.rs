//! Views: the content of an item as JSON, in the same form for files and for the cluster. A view has nothing
//! that the cluster assigns, so two items are equal if their views are.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use spine_client::proto as v1;
use spine_core::ConfigEntry;
use spine_model::{catalog::CheckBody, config_entry::fields, wire::DefinitionWire};
use spine_native::registration::decode;

use crate::HIDDEN;

pub(super) fn object(mut fields: Map<String, Value>) -> Value {
    fields.remove("ID");
    // A policy that is yet to be created has no id.
    for link in fields.get_mut("Policies").and_then(Value::as_array_mut).into_iter().flatten() {
        *link = link["Name"].take();
    }
    fields.into()
}

pub(super) fn config_entry(entry: &ConfigEntry) -> Value {
    let mut fields = fields(entry);
    // An entry that couldn't be decoded has its kind among the fields.
    fields.remove("Kind");
    fields.insert("Name".to_owned(), (*entry.name).into());
    fields.into()
}

/// Gives the fields that the cluster has hidden the texts of another view. True if there was one.
pub(super) fn fill_hidden(view: &mut Value, other: &Value) -> bool {
    if let Value::Object(fields) = view {
        let mut found = false;
        for (name, value) in fields {
            found |= fill_hidden(value, &other[name]);
        }
        return found;
    }
    let is_hidden = view == HIDDEN && other.is_string();
    if is_hidden {
        view.clone_from(other);
    }
    is_hidden
}

pub(super) fn key(value: &[u8], flags: u64) -> Value {
    match str::from_utf8(value) {
        Ok(text) => json!({"Value": text, "Flags": flags}),
        Err(_) => json!({"Value (base64)": BASE64_STANDARD.encode(value), "Flags": flags}),
    }
}

pub(super) fn node(node: &v1::NodeDefinition) -> Value {
    let v1::NodeDefinition { id, address, tagged_addresses, meta, locality: place } = node;
    json!({
        "ID": id, "Address": address, "TaggedAddresses": tagged_addresses, "NodeMeta": meta,
        "Locality": place.as_ref().map(locality),
    })
}

/// View of an instance. The status of a check isn't part of it, because the check itself sets that.
pub(super) fn instance<'a>(
    service: &v1::Service,
    checks: impl IntoIterator<Item = &'a v1::CheckDefinition>,
) -> Value {
    let tagged = service.tagged_addresses.iter();
    let tagged = tagged.map(|(tag, at)| (tag.clone(), json!({"Address": at.address, "Port": at.port})));
    let ports = service.ports.iter();
    let ports = ports.map(|port| json!({"Name": port.name, "Port": port.port, "Default": port.is_default}));
    let weights = service.weights.filter(|weights| (weights.passing, weights.warning) != (1, 1));
    let checks: Map<_, _> =
        checks.into_iter().map(|definition| (definition.id.clone(), check(definition))).collect();
    json!({
        "Service": service.name, "Kind": service.kind, "Address": service.address, "Port": service.port,
        "SocketPath": service.socket_path, "Tags": service.tags, "Meta": service.meta,
        "TaggedAddresses": tagged.collect::<Map<_, _>>(), "Ports": ports.collect::<Value>(),
        "Weights": weights.map(|weights| json!({"Passing": weights.passing, "Warning": weights.warning})),
        "Locality": service.locality.as_ref().map(locality), "Checks": checks,
    })
}

/// View of a check: its `Definition` in Consul's API, with its name, its notes and the target of an alias.
fn check(check: &v1::CheckDefinition) -> Value {
    // The checks of files can be decoded, so one that can't differs from all of them.
    let decoded = decode::check(check.clone(), None, None);
    let body = decoded.map_or_default(|(definition, details)| CheckBody::of(&definition, &details));
    let mut view = json!(DefinitionWire(&body));
    view["Name"] = check.name.as_str().into();
    view["Notes"] = body.notes.into();
    view["AliasService"] = body.alias_service.into();
    view["AliasNode"] = body.alias_node.into();
    view
}

fn locality(locality: &v1::Locality) -> Value {
    json!({"Region": locality.region, "Zone": locality.zone})
}
