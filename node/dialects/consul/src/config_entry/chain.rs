//! Discovery chains, as clients get them.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use spine_core::{
    ChainOf, ChainView,
    access::{Access, Need, Resource},
    stored::{
        ChainNode, ChainOptions, ChainResolver, ChainTarget, ConfigKey, ConfigKind, DiscoveryChain,
        ServiceSubset, ServiceTarget,
    },
};
use spine_model::config_entry::fields;
use spine_registry::compiling;

use crate::{
    call::{Call, HandlerResult},
    duration::GoDuration,
    error::Failure,
};

/// Body of a request that replaces values of config entries.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct OptionsBody {
    #[serde(rename = "OverrideMeshGateway")]
    mesh_gateway: MeshGatewayWire,
    #[serde(rename = "OverrideProtocol")]
    protocol: String,
    #[serde(rename = "OverrideConnectTimeout", skip_serializing)]
    connect_timeout: GoDuration,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct MeshGatewayWire {
    #[serde(skip_serializing_if = "String::is_empty")]
    mode: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainWire<'a> {
    service_name: &'a str,
    namespace: &'static str,
    partition: &'static str,
    datacenter: &'a str,
    /// Hash of the options that changed the chain. Empty if none did.
    #[serde(skip_serializing_if = "String::is_empty")]
    customization_hash: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    default: bool,
    protocol: &'a str,
    #[serde(skip_serializing_if = "Map::is_empty")]
    service_meta: Map<String, Value>,
    start_node: &'a str,
    nodes: BTreeMap<&'a str, Value>,
    targets: BTreeMap<&'a str, TargetWire<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TargetWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_subset: &'a str,
    namespace: &'static str,
    partition: &'static str,
    datacenter: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    peer: &'a str,
    mesh_gateway: MeshGatewayWire,
    subset: Map<String, Value>,
    connect_timeout: String,
    #[serde(rename = "SNI")]
    sni: String,
    name: String,
}

/// Reads the chain of a service. `?compile-dc` names the data centre from which the requests come.
pub(super) async fn get(call: Call) -> HandlerResult {
    let service = call.name_or(Failure::MissingServiceName)?;
    let body: OptionsBody =
        if call.body.is_empty() { OptionsBody::default() } else { crate::body::decode_leniently(&call)? };
    let protocol = Some(&body.protocol).filter(|protocol| !protocol.is_empty());
    let options = ChainOptions {
        service: service.into(),
        datacenter: call.params.text("compile-dc").unwrap_or(call.datacenter()).into(),
        protocol: protocol.map(|protocol| protocol.to_ascii_lowercase().into()),
        connect_timeout: body.connect_timeout.ttl(),
    };
    let query = ChainOf(options);
    let requested = call.requested_view(&|view| view.head(&query)).await?;
    let is_large = requested.view.is_large(&query);
    if is_large {
        // The query itself checks the right only after it has compiled the chain.
        let need = Need::named(Access::Read, Resource::Service, &query.0.service);
        requested.view.require_for_lookup(need)?;
    }
    let client = requested.view.client();
    let respond = move || {
        let found = requested.view.ask(&query)?;
        let view = &found.value;
        let chain = view.chain.as_ref().map_err(|reason| Failure::Config(reason.clone()))?;
        let wire = ChainEncoder::new(&query.0, &body, view);
        let reply = call.json(&json!({ "Chain": wire.chain(chain) }));
        Ok(reply.with_all(requested.headers(found.index, &call.registry().status())))
    };
    if is_large { compiling::run(&client, respond).await? } else { respond() }
}

struct ChainEncoder<'a> {
    options: &'a ChainOptions,
    body: &'a OptionsBody,
    view: &'a ChainView,
    /// Field `LoadBalancer` of each resolver that has one. Many nodes may share a resolver.
    balancers: BTreeMap<ConfigKey, Value>,
}

impl<'a> ChainEncoder<'a> {
    fn new(options: &'a ChainOptions, body: &'a OptionsBody, view: &'a ChainView) -> Self {
        let entries = view.entries.iter().map(|row| &row.content);
        let resolvers = entries.filter(|entry| entry.kind == ConfigKind::ServiceResolver);
        let balancers =
            resolvers.filter_map(|entry| Some((entry.key(), fields(entry).remove("LoadBalancer")?)));
        Self { options, body, view, balancers: balancers.collect() }
    }

