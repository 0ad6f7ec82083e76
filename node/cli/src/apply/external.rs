//! External services: from the body of Consul's `catalog/register` to registrations of the native API.

use std::{collections::BTreeMap, mem, slice};

use serde::Deserialize;
use spine_client::proto as v1;
use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{Command, ExistingChecks, NodeDefinition, NodeDetails, NodeName, Register};
use spine_model::{
    Ignored, Unread,
    catalog::{CheckBody, LocalityBody, ServiceBody, text_map},
    duration::GoDuration,
    names::is_same,
    syntax::{Node, Object},
};
use spine_native::registration::encode;
use spine_server::unquoted::response_without_values;

use super::{
    fields::{self, WrongItem, required},
    item::{Content, ItemId, Kind},
};

/// Body of `catalog/register` whose checks the servers run.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExternalService {
    /// Label of the block: the name of the service, or the id of one that has its own name.
    name: String,
    node: String,
    address: String,
    #[serde(rename = "ID")]
    id: String,
    node_meta: BTreeMap<String, String>,
    tagged_addresses: BTreeMap<String, String>,
    locality: LocalityBody,
    service: Option<ServiceBody>,
    check: Vec<CheckBody>,
    checks: Vec<CheckBody>,
    #[serde(rename = "Datacenter")]
    _datacenter: Unread,
}

/// Returns the instance, and its node if the fields have an address for it.
pub(super) fn define(mut object: Object, ignored: &mut Ignored) -> Result<Vec<(ItemId, Content)>, WrongItem> {
    let nodes_of_checks = flatten_checks(&mut object);
    let external: ExternalService;
    (external, *ignored) = fields::read(object)?;
    let node = NodeName::parse(required("Node", &external.node)?).map_err(|error| error.to_string())?;
    let mut items = Vec::new();
    if let Some(definition) = external.node_definition(&node)? {
        let request = v1::RegisterRequest {
            node: node.to_string(),
            node_definition: Some(definition),
            ..v1::RegisterRequest::default()
        };
        items.push((ItemId::new(Kind::Node, node.as_str()), Content::Registration(Box::new(request))));
    }
    let body = external.into_service(&nodes_of_checks)?;
    let tagged = body.tagged_addresses.clone();
    let converted = ServiceOffer::new(body, ignored);
    let (mut offer, checks) = converted.map_err(|error| response_without_values(&error.text))?;
    // Agents add addresses of their own; the catalog doesn't.
    offer.service.tagged_addresses.retain(|tag, _| tagged.contains_key(&**tag));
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

/// Turns the checks of the catalog into those of an agent, which have the fields of `Definition` at their top,
/// and no `Node`. Returns the nodes that they have named.
fn flatten_checks(object: &mut Object) -> Vec<String> {
    let mut nodes = Vec::new();
    let members = object.members.iter_mut();
    let lists = members.filter(|member| is_same("Check", &member.key) || is_same("Checks", &member.key));
    let checks = lists.flat_map(|member| match &mut member.value {
        Node::List(list) => list.as_mut_slice(),
        one => slice::from_mut(one),
    });
    for check in checks {
        let Node::Object(check) = check else { continue };
        nodes.extend(fields::take_text(check, "Node"));
        for member in mem::take(&mut check.members) {
            match member.value.objects().filter(|_| is_same("Definition", &member.key)) {
                Some(parts) => check.members.extend(parts.into_iter().flat_map(|part| part.members.clone())),
                None => check.members.push(member),
            }
        }
    }
    nodes
}

impl ExternalService {
    fn node_definition(&self, node: &NodeName) -> Result<Option<v1::NodeDefinition>, String> {
        let definition = NodeDefinition {
            id: self.id.as_str().into(),
            address: self.address.as_str().into(),
            tagged_addresses: text_map(&self.tagged_addresses),
            meta: text_map(&self.node_meta),
        };
        if definition == NodeDefinition::default() && self.locality == LocalityBody::default() {
            return Ok(None);
        }
        required("Address", &self.address)?;
        let mut details = NodeDetails::default();
        details.locality = self.locality.convert();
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

    /// Service with its checks, in the form of an agent.
    fn into_service(self, nodes_of_checks: &[String]) -> Result<ServiceBody, String> {
        let given = self.service.ok_or("`Service` is missing")?;
        // A plan doesn't compare these fields, and the checks stand beside the service.
        let mut body = given.clone();
        (body.name, body.kind, body.proxy, body.connect) = Default::default();
        (body.enable_tag_override, body.check, body.checks) = Default::default();
        if let Some(name) = given.lost_in(&body).next() {
            return Err(format!("the `Service` of an external service can't have `{name}`"));
        }
        let name = if body.service.is_empty() { &self.name } else { &body.service };
        body.name = required("Service.Service", name)?.to_owned();
        if body.id.is_empty() {
            body.id = if self.name.is_empty() { body.name.clone() } else { self.name };
        }
        body.checks = [self.check, self.checks].concat();
        if nodes_of_checks.iter().any(|node| *node != self.node)
            || body.checks.iter().any(|check| !check.service_id.is_empty() && check.service_id != body.id)
        {
            return Err("a check names another node or service than its registration".to_owned());
        }
        let is_run_by_servers = |check: &CheckBody| {
            let has_probe = [&check.http, &check.tcp, &check.grpc].iter().any(|target| !target.is_empty());
            let is_alias = !check.alias_service.is_empty() || !check.alias_node.is_empty();
            !is_alias && (has_probe || check.ttl != GoDuration::default())
        };
        if !body.checks.iter().all(is_run_by_servers) {
            return Err("a check needs HTTP, TCP, GRPC or TTL, and can't be an alias".to_owned());
        }
        Ok(body)
    }
}

/// Encodes a check. A file states its headers and its body also by having none.
fn check(offer: &CheckOffer) -> v1::CheckDefinition {
    v1::CheckDefinition { replaces_secrets: true, ..encode::check(&offer.definition, &offer.details) }
}
