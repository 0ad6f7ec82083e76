//! Registrations in the catalog: a node without an agent, with a service and checks.

use std::collections::BTreeMap;

use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, ExistingChecks, InstanceId, NodeDefinition, NodeName,
    Register, Registration, Thresholds,
};

use super::{
    CheckBody, DetailedCheck, InvalidDefinition, LocalityBody, ServiceBody, check::status, optional, refuse,
    text_map,
};
use crate::{Ignored, NoEffect, Reader, Unread, wire::monitor, with_any_fields};

body! {
    /// Body of `catalog/register`.
    pub struct RegisterBody {
        "Datacenter" datacenter: String,
        "ID" id: String,
        "Node" node: String,
        "Address" address: String,
        "TaggedAddresses" tagged_addresses: BTreeMap<String, String>,
        "NodeMeta" node_meta: BTreeMap<String, String>,
        "Locality" locality: LocalityBody,
        "Service" service: Option<ServiceBody>,
        "Check" check: Option<CatalogCheckBody>,
        "Checks" checks: Vec<CatalogCheckBody>,
        "SkipNodeUpdate" skip_node_update: bool,
        /// Python's clients repeat their token here.
        "WriteRequest" write_request: Unread,
        "Token" token: NoEffect,
    }
}

body! {
    /// Check whose status an external monitor determines and registers.
    pub struct CatalogCheckBody {
        "Node" node: String,
        "CheckID" check_id: String,
        "Name" name: String,
        "Notes" notes: String,
        "Status" status: String,
        "Output" output: String,
        "ServiceID" service_id: String,
        /// It is stored for the monitor.
        #[serde(deserialize_with = "with_any_fields")]
        "Definition" definition: CheckBody,
        "Type" kind: String,
        /// Only transactions use it.
        "ModifyIndex" modify_index: u64,
        "ServiceName" service_name: Unread,
        "ServiceTags" service_tags: Unread,
        "Interval" interval: Unread,
        "Timeout" timeout: Unread,
        "ExposedPort" exposed_port: Unread,
    }
}

impl RegisterBody {
    /// Converts the registration. It always updates the node, and overwrites the checks that it names.
    pub fn convert(&self, ignored: &mut Ignored) -> Result<Registration, InvalidDefinition> {
        let node = NodeName::parse(&self.node)?;
        let service = self.service.as_ref();
        let service =
            service.map(|service| ignored.below(|| "Service".to_owned(), |it| service.for_catalog(it)));
        let (service, details) = service.transpose()?.unzip();
        let mut checks = Vec::new();
        for (at, check) in self.checks.iter().chain(&self.check).enumerate() {
            let path = || if at < self.checks.len() { format!("Checks[{at}]") } else { "Check".to_owned() };
            checks.push(ignored.below(path, |it| check.convert(&node, it))?);
        }
        let definition = NodeDefinition {
            id: self.id.as_str().into(),
            address: self.address.as_str().into(),
            tagged_addresses: text_map(&self.tagged_addresses),
            meta: text_map(&self.node_meta),
        };
        let register = Register {
            node,
            node_update: Some(definition),
            service,
            checks: Vec::new(),
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        };
        let mut registration = Registration::from(register).with_checks(checks);
        registration.node.locality = self.locality.convert();
        registration.service = details.unwrap_or_default();
        Ok(registration)
    }
}

impl CatalogCheckBody {
    /// Converts a check of this node.
    pub fn convert(
        &self,
        node: &NodeName,
        ignored: &mut Ignored,
    ) -> Result<DetailedCheck, InvalidDefinition> {
        if !self.node.is_empty() && self.node != node.as_str() {
            return Err(InvalidDefinition::OtherNode { check: self.node.clone(), node: node.to_string() });
        }
        // Its status would never follow the session.
        refuse([(self.kind == "session", "checks of the type \"session\"")])?;
        let mut details = CheckDetails::default();
        details.monitor_kind = self.kind.as_str().into();
        if !self.definition.is_empty() {
            details.monitor = monitor(&self.definition).into();
            let (stored, _) = Reader::LENIENT.read_json(details.monitor.as_bytes()).unwrap_or_default();
            for name in self.definition.lost_in(&stored).filter(|name| *name != "OutputMaxSize") {
                ignored.add(&format!("Definition.{name}"));
            }
        }
        let definition = CheckDefinition {
            id: CheckId::parse(if self.check_id.is_empty() { &self.name } else { &self.check_id })?,
            name: self.name.as_str().into(),
            notes: self.notes.as_str().into(),
            service: optional(&self.service_id, InstanceId::parse)?,
            status: status(&self.status)?,
            output: self.output.as_str().into(),
            kind: CheckKind::External,
            deregister_after: None,
            thresholds: Thresholds::default(),
        };
        Ok((definition, details))
    }
}
