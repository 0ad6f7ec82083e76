//! JSON form of a node.

use serde::Serialize;
use spine_core::{Locality, Node};

use super::TextMap;

/// Node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a TextMap,
    meta: &'a TextMap,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityWire<'a>>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> NodeWire<'a> {
    /// Form of a node in this datacenter.
    pub fn of(node: &'a Node, datacenter: &'a str) -> Self {
        Self {
            id: &node.definition.id,
            node: node.name.as_str(),
            address: &node.definition.address,
            datacenter,
            tagged_addresses: &node.definition.tagged_addresses,
            meta: &node.definition.meta,
            locality: LocalityWire::of(&node.details.locality),
            create_index: node.create_index.0,
            modify_index: node.modify_index.0,
        }
    }
}

/// Location of a node or a service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct LocalityWire<'a> {
    region: &'a str,
    zone: &'a str,
}

impl<'a> LocalityWire<'a> {
    pub(super) fn of(locality: &'a Locality) -> Option<Self> {
        let Locality { region, zone } = locality;
        let is_known = !region.is_empty() || !zone.is_empty();
        is_known.then_some(Self { region, zone })
    }
}
