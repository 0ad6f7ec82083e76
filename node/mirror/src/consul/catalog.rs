//! Nodes and services in Consul.
//!
//! Three blocking queries follow a catalog of any size: all nodes, all checks, and the names of all services.
//! One query for each service would exceed Consul's limit of connections.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};
use spine_client::proto as v1;
use spine_core::access::Need;

use super::{Consul, escaped, rights::TokenRules};
use crate::{
    Error, Result,
    services::{CHECK_NAME, Catalog, Hint, Instance},
};

const NODES: &str = "/v1/catalog/nodes?consistent";
const CHECKS: &str = "/v1/health/state/any?consistent";
/// The filter keeps every service. With it, the answer's index moves with each change of an instance.
const SERVICES: &str = "/v1/catalog/services?consistent&filter=ServiceID%20!%3D%20%22%22";

/// Rows of a list, each with a text that changes when the row does.
type Versions = BTreeSet<(Hint, String)>;
type Texts = Option<BTreeMap<String, String>>;
type TagsByService = BTreeMap<String, Option<BTreeSet<String>>>;

#[async_trait]
impl Catalog for Consul {
    async fn check_reads(&self, needs: &[Need]) -> Result<()> {
        if self.check_needs(needs).await? != TokenRules::Unknown {
            return Ok(());
        }
        for list in [SERVICES, NODES] {
            if self.read::<IgnoredAny>(list).await?.is_filtered {
                return Err(Error::Unusable(
                    "the token may not read all services and nodes; give it that right, or add --no-services"
                        .into(),
                ));
            }
        }
        Ok(())
    }

    async fn services(&self) -> Result<Vec<String>> {
        let services: TagsByService = self.read(SERVICES).await?.value;
        Ok(services.into_keys().collect())
    }

    async fn nodes(&self) -> Result<BTreeMap<String, v1::NodeDefinition>> {
        let nodes: Vec<NodeWire> = self.read(NODES).await?.value;
        Ok(nodes.into_iter().map(NodeWire::decode).collect())
    }

    async fn instances(&self, service: &str) -> Result<Vec<Instance>> {
        let path = format!("/v1/health/service/{}?consistent", escaped(service.as_bytes()));
        let endpoints: Vec<EndpointWire> = self.read(&path).await?.value;
        Ok(endpoints.into_iter().map(|endpoint| self.reduced.as_wanted(endpoint.decode())).collect())
    }

    async fn follow<'a>(&'a self) -> Result<BoxStream<'a, Result<Vec<Hint>>>> {
        let nodes = self.differences(NODES, |nodes: Vec<NodeWire>| {
            nodes.into_iter().map(|row| (Hint::Node(row.node), row.modify_index.to_string())).collect()
        });
        let checks = self.differences(CHECKS, |checks: Vec<CheckWire>| {
            checks.into_iter().map(CheckWire::version).collect()
        });
        let services = self.differences(SERVICES, |services: TagsByService| {
            services.into_iter().map(|(name, tags)| (Hint::Service(name), format!("{tags:?}"))).collect()
        });
        // No list shows a new port, or a further instance without checks.
        let services = services.await?.map_ok(|hints| [hints, vec![Hint::AnyService]].concat());
        Ok(stream::select_all([services.boxed(), nodes.await?, checks.await?]).boxed())
    }

    async fn register(&self, wanted: &Instance) -> Result<()> {
        let mut instance = wanted.clone();
        loop {
            match self.put("/v1/catalog/register", registration(&instance).to_string()).await {
                Err(Error::Refused { ref text, .. }) if remove_refused_field(&mut instance, text) => {}
                outcome => return outcome.map(|()| self.reduced.record(wanted, instance)),
            }
        }
    }

    async fn deregister(&self, node: &str, id: Option<&str>) -> Result<()> {
        self.reduced.forget(node, id);
        let body = json!({"Node": node, "ServiceID": id.unwrap_or_default()});
        self.put("/v1/catalog/deregister", body.to_string()).await
    }
}

impl Consul {
    /// Follows a list, and yields the rows in which each answer differs from the one before.
    async fn differences<T: DeserializeOwned + Default + Send + 'static>(
        &self,
        path: &str,
        versions: fn(T) -> Versions,
    ) -> Result<BoxStream<'_, Result<Vec<Hint>>>> {
        let first = self.read(path).await?;
        let mut newest = versions(first.value);
        let hints = self.answers(path.to_owned(), first.index).map_ok(move |answer| {
            let before = std::mem::replace(&mut newest, versions(answer.value));
            before.symmetric_difference(&newest).map(|(hint, _)| hint.clone()).collect()
        });
        Ok(hints.boxed())
    }
}

