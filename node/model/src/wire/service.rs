//! JSON forms of a service's instance.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use spine_core::{Instance, Node, ServiceAddress, ServiceDetails, Weights};

use super::{
    TextMap,
    node::LocalityWire,
    proxy::{ConnectWire, ProxyWire},
};

/// One of several ports of a service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortWire<'a> {
    name: &'a str,
    port: u16,
    default: bool,
}

fn ports(service: &ServiceDetails) -> Vec<PortWire<'_>> {
    let ports = service.ports.iter();
    ports.map(|port| PortWire { name: &port.name, port: port.port, default: port.is_default }).collect()
}

/// Weights of an instance, by status.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsWire {
    passing: u16,
    warning: u16,
}

impl From<Weights> for WeightsWire {
    fn from(weights: Weights) -> Self {
        Self { passing: weights.passing, warning: weights.warning }
    }
}

/// Address with a port.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct AddressWire<'a> {
    address: &'a str,
    port: u16,
}

fn tagged(addresses: &BTreeMap<Arc<str>, ServiceAddress>) -> BTreeMap<&str, AddressWire<'_>> {
    addresses
        .iter()
        .map(|(name, at)| (&**name, AddressWire { address: &at.address, port: at.port }))
        .collect()
}

/// Service with the fields of its node: `catalog/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogServiceWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a TextMap,
    node_meta: &'a TextMap,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [Arc<str>],
    service_address: &'a str,
    service_tagged_addresses: BTreeMap<&'a str, AddressWire<'a>>,
    service_weights: WeightsWire,
    service_meta: &'a TextMap,
    service_port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<PortWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<LocalityWire<'a>>,
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    service_proxy: ProxyWire<'a>,
    service_connect: ConnectWire,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CatalogServiceWire<'a> {
    /// Form of an instance on this node.
    pub fn of(node: &'a Node, instance: &'a Instance, datacenter: &'a str) -> Self {
        let service = &instance.service;
        Self {
            id: &node.definition.id,
            node: node.name.as_str(),
            address: &node.definition.address,
            datacenter,
            tagged_addresses: &node.definition.tagged_addresses,
            node_meta: &node.definition.meta,
            service_kind: &service.kind,
            service_id: service.id.as_str(),
            service_name: service.name.as_str(),
            service_tags: &service.tags,
            service_address: &service.address,
            service_tagged_addresses: tagged(&service.tagged_addresses),
            service_weights: service.weights.into(),
            service_meta: &service.meta,
            service_port: service.port,
            service_ports: ports(&instance.details),
            service_locality: LocalityWire::of(&instance.details.locality),
            service_socket_path: &service.socket_path,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: ProxyWire::of(&instance.details).unwrap_or_default(),
            service_connect: ConnectWire::of(&instance.details).unwrap_or_default(),
            create_index: instance.create_index.0,
            modify_index: instance.modify_index.0,
        }
    }
}

/// Service without its node: `catalog/node`, `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceWire<'a> {
    #[serde(flatten)]
    common: ServiceFields<'a>,
    proxy: ProxyWire<'a>,
    connect: ConnectWire,
    create_index: u64,
    modify_index: u64,
}

/// Service as its agent shows it: `agent/services`, `agent/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentServiceWire<'a> {
    #[serde(flatten)]
    common: ServiceFields<'a>,
    datacenter: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<ProxyWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connect: Option<ConnectWire>,
    /// Only set in responses to blocking queries by hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_hash: Option<String>,
}

/// Fields that both forms of a service share.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceFields<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'a str>,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [Arc<str>],
    address: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tagged_addresses: Option<BTreeMap<&'a str, AddressWire<'a>>>,
    meta: &'a TextMap,
    port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PortWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    socket_path: Option<&'a str>,
    weights: WeightsWire,
    enable_tag_override: bool,
}

impl<'a> ServiceFields<'a> {
    fn of(instance: &'a Instance) -> Self {
        let service = &instance.service;
        Self {
            kind: Some(&service.kind),
            id: service.id.as_str(),
            service: service.name.as_str(),
            tags: &service.tags,
            address: &service.address,
            tagged_addresses: Some(tagged(&service.tagged_addresses)),
            meta: &service.meta,
            port: service.port,
            ports: ports(&instance.details),
            locality: LocalityWire::of(&instance.details.locality),
            socket_path: Some(&service.socket_path),
            weights: service.weights.into(),
            enable_tag_override: service.enable_tag_override,
        }
    }
}

impl<'a> ServiceWire<'a> {
    /// Form of an instance.
    pub fn of(instance: &'a Instance) -> Self {
        Self {
            common: ServiceFields::of(instance),
            proxy: ProxyWire::of(&instance.details).unwrap_or_default(),
            connect: ConnectWire::of(&instance.details).unwrap_or_default(),
            create_index: instance.create_index.0,
            modify_index: instance.modify_index.0,
        }
    }
}

impl<'a> AgentServiceWire<'a> {
    /// Form of an instance in a response.
    pub fn of(instance: &'a Instance, datacenter: &'a str) -> Self {
        Self::with_empty_fields(instance, datacenter).shortened()
    }

    /// Leaves out the fields that Consul leaves out if they are empty.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        self.common.kind.take_if(|kind| kind.is_empty());
        self.common.tagged_addresses.take_if(|addresses| addresses.is_empty());
        self.common.socket_path.take_if(|path| path.is_empty());
        self
    }

    /// Form for filters, which find services with `Kind == ""`.
    pub fn with_empty_fields(instance: &'a Instance, datacenter: &'a str) -> Self {
        Self {
            common: ServiceFields::of(instance),
            datacenter,
            proxy: ProxyWire::of(&instance.details),
            connect: ConnectWire::of(&instance.details),
            content_hash: None,
        }
    }
}
