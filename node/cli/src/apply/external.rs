//! External services: from the body of Consul's `catalog/register` to registrations of the native API.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Map, Value};
use spine_client::proto as v1;
use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{Command, ExistingChecks, Locality, NodeDefinition, NodeDetails, NodeName, Register};
use spine_native::internal::encode;
use spine_server::unquoted::response_without_values;

use super::item::{Content, ItemId, Kind, required};

type Fields = Map<String, Value>;

/// Returns the instance, and its node if the fields have an address for it.
pub(super) fn define(mut fields: Fields) -> Result<Vec<(ItemId, Content)>, String> {
    let node = NodeName::parse(required(&fields, "Node")?).map_err(|error| error.to_string())?;
    let mut items = Vec::new();
    if let Some(definition) = node_definition(&node, &fields)? {
        let request = v1::RegisterRequest {
            node: node.to_string(),
            node_definition: Some(definition),
            ..v1::RegisterRequest::default()
        };
        items.push((ItemId::new(Kind::Node, node.as_str()), Content::Registration(Box::new(request))));
    }
    let Some(Value::Object(mut body)) = fields.remove("Service") else {
        return Err("`Service` is missing".to_owned());
    };
    // The label of a block is the name of the service, or the id of one that has its own name.
    let label = fields.remove("Name");
    let name = body.remove("Service").or_else(|| label.clone()).ok_or("`Service.Service` is missing")?;
    let id = body.remove("ID").or(label).unwrap_or_else(|| name.clone());
    let lists = ["Check", "Checks"].iter().filter_map(|key| fields.get(*key)?.as_array());
    let checks = lists.flatten().filter_map(Value::as_object).map(|check| check_body(check, &node, &id));
    let checks: Value = checks.collect::<Result<_, _>>()?;
    let tagged = body.get("TaggedAddresses").cloned().unwrap_or_default();
    body.extend([("Name".to_owned(), name), ("ID".to_owned(), id), ("Checks".to_owned(), checks)]);
    let decoded = ServiceOffer::decode(Value::Object(body).to_string().as_bytes());
    let (mut offer, checks) = decoded.map_err(|error| response_without_values(&error.text))?;
    // Agents add addresses of their own; the catalog doesn't.
    offer.service.tagged_addresses.retain(|tag, _| tagged.get(&**tag).is_some());
    let request = v1::RegisterRequest {
        node: node.to_string(),
        node_definition: None,
        service: Some(encode::service(&offer.service, &offer.details)),
        checks: checks.iter().map(check).collect(),
        existing_checks: v1::ExistingChecks::Replace.into(),
        heartbeat_ms: Some(0),
        sidecar: None,
    };
    let id = instance_id(node.as_str(), offer.service.id.as_str());
    items.push((id, Content::Registration(Box::new(request))));
    Ok(items)
}

/// Identity of an instance. Case doesn't count in the name of its node.
pub(super) fn instance_id(node: &str, id: &str) -> ItemId {
    ItemId::new(Kind::ExternalService, &format!("{}/{id}", node.to_ascii_lowercase()))
}

fn node_definition(node: &NodeName, fields: &Fields) -> Result<Option<v1::NodeDefinition>, String> {
    if ["Address", "ID", "NodeMeta", "TaggedAddresses", "Locality"]
        .iter()
        .all(|key| !fields.contains_key(*key))
    {
        return Ok(None);
    }
    let map = |name: &str| -> Result<BTreeMap<Arc<str>, Arc<str>>, String> {
        let given = fields.get(name).cloned().unwrap_or_else(|| Map::new().into());
        serde_json::from_value(given).map_err(|_| format!("the values of `{name}` must be texts in quotes"))
    };
    let definition = NodeDefinition {
        id: required(fields, "ID").unwrap_or_default().into(),
        address: required(fields, "Address")?.into(),
        tagged_addresses: map("TaggedAddresses")?,
        meta: map("NodeMeta")?,
    };
    let place = map("Locality")?;
    let part = |name: &str| place.get(name).cloned().unwrap_or_default();
    let mut details = NodeDetails::default();
    details.locality = Locality { region: part("Region"), zone: part("Zone") };
    let wire = encode::node_definition(&definition, &details);
    let register = Register {
        node: node.clone(),
        node_update: Some(definition),
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Keep,
        heartbeat: None,
    };
    Command::Register(Box::new(register)).check().map_err(|rejection| rejection.to_string())?;
    Ok(Some(wire))
}

/// Converts a check of the catalog to that of an agent, which has the fields of `Definition` at its top.
fn check_body(check: &Fields, node: &NodeName, instance: &Value) -> Result<Value, String> {
    let mut body = check.clone();
    if let Some(Value::Object(definition)) = body.remove("Definition") {
        body.extend(definition);
    }
    if body.remove("Node").is_some_and(|own| own != node.as_str())
        || body.remove("ServiceID").is_some_and(|own| own != *instance)
    {
        return Err("a check names another node or service than its registration".to_owned());
    }
    if ["HTTP", "TCP", "GRPC", "TTL"].iter().all(|kind| !body.contains_key(*kind)) {
        return Err("a check needs HTTP, TCP, GRPC or TTL".to_owned());
    }
    Ok(body.into())
}

/// Encodes a check. A file states its headers and its body also by having none.
fn check(offer: &CheckOffer) -> v1::CheckDefinition {
    v1::CheckDefinition { replaces_secrets: true, ..encode::check(&offer.definition, &offer.details) }
}
