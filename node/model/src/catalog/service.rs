//! Services, in the form of an agent and in that of the catalog.

use std::{collections::BTreeMap, mem, net::IpAddr};

use spine_core::{
    ExistingChecks, InstanceId, Locality, NodeName, Register, Registration, Service, ServiceAddress,
    ServiceDetails, ServiceName, ServicePort, Ttl, Weights,
    mesh::{PROXY_KIND, SIDECAR_SUFFIX},
};

use super::{CheckBody, ConnectBody, DetailedCheck, InvalidDefinition, ProxyBody, proxy::is_blank, text_map};
use crate::{Ignored, NoEffect, Unread, reader::repeatable, with_any_fields};

body! {
    /// Service. Its name is in `Name` for an agent, and in `Service` for the catalog.
    pub struct ServiceBody {
        "ID" id: String,
        "Name" name: String,
        "Service" service: String,
        "Kind" kind: String,
        "Tags" tags: Vec<String>,
        "Address" address: String,
        "Port" port: u16,
        "Ports" ports: Vec<PortBody>,
        "Locality" locality: LocalityBody,
        "TaggedAddresses" tagged_addresses: BTreeMap<String, AddressBody>,
        "SocketPath" socket_path: String,
        "Meta" meta: BTreeMap<String, String>,
        "Weights" weights: WeightsBody,
        "EnableTagOverride" enable_tag_override: bool,
        "Proxy" proxy: ProxyBody,
        #[serde(deserialize_with = "with_any_fields")]
        "Connect" connect: ConnectBody,
        #[serde(deserialize_with = "repeatable")]
        "Check" check: Vec<CheckBody>,
        "Checks" checks: Vec<CheckBody>,
        /// Only transactions use it.
        "ModifyIndex" modify_index: u64,
        "Token" token: NoEffect,
        "Datacenter" datacenter: Unread,
        "ContentHash" content_hash: Unread,
    }
}

body! {
    /// Address with a port.
    pub struct AddressBody {
        "Address" address: String,
        "Port" port: u16,
    }
}

body! {
    /// One of several ports of a service.
    pub struct PortBody {
        "Name" name: String,
        "Port" port: u16,
        "Default" default: bool,
    }
}

body! {
    /// Location of a node or a service.
    pub struct LocalityBody {
        "Region" region: String,
        "Zone" zone: String,
    }
}

body! {
    /// Weights. A missing one is 1.
    pub struct WeightsBody {
        "Passing" passing: Option<u16>,
        "Warning" warning: Option<u16>,
    }
}

/// Converted service of an agent, with its checks.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentService {
    /// The instance.
    pub service: Service,
    /// Its details.
    pub details: ServiceDetails,
    /// Its checks.
    pub checks: Vec<DetailedCheck>,
}

/// Sidecar within the registration of its instance.
#[derive(Clone, Debug, PartialEq)]
pub struct Sidecar {
    /// Sidecar as a service of its own. A server completes it.
    pub service: Result<AgentService, InvalidDefinition>,
    /// True if its author set none of its fields. Release 0.3.0 accepted such a service, so it isn't refused
    /// because of its sidecar.
    pub is_empty: bool,
}

impl ServiceBody {
    /// Takes the checks out, in the order of their numbers. An empty `Check` counts as none.
    pub fn take_checks(&mut self) -> Vec<CheckBody> {
        let first = mem::take(&mut self.check).into_iter().filter(|check| !check.is_empty());
        first.chain(mem::take(&mut self.checks)).collect()
    }

    /// Converts the service of an agent, and its sidecar.
    pub fn for_agent(
        mut self,
        ignored: &mut Ignored,
    ) -> Result<(AgentService, Option<Sidecar>), InvalidDefinition> {
        if self.name.is_empty() {
            return Err(InvalidDefinition::Inconsistent("Missing service name"));
        }
        let sidecar = self.connect.sidecar_service.take().map(|mut sidecar| {
            let is_empty = is_blank(&sidecar);
            PROXY_KIND.clone_into(&mut sidecar.kind);
            if sidecar.id.is_empty() {
                sidecar.id = format!("{}{SIDECAR_SUFFIX}", self.id_or(&self.name));
            }
            if sidecar.name.is_empty() {
                sidecar.name = format!("{}{SIDECAR_SUFFIX}", self.name);
            }
            let service = ignored.below(|| "Connect.SidecarService".to_owned(), |it| sidecar.with_checks(it));
            Sidecar { service, is_empty }
        });
        Ok((self.with_checks(ignored)?, sidecar))
    }

