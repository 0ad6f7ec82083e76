//! JSON forms of nodes, services and checks, with the names, the order and the formats of Consul's fields.
//! Consul's API responds with them, and the [filters](crate::filter) of every API are evaluated on them.
//!
//! Lists and maps are never `null`, and durations are Go's strings. The core's rows contain no field only
//! because Consul has it. Features that Consul shows and the core lacks, such as mesh gateways, are shown as
//! Consul shows them when they are not used.

mod check;
mod node;
mod proxy;
mod service;

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use spine_core::{Check, Endpoint};

pub(crate) use self::check::monitor;
pub use self::{
    check::{CheckWire, DefinitionWire},
    node::NodeWire,
    service::{AgentServiceWire, CatalogServiceWire, ServiceWire},
};

/// Map whose keys are chosen by the client.
type TextMap = BTreeMap<Arc<str>, Arc<str>>;

/// Instance with its node and its checks: `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct EndpointWire<'a> {
    node: NodeWire<'a>,
    service: ServiceWire<'a>,
    checks: Vec<CheckWire<'a>>,
}

impl<'a> EndpointWire<'a> {
    /// Form of an endpoint in this datacenter.
    pub fn of(endpoint: &'a Endpoint, datacenter: &'a str) -> Self {
        Self {
            node: NodeWire::of(&endpoint.node, datacenter),
            service: ServiceWire::of(&endpoint.instance),
            checks: checks_of(endpoint),
        }
    }
}

/// Checks of an instance and its node. The node's checks belong to no service.
pub fn checks_of(endpoint: &Endpoint) -> Vec<CheckWire<'_>> {
    let instance_of = |check: &Check| check.definition.service.is_some().then_some(&*endpoint.instance);
    endpoint.checks.iter().map(|check| CheckWire::of(check, instance_of(check))).collect()
}