    fn chain(&self, chain: &'a DiscoveryChain) -> ChainWire<'a> {
        let defaults = self.entry(ConfigKind::ServiceDefaults, &self.options.service);
        let meta = defaults.and_then(|mut fields| fields.remove("Meta"));
        let targets = chain.targets.iter();
        ChainWire {
            service_name: &self.options.service,
            namespace: "default",
            partition: "default",
            datacenter: &self.options.datacenter,
            customization_hash: self.customization_hash(),
            default: chain.is_default(),
            protocol: &chain.protocol,
            service_meta: meta.and_then(|meta| meta.as_object().cloned()).unwrap_or_default(),
            start_node: &chain.start,
            nodes: chain.nodes.iter().map(|(id, node)| (&**id, self.node(node))).collect(),
            targets: targets.map(|(id, target)| (&**id, self.target(id, target))).collect(),
        }
    }

    /// Fields of a config entry.
    fn entry(&self, kind: ConfigKind, service: &str) -> Option<Map<String, Value>> {
        let key = ConfigKey::new(kind, service);
        let row = self.view.entries.iter().find(|row| row.content.key() == key)?;
        Some(fields(&row.content))
    }

    fn customization_hash(&self) -> String {
        let options = (self.options.connect_timeout.map(|ttl| ttl.0), self.body);
        let is_customized =
            options.0.is_some() || !self.body.protocol.is_empty() || !self.body.mesh_gateway.mode.is_empty();
        if !is_customized {
            return String::new();
        }
        let bytes =
            serde_json::to_vec(&options).expect("the wire types have string keys and write to memory");
        format!("{:08x}", xxhash_rust::xxh3::xxh3_64(&bytes) >> 32)
    }

    fn node(&self, node: &ChainNode) -> Value {
        let name = node.name();
        match node {
            ChainNode::Router { service, routes } => {
                let router = self.entry(ConfigKind::ServiceRouter, service).unwrap_or_default();
                let definition = |position: Option<usize>| match position {
                    Some(position) => router.get("Routes").and_then(|routes| routes.get(position)).cloned(),
                    None => Some(
                        json!({"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": service}}),
                    ),
                };
                let routes = routes
                    .iter()
                    .map(|route| json!({"Definition": definition(route.definition), "NextNode": route.next}));
                json!({"Type": "router", "Name": name, "Routes": routes.collect::<Vec<_>>()})
            }
            ChainNode::Splitter { splits, .. } => {
                let splits = splits
                    .iter()
                    .map(|split| json!({"Weight": f64::from(split.weight) / 100.0, "NextNode": split.next}));
                json!({"Type": "splitter", "Name": name, "Splits": splits.collect::<Vec<_>>()})
            }
            ChainNode::Resolver(resolver) => {
                let mut node = json!({"Type": "resolver", "Name": name, "Resolver": resolver_wire(resolver)});
                let service = self.service_of(&resolver.target);
                let key = service.map(|service| ConfigKey::new(ConfigKind::ServiceResolver, &service));
                if let Some(balancer) = key.and_then(|key| self.balancers.get(&key)) {
                    node["LoadBalancer"] = balancer.clone();
                }
                node
            }
        }
    }

    fn service_of(&self, target: &Arc<str>) -> Option<Arc<str>> {
        let chain = self.view.chain.as_ref().ok()?;
        Some(chain.targets.get(target)?.target.to.service.clone())
    }

    fn target(&self, id: &'a str, row: &'a ChainTarget) -> TargetWire<'a> {
        let ServiceTarget { to: ServiceSubset { service, subset }, datacenter, peer } = &row.target;
        let dot = if subset.is_empty() { "" } else { "." };
        // The name under which proxies find the certificate of the service.
        let sni = format!("{subset}{dot}{service}.default.{datacenter}.internal.{}", self.view.trust_domain);
        let mut definition = Map::new();
        if !row.subset.filter.is_empty() {
            definition.insert("Filter".into(), row.subset.filter.to_string().into());
        }
        if row.subset.only_passing {
            definition.insert("OnlyPassing".into(), true.into());
        }
        TargetWire {
            id,
            service,
            service_subset: subset,
            namespace: "default",
            partition: "default",
            datacenter,
            peer,
            mesh_gateway: self.body.mesh_gateway.clone(),
            subset: definition,
            connect_timeout: GoDuration::from(row.connect_timeout).to_string(),
            name: sni.clone(),
            sni,
        }
    }
}

fn resolver_wire(resolver: &ChainResolver) -> Value {
    let mut wire = json!({
        "ConnectTimeout": GoDuration::from(resolver.connect_timeout).to_string(),
        "Target": resolver.target,
    });
    if resolver.is_default {
        wire["Default"] = true.into();
    }
    if let Some(timeout) = resolver.request_timeout {
        wire["RequestTimeout"] = GoDuration::from(timeout).to_string().into();
    }
    if !resolver.failover.is_empty() {
        wire["Failover"] = json!({ "Targets": resolver.failover });
    }
    wire
}
