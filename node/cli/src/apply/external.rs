//! External services: from the body of Consul's `catalog/register` to registrations of the native API.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Map, Value};
use spine_client::proto::{self as v1, check_definition::Kind as Probe};
use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{CheckKind, Command, ExistingChecks, NodeDefinition, NodeName, Pace, Register, Status};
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
        service: Some(service(&offer)),
        checks: checks.iter().map(check).collect(),
        existing_checks: v1::ExistingChecks::Replace.into(),
        heartbeat_ms: Some(0),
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
    let part = |name: &str| place.get(name).map_or("", |text| &**text);
    let wire = v1::NodeDefinition {
        id: definition.id.to_string(),
        address: definition.address.to_string(),
        tagged_addresses: pairs(&definition.tagged_addresses),
        meta: pairs(&definition.meta),
        locality: locality(part("Region"), part("Zone")),
    };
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

fn service(offer: &ServiceOffer) -> v1::Service {
    let (service, details) = (&offer.service, &offer.details);
    let tagged = service.tagged_addresses.iter().map(|(tag, at)| {
        (tag.to_string(), v1::ServiceAddress { address: at.address.to_string(), port: at.port.into() })
    });
    let ports = details.ports.iter().map(|port| v1::ServicePort {
        name: port.name.to_string(),
        port: port.port.into(),
        is_default: port.is_default,
    });
    v1::Service {
        id: service.id.to_string(),
        name: service.name.to_string(),
        tags: service.tags.iter().map(ToString::to_string).collect(),
        address: service.address.to_string(),
        port: service.port.into(),
        tagged_addresses: tagged.collect(),
        meta: pairs(&service.meta),
        weights: Some(v1::Weights {
            passing: service.weights.passing.into(),
            warning: service.weights.warning.into(),
        }),
        socket_path: service.socket_path.to_string(),
        kind: String::new(),
        ports: ports.collect(),
        locality: locality(&details.locality.region, &details.locality.zone),
    }
}

fn check(offer: &CheckOffer) -> v1::CheckDefinition {
    let definition = &offer.definition;
    let status = match definition.status {
        None => v1::Status::Unspecified,
        Some(Status::Passing) => v1::Status::Passing,
        Some(Status::Warning) => v1::Status::Warning,
        Some(Status::Critical) => v1::Status::Critical,
    };
    v1::CheckDefinition {
        id: definition.id.to_string(),
        name: definition.name.to_string(),
        notes: definition.notes.to_string(),
        status: status.into(),
        kind: probe(offer),
        deregister_after_ms: definition.deregister_after.map_or(0, |after| after.0),
        thresholds: Some(v1::Thresholds {
            success_before_passing: definition.thresholds.success_before_passing,
            failures_before_warning: definition.thresholds.failures_before_warning,
            failures_before_critical: definition.thresholds.failures_before_critical,
        }),
        ..v1::CheckDefinition::default()
    }
}

fn probe(CheckOffer { definition, details, .. }: &CheckOffer) -> Option<Probe> {
    let pace = |pace: Pace| v1::Pace { interval_ms: pace.interval.0, timeout_ms: pace.timeout.0 };
    Some(match &definition.kind {
        CheckKind::External => return None,
        CheckKind::Ttl(ttl) => Probe::TtlMs(ttl.0),
        CheckKind::Http(probe) => {
            let headers = probe.header.iter().flat_map(|(name, values)| {
                values.iter().map(|value| v1::HeaderLine { name: name.to_string(), value: value.to_string() })
            });
            Probe::Http(v1::HttpProbe {
                url: probe.url.to_string(),
                method: probe.method.to_string(),
                headers: headers.collect(),
                body: probe.body.to_string(),
                tls_skip_verify: probe.tls_skip_verify,
                tls_server_name: probe.tls_server_name.to_string(),
                pace: Some(pace(probe.pace)),
                follow_redirects: details.follow_redirects,
            })
        }
        CheckKind::Tcp(probe) => Probe::Tcp(v1::TcpProbe {
            address: probe.address.to_string(),
            tls: probe.tls,
            pace: Some(pace(probe.pace)),
            tls_skip_verify: details.tls_skip_verify,
            tls_server_name: details.tls_server_name.to_string(),
        }),
        CheckKind::Grpc(probe) => Probe::Grpc(v1::GrpcProbe {
            address: probe.address.to_string(),
            service: probe.service.to_string(),
            tls: probe.tls,
            pace: Some(pace(probe.pace)),
            tls_skip_verify: details.tls_skip_verify,
            tls_server_name: details.tls_server_name.to_string(),
        }),
    })
}

fn pairs(pairs: &BTreeMap<Arc<str>, Arc<str>>) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn locality(region: &str, zone: &str) -> Option<v1::Locality> {
    let is_set = !region.is_empty() || !zone.is_empty();
    is_set.then(|| v1::Locality { region: region.to_owned(), zone: zone.to_owned() })
}