/// Body of the request that registers a copy.
fn registration(instance: &Instance) -> Value {
    let Instance { node, host, service, status } = instance;
    // The node of a copy has no id.
    let v1::NodeDefinition { id: _, address, tagged_addresses, meta, locality } = host;
    let status = match status {
        v1::Status::Passing => "passing",
        v1::Status::Warning => "warning",
        v1::Status::Critical | v1::Status::Unspecified => "critical",
    };
    let mut body = json!({
        "Node": node,
        "Address": address,
        "TaggedAddresses": tagged_addresses,
        "NodeMeta": meta,
        "Service": ServiceWire::encode(service.clone()),
        "Check": {
            "CheckID": instance.check_id(),
            "Name": CHECK_NAME,
            "ServiceID": service.id,
            "Status": status,
        },
    });
    if let Some(locality) = locality {
        body["Locality"] = json!(LocalityWire::encode(locality.clone()));
    }
    body
}

/// Removes the named ports or the localities if Consul's refusal is about them, because a copy without them
/// is better than none. Returns false if there is nothing to remove.
///
/// Older releases don't know these fields. Newer ones have limits that Spine lacks, such as not both `Port`
/// and `Ports`.
fn remove_refused_field(instance: &mut Instance, refusal: &str) -> bool {
    let refusal = refusal.to_ascii_lowercase();
    if refusal.contains("port") {
        let ports = std::mem::take(&mut instance.service.ports);
        // Otherwise the clients of Consul would have no port at all.
        if instance.service.port == 0
            && let Some(default) = ports.iter().find(|port| port.is_default).or(ports.first())
        {
            instance.service.port = default.port;
        }
        !ports.is_empty()
    } else if refusal.contains("locality") {
        instance.host.locality.take().or(instance.service.locality.take()).is_some()
    } else {
        false
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EndpointWire {
    node: NodeWire,
    service: ServiceWire,
    checks: Option<Vec<CheckWire>>,
}

impl EndpointWire {
    fn decode(self) -> Instance {
        let statuses = self.checks.iter().flatten().map(|check| match &*check.status {
            "passing" => v1::Status::Passing,
            "warning" => v1::Status::Warning,
            _ => v1::Status::Critical,
        });
        let (node, host) = self.node.decode();
        Instance {
            node,
            host,
            service: self.service.decode(),
            status: statuses.max().unwrap_or(v1::Status::Passing),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeWire {
    node: String,
    address: String,
    tagged_addresses: Texts,
    meta: Texts,
    locality: Option<LocalityWire>,
    modify_index: u64,
}

impl NodeWire {
    fn decode(self) -> (String, v1::NodeDefinition) {
        let definition = v1::NodeDefinition {
            id: String::new(),
            address: self.address,
            tagged_addresses: self.tagged_addresses.unwrap_or_default(),
            meta: self.meta.unwrap_or_default(),
            locality: self.locality.and_then(LocalityWire::decode),
        };
        (self.node, definition)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckWire {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    status: String,
    service_name: String,
    modify_index: u64,
}

impl CheckWire {
    /// The index, not the status: the copier may have read a status that came and went between two answers.
    fn version(self) -> (Hint, String) {
        let version = format!("{} {} {}", self.node, self.id, self.modify_index);
        (Hint::of_check(self.node, self.service_name), version)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceWire {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    kind: String,
    tags: Option<Vec<String>>,
    address: String,
    port: u32,
    /// Consul before 1.10 refuses this field.
    #[serde(skip_serializing_if = "String::is_empty")]
    socket_path: String,
    tagged_addresses: Option<BTreeMap<String, AddressWire>>,
    meta: Texts,
    weights: Option<WeightsWire>,
    /// Older releases of Consul refuse this field and the next one, even if they are empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    ports: Option<Vec<PortWire>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityWire>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PortWire {
    name: String,
    port: u32,
    default: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LocalityWire {
    region: String,
    zone: String,
}

impl LocalityWire {
    /// `None` if it is empty, as in Spine's answers. Otherwise a copy would never equal its original.
    fn decode(self) -> Option<v1::Locality> {
        let Self { region, zone } = self;
        (!region.is_empty() || !zone.is_empty()).then_some(v1::Locality { region, zone })
    }

    fn encode(locality: v1::Locality) -> Self {
        let v1::Locality { region, zone } = locality;
        Self { region, zone }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AddressWire {
    address: String,
    port: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsWire {
    passing: u32,
    warning: u32,
}

impl ServiceWire {
    fn decode(self) -> v1::Service {
        let addresses = self.tagged_addresses.into_iter().flatten();
        let ports = self.ports.into_iter().flatten();
        let weights = self.weights.map(|weights| (weights.passing, weights.warning));
        let (passing, warning) = weights.filter(|weights| *weights != (0, 0)).unwrap_or((1, 1));
        v1::Service {
            id: self.id,
            name: self.service,
            kind: self.kind,
            tags: self.tags.unwrap_or_default(),
            address: self.address,
            port: self.port,
            socket_path: self.socket_path,
            tagged_addresses: addresses
                .map(|(tag, AddressWire { address, port })| (tag, v1::ServiceAddress { address, port }))
                .collect(),
            meta: self.meta.unwrap_or_default(),
            weights: Some(v1::Weights { passing, warning }),
            ports: ports
                .map(|PortWire { name, port, default }| v1::ServicePort { name, port, is_default: default })
                .collect(),
            locality: self.locality.and_then(LocalityWire::decode),
            proxy: None,
            is_mesh_native: None,
            enable_tag_override: None,
        }
    }

    fn encode(service: v1::Service) -> Self {
        let v1::Service {
            id,
            name,
            tags,
            address,
            port,
            tagged_addresses,
            meta,
            weights,
            socket_path,
            kind,
            ports,
            locality,
            proxy: _,
            is_mesh_native: _,
            enable_tag_override: _,
        } = service;
        let addresses = tagged_addresses.into_iter();
        let addresses =
            addresses.map(|(tag, v1::ServiceAddress { address, port })| (tag, AddressWire { address, port }));
        let ports = ports.into_iter();
        let ports = ports.map(|v1::ServicePort { name, port, is_default }| PortWire {
            name,
            port,
            default: is_default,
        });
        Self {
            id,
            service: name,
            kind,
            tags: Some(tags),
            address,
            port,
            socket_path,
            tagged_addresses: Some(addresses.collect()),
            meta: Some(meta),
            weights: weights.map(|v1::Weights { passing, warning }| WeightsWire { passing, warning }),
            ports: (ports.len() > 0).then(|| ports.collect()),
            locality: locality.map(LocalityWire::encode),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(locality: &Value, ports: &Value) -> Instance {
        let endpoint = json!({
            "Node": {"Node": "a", "Address": "10.0.0.1", "ModifyIndex": 1, "Locality": locality},
            "Service": {"ID": "db", "Service": "db", "Ports": ports, "Locality": locality},
        });
        serde_json::from_value::<EndpointWire>(endpoint).unwrap().decode()
    }

    #[test]
    fn empty_ports_and_localities_are_not_sent() {
        let instance = decoded(&json!({"Region": "", "Zone": ""}), &json!([]));
        assert_eq!(instance, decoded(&Value::Null, &Value::Null));
        let body = registration(&instance).to_string();
        assert!(!body.contains("Ports") && !body.contains("Locality"), "{body}");
    }

    #[test]
    fn ports_and_localities_are_sent_unless_consul_refuses_them() {
        let locality = json!({"Region": "eu", "Zone": "eu-a"});
        let ports = json!([{"Name": "sql", "Port": 5432, "Default": false}]);
        let mut instance = decoded(&locality, &ports);
        let body = registration(&instance);
        assert_eq!(body["Locality"], locality);
        assert_eq!(body["Service"]["Locality"], locality);
        assert_eq!(body["Service"]["Ports"], ports);

        assert!(!remove_refused_field(&mut instance, "Permission denied"));
        for (field, locality_left) in [("Ports", &locality), ("Locality", &Value::Null)] {
            let mut left = decoded(locality_left, &Value::Null);
            left.service.port = 5432;
            let refusal = format!("Request decode failed: json: unknown field {field:?}");
            assert!(remove_refused_field(&mut instance, &refusal));
            assert_eq!(instance, left);
            assert!(!remove_refused_field(&mut instance, &refusal), "the same request isn't repeated");
        }
    }

    #[test]
    fn a_copy_without_its_named_ports_gets_the_default_one_or_else_the_first() {
        for (has_default, port) in [(true, 90), (false, 80)] {
            let ports =
                json!([{"Name": "web", "Port": 80}, {"Name": "admin", "Port": 90, "Default": has_default}]);
            let mut instance = decoded(&Value::Null, &ports);
            assert!(remove_refused_field(&mut instance, r#"unknown field "Ports""#));
            assert_eq!((instance.service.port, instance.service.ports), (port, vec![]));
        }
    }
}