    /// Converts a service of the catalog, whose checks stand beside it.
    pub fn for_catalog(&self, ignored: &mut Ignored) -> Result<(Service, ServiceDetails), InvalidDefinition> {
        if self.service.is_empty() {
            return Err(InvalidDefinition::Inconsistent(
                "Must provide service name (Service.Service) when service ID is provided",
            ));
        }
        // Without its checks, the instance would always pass.
        if !self.check.iter().chain(&self.checks).all(CheckBody::is_empty) {
            return Err(InvalidDefinition::Inconsistent(
                "Service has no field Check or Checks here: put the checks beside it, or use \
                 /v1/agent/service/register",
            ));
        }
        self.convert(&self.service, ignored)
    }

    fn with_checks(mut self, ignored: &mut Ignored) -> Result<AgentService, InvalidDefinition> {
        let listed = self.checks.len();
        let bodies = self.take_checks();
        let (mut service, details) = self.convert(&self.name, ignored)?;
        // The port of a sidecar may still have to be assigned.
        if details.proxy.is_none() || service.port != 0 {
            tag_address(&mut service);
        }
        let count = bodies.len();
        let mut checks = Vec::with_capacity(count);
        for (at, mut body) in bodies.into_iter().enumerate() {
            let index = at.checked_sub(count - listed);
            let path = || index.map_or("Check".to_owned(), |index| format!("Checks[{index}]"));
            checks.push(ignored.below(path, |ignored| {
                body.complete(&service, (count > 1).then_some(at + 1), ignored);
                body.convert(ignored)
            })?);
        }
        Ok(AgentService { service, details, checks })
    }

    fn id_or<'a>(&'a self, name: &'a str) -> &'a str {
        if self.id.is_empty() { name } else { &self.id }
    }

    fn convert(
        &self,
        name: &str,
        ignored: &mut Ignored,
    ) -> Result<(Service, ServiceDetails), InvalidDefinition> {
        for (field, other) in [("Name", &self.name), ("Service", &self.service)] {
            if !other.is_empty() && other != name {
                ignored.add(field);
            }
        }
        let mut details = self.mesh_details()?;
        let ports = self.ports.iter().map(|port| ServicePort {
            name: port.name.as_str().into(),
            port: port.port,
            is_default: port.default,
        });
        details.ports = ports.collect();
        details.locality = self.locality.convert();
        let tagged = self.tagged_addresses.iter().map(|(tag, AddressBody { address, port })| {
            (tag.as_str().into(), ServiceAddress { address: address.as_str().into(), port: *port })
        });
        let service = Service {
            id: InstanceId::parse(self.id_or(name))?,
            name: ServiceName::parse(name)?,
            kind: self.stored_kind()?.into(),
            tags: self.tags.iter().map(|tag| tag.as_str().into()).collect(),
            address: self.address.as_str().into(),
            tagged_addresses: tagged.collect(),
            port: self.port,
            socket_path: self.socket_path.as_str().into(),
            meta: text_map(&self.meta),
            weights: Weights {
                passing: self.weights.passing.unwrap_or(1),
                warning: self.weights.warning.unwrap_or(1),
            },
            enable_tag_override: self.enable_tag_override,
        };
        Ok((service, details))
    }
}

impl LocalityBody {
    /// Converts the location.
    pub fn convert(&self) -> Locality {
        Locality { region: self.region.as_str().into(), zone: self.zone.as_str().into() }
    }
}

impl AgentService {
    /// Registration on a node. `heartbeat` is its time to live if it has no checks.
    pub fn on(self, node: NodeName, existing: ExistingChecks, heartbeat: Option<Ttl>) -> Registration {
        let service = Some(self.service);
        let register = Register { node, node_update: None, checks: Vec::new(), service, existing, heartbeat };
        let mut registration = Registration::from(register).with_checks(self.checks);
        registration.service = self.details;
        registration
    }
}

/// Adds an instance's address as a tagged address for its IP version, like Consul agents.
pub fn tag_address(service: &mut Service) {
    let tags = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    for tag in tags {
        let tagged = service.tagged_addresses.entry(tag.into());
        tagged.or_insert_with(|| ServiceAddress { address: service.address.clone(), port: service.port });
    }
}
