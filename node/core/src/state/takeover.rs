//! Takeover of registrations. A process may be on the nodes of several servers: it has registered again after
//! its server was lost or removed, or through several servers before level 8. At its next registration its
//! checks move to one node, and the other registrations are removed. So the process isn't listed twice, and a
//! passing instance keeps passing.

use std::sync::Arc;

use super::{State, member::SERVER_INSTANCE};
use crate::{
    access::is_loopback,
    catalog::Instance,
    command::{CheckKind, ExistingChecks, Register, Service, Status},
    health::Check,
    id::{InstanceKey, NodeName},
    replay,
    writer::Writer,
};

impl State {
    /// Previous registrations of the process that is being registered: its twins on the nodes of other
    /// servers. Before level 8 only those of absent servers count. Catalog registrations name the node that
    /// they mean, so they take over nothing.
    pub(super) fn previous_registrations(&self, register: &Register) -> Vec<InstanceKey> {
        let Register { node: own, service: Some(service), .. } = register else {
            return Vec::new();
        };
        if register.existing == ExistingChecks::Overwrite
            || !self.members.contains(own)
            || self.is_of_catalog(&InstanceKey { node: own.clone(), id: service.id.clone() })
        {
            return Vec::new();
        }
        let twin = |node: &NodeName| (node != own).then(|| self.twin_on(node, own, service)).flatten();
        if self.had(replay::SERVERS_SHARE_INSTANCES) {
            self.nodes_of_servers().filter_map(twin).map(|row| row.key()).collect()
        } else {
            self.nodes_of_absent_servers().filter_map(twin).map(|row| row.key()).collect()
        }
    }

    /// Instance on `node` that is the same process as a service that is registered through `asked`: it has
    /// the same name, id, effective address and port.
    pub(super) fn twin_on(
        &self,
        node: &NodeName,
        asked: &NodeName,
        service: &Service,
    ) -> Option<&Arc<Instance>> {
        let key = InstanceKey { node: node.clone(), id: service.id.clone() };
        let row = self.catalog.instance(&key)?;
        let address = self.effective_address(asked, service);
        if row.service.name != service.name
            || row.service.port != service.port
            || self.effective_address(node, &row.service) != address
        {
            return None;
        }
        let is_apart = self.had(replay::SERVERS_SHARE_INSTANCES)
            && (self.is_of_catalog(&key)
                || service.id.as_str() == SERVER_INSTANCE
                || address.is_some_and(|address| is_loopback(&address))
                    && self.machine_of(node) != self.machine_of(asked));
        (!is_apart).then_some(row)
    }

    pub(crate) fn effective_address(&self, node: &NodeName, service: &Service) -> Option<Arc<str>> {
        let address = self.catalog.node(node).map(|node| &node.definition.address);
        let own = Some(&service.address).filter(|own| !own.is_empty());
        own.or(address).cloned()
    }

    /// Copies the checks of a previous registration to the new instance. The registration that follows finds
    /// them and keeps their status. A check that is there already gets at most a better report.
    pub(super) fn take_over_checks(
        &mut self,
        w: &mut Writer,
        from: &InstanceKey,
        to: &InstanceKey,
        wanted: impl Fn(&Check) -> bool,
    ) {
        let checks: Vec<_> = self
            .health
            .of(&from.node, Some(&from.id))
            .filter(|check| wanted(check))
            .map(|check| Check {
                node: to.node.clone(),
                definition_index: w.index,
                create_index: w.index,
                modify_index: w.index,
                ..Check::clone(check)
            })
            .filter_map(|copy| match self.health.check(&copy.key()) {
                None => Some(copy),
                Some(present) => self.has_missed_reports(present, &copy).then(|| Check {
                    modify_index: w.index,
                    ..Check::clone(present).with_report(w, copy.status, &copy.output)
                }),
            })
            .collect();
        for check in checks {
            self.put_check(w, check);
        }
        if let Some(heartbeat) = self.heartbeats.get(from).copied()
            && !self.heartbeats.contains(to)
        {
            self.heartbeats.put(to.clone(), heartbeat);
        }
    }

    /// True if a TTL check is critical while its twin isn't. Each report has reached only one of the two.
    fn has_missed_reports(&self, check: &Check, twin: &Check) -> bool {
        self.had(replay::SERVERS_SHARE_INSTANCES)
            && check.definition.service == twin.definition.service
            && [check, twin].iter().all(|check| matches!(check.definition.kind, CheckKind::Ttl(_)))
            && check.status == Status::Critical
            && twin.status != Status::Critical
    }
}
