//! `/v1/catalog/`: lists nodes and services, and registers those without an agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::Serialize;
use spine_core::{
    AllEndpoints, CheckId, Command, Deregister, Endpoint, InstanceId, MeshEndpoints, Node, NodeName,
    NodeServices, NodeWithInstances, Nodes, Rejection, Scope, ServiceHealth, ServiceName, Services, Target,
};
use spine_model::{Reader, catalog::RegisterBody};

use super::{
    body::{self, DeregisterBody},
    call::{Call, HandlerResult},
    coordinate::near::{self, Origin},
    error::Failure,
    filter::{CATALOG_SERVICE, NODE, SERVICE},
    instances::{self, Form},
    list::Shape,
    params::Params,
    wire::{CatalogServiceWire, InOrder, NodeWire, ServiceWire},
};

/// Registers a node, a service and checks in one step.
pub(crate) async fn register(call: Call) -> HandlerResult {
    let (body, mut ignored) = Reader::REQUEST.read_json::<RegisterBody>(&call.body)?;
    call.dialect.check_datacenter(&body.datacenter)?;
    if body.node.is_empty() || (body.address.is_empty() && !body.skip_node_update) {
        return Err(Failure::MissingNodeAndAddress);
    }
    let registration = body.convert(&mut ignored)?;
    let service = registration.register.service.as_ref().map(|service| service.name.clone());
    let reply = || call.json(&true).with_ignored(&ignored).with_all(call.outage_warning(service.as_ref()));
    if body.skip_node_update {
        let mut kept = registration.clone();
        kept.register.node_update = None;
        match call.register_checks(kept).await {
            // The node doesn't exist, so its row must be created.
            Err(Failure::Refused(Rejection::UnknownNode(_))) => {}
            outcome => return outcome.map(|_| reply()),
        }
    }
    call.register_checks(registration).await.map(|_| reply())
}

/// Removes a node, an instance or a check. Succeeds if it doesn't exist.
pub(crate) async fn deregister(call: Call) -> HandlerResult {
    let body: DeregisterBody = body::decode(&call)?;
    call.dialect.check_datacenter(&body.datacenter)?;
    if body.node.is_empty() {
        return Err(Failure::MissingNode);
    }
    let target = match (&*body.service_id, &*body.check_id) {
        ("", "") => Target::Node,
        ("", check) => Target::Check(CheckId::parse(check)?),
        (service, _) => Target::Instance(InstanceId::parse(service)?),
    };
    let node = NodeName::parse(&body.node)?;
    call.propose(Command::Deregister(Deregister { node, target, scope: Scope::Node })).await?;
    Ok(call.json(&true))
}

/// Lists this datacenter, and then the linked ones, the nearest first.
pub(crate) async fn datacenters(call: Call) -> HandlerResult {
    let own = call.settings().datacenter.clone();
    Ok(call.json(&[vec![own], call.dialect.link_names()].concat()))
}

/// `?node-meta`: metadata that a node must have.
pub(crate) struct NodeMeta(BTreeSet<(String, String)>);

impl NodeMeta {
    pub(crate) fn of(params: &Params) -> Self {
        let pairs = params.all("node-meta").filter(|pair| !pair.is_empty());
        Self(pairs.map(|pair| pair.split_once(':').unwrap_or((pair, ""))).map(owned).collect())
    }

    pub(crate) fn fits(&self, node: &Node) -> bool {
        self.0.iter().all(|(key, value)| {
            node.definition.meta.get(key.as_str()).is_some_and(|there| **there == **value)
        })
    }
}

fn owned((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

/// Lists all nodes.
pub(crate) async fn nodes(call: Call) -> HandlerResult {
    let keep = call.filter(&NODE)?;
    let meta = NodeMeta::of(&call.params);
    let near = Origin::of(&call).await?;
    let origin = near.clone();
    let list = move |call: &Call, mut nodes: Vec<Arc<Node>>| {
        near::sort(origin.as_ref(), &mut nodes, |node| (node, None));
        nodes.retain(|node| meta.fits(node) && keep.holds_for(|| NodeWire::of(node, call.datacenter())));
        call.json_rows(Shape::List, nodes, |node, datacenter, piece| {
            piece.push(&NodeWire::of(node, datacenter));
        })
    };
    call.respond_near(near, Nodes, list).await
}

/// Lists the names of all services with their tags.
pub(crate) async fn services(call: Call) -> HandlerResult {
    if !call.params.has("filter") && !call.params.has("node-meta") {
        return call.respond(Services, |call, services| call.json(&by_name(&services))).await;
    }
    let keep = call.filter(&CATALOG_SERVICE)?;
    let meta = NodeMeta::of(&call.params);
    let list = move |call: &Call, endpoints: Vec<Endpoint>| {
        let mut services: BTreeMap<ServiceName, BTreeSet<Arc<str>>> = BTreeMap::new();
        for endpoint in endpoints.iter().filter(|endpoint| meta.fits(&endpoint.node)) {
            if keep.holds(&CatalogServiceWire::of(&endpoint.node, &endpoint.instance, call.datacenter())) {
                let service = &endpoint.instance.service;
                services.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
            }
        }
        call.json(&by_name(&services))
    };
    call.respond(AllEndpoints, list).await
}

fn by_name(services: &BTreeMap<ServiceName, BTreeSet<Arc<str>>>) -> InOrder<&str, &BTreeSet<Arc<str>>> {
    InOrder(services.iter().map(|(name, tags)| (name.as_str(), tags)).collect())
}

/// Lists the instances of a service.
pub(crate) async fn service(call: Call) -> HandlerResult {
    instances::list(call, Form::Catalog, ServiceHealth).await
}

/// Lists the instances that take the mesh's connections for a service.
pub(crate) async fn connect(call: Call) -> HandlerResult {
    instances::list(call, Form::Catalog, MeshEndpoints).await
}

/// Reads a node with its services by ID; `null` if the node doesn't exist.
pub(crate) async fn node(call: Call) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct NodeServicesWire<'a> {
        node: NodeWire<'a>,
        services: InOrder<&'a str, ServiceWire<'a>>,
    }
    let query = NodeServices { node: call.name_or(Failure::MissingNodeName)?.into() };
    let keep = call.filter(&SERVICE)?;
    let show = move |call: &Call, found: Option<NodeWithInstances>| {
        let wire = found.as_ref().map(|NodeWithInstances { node, instances }| {
            let services =
                instances.iter().map(|instance| (instance.service.id.as_str(), ServiceWire::of(instance)));
            NodeServicesWire {
                node: NodeWire::of(node, call.datacenter()),
                services: InOrder(services.filter(|(_, service)| keep.holds(service)).collect()),
            }
        });
        call.json(&wire)
    };
    call.respond(query, show).await
}

/// Reads a node with its services as a list; `null` if the node doesn't exist.
pub(crate) async fn node_services(call: Call) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct NodeServiceListWire<'a> {
        node: NodeWire<'a>,
        services: Vec<ServiceWire<'a>>,
    }
    let query = NodeServices { node: call.name_or(Failure::MissingNodeName)?.into() };
    let keep = call.filter(&SERVICE)?;
    let show = move |call: &Call, found: Option<NodeWithInstances>| {
        let wire = found.as_ref().map(|NodeWithInstances { node, instances }| {
            let services = instances.iter().map(|instance| ServiceWire::of(instance));
            NodeServiceListWire {
                node: NodeWire::of(node, call.datacenter()),
                services: services.filter(|service| keep.holds(service)).collect(),
            }
        });
        call.json(&wire)
    };
    call.respond(query, show).await
}
