//! A server's machine is a host, too. Programs there register at their server, and nobody else can check them on
//! `localhost`. Servers that share a machine count as one.
//!
//! A server's node also has instances that run elsewhere, and outlive the server. So when the machine falls silent, the
//! node gets a [doubt](super::host_contact) that [concerns](State::concerns) only the instances at its own address.

use std::sync::Arc;

use super::{
    State,
    host_contact::{Doubt, doubt_removal, doubt_report},
    member::SERVER_INSTANCE,
};
use crate::{
    access::is_loopback,
    catalog::Instance,
    command::{CheckDefinition, Command, ExistingChecks, Member, MemberStatus, Status},
    feature::Feature,
    health::Check,
    id::NodeName,
    limits::{HOST_MOVE_TIME, SERVER_MACHINE_LOST_AFTER},
    time::Ttl,
};

impl State {
    /// Servers on the machine whose loopback interface a check means. `None` if any server may run the check.
    pub fn servers_beside(&self, check: &Check) -> Option<Vec<&Arc<Member>>> {
        if check.details.on_host || !check.definition.probes_loopback() {
            return None;
        }
        // Behind a load balancer, a program on one server's machine may have registered at another server.
        let instance = check.instance_key().and_then(|key| self.catalog.instance(&key));
        let named = instance
            .and_then(|row| self.members().find(|it| self.has_address(&it.name, &row.service.address)));
        let first = self.members().next().filter(|_| !self.is_servers_node(&check.node));
        let is_alone =
            |first: &&Arc<Member>| self.members().all(|it| self.share_machine(&it.name, &first.name));
        let home = named.or(first.filter(is_alone)).map_or(&check.node, |server| &server.name);
        let beside: Vec<_> = self.members().filter(|server| self.share_machine(&server.name, home)).collect();
        (beside.len() < self.members.len()).then_some(beside)
    }

    /// Lost or removed servers on whose machines instances run, and servers whose machines are in doubt.
    pub fn doubtful_servers(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes_of_servers()
            .filter(|server| self.is_machine_in_doubt(server) || self.may_be_doubted(server))
    }

    /// Command that records what a server has found out about the machine of an absent one. `silence` is the time for
    /// which it has neither accepted nor refused a connection. `None` if the command would say nothing new.
    pub fn server_machine_report(&self, server: &NodeName, silence: Option<Ttl>) -> Option<Command> {
        let present = self.contact_check(server);
        let Some(silence) = silence.filter(|_| self.may_be_doubted(server)) else {
            return present.map(doubt_removal);
        };
        let doubt = match present {
            _ if silence >= SERVER_MACHINE_LOST_AFTER => Doubt::LostServer,
            None if silence >= HOST_MOVE_TIME => Doubt::SilentMachine,
            _ => return None,
        };
        let check =
            doubt.check(HOST_MOVE_TIME, "The machine of this server doesn't answer the other servers");
        let is_news = present.is_none_or(|present| present.definition.notes != check.notes);
        let check = CheckDefinition { status: Some(Status::Critical), ..check };
        is_news.then(|| doubt_report(server.clone(), check, ExistingChecks::Overwrite))
    }

    /// True if the machine of this server was reported as silent.
    pub fn is_machine_in_doubt(&self, server: &NodeName) -> bool {
        self.has(Feature::ServerMachinesAreHosts)
            && self.is_servers_node(server)
            && self.contact_check(server).is_some()
    }

    /// True if the machine of any server is in doubt.
    pub(crate) fn has_silent_server(&self) -> bool {
        self.nodes_of_servers().any(|server| self.is_machine_in_doubt(server))
    }

    /// True if a check of an instance's node counts for that instance. The silence of a server's machine is a
    /// presumption, so it yields to a check that another server runs.
    pub(crate) fn concerns(&self, of_node: &Check, instance: &Instance) -> bool {
        let is_observed = || {
            self.health.of(&instance.node, Some(&instance.service.id)).any(|check| {
                check.status != Status::Critical
                    && check.definition.kind.interval().is_some()
                    && !check.definition.probes_loopback()
            })
        };
        !(self.is_contact_check(of_node) && self.is_machine_in_doubt(&instance.node))
            || self.runs_beside_server(instance) && !is_observed()
    }

    fn may_be_doubted(&self, server: &NodeName) -> bool {
        self.has(Feature::ServerMachinesAreHosts)
            && self.liveness_of(server).status == MemberStatus::Failed
            && self.catalog.on_node(server).any(|instance| self.runs_beside_server(instance))
    }

    /// True if a program on a server's node runs on that server's machine.
    fn runs_beside_server(&self, Instance { node, service, .. }: &Instance) -> bool {
        service.id.as_str() != SERVER_INSTANCE
            && (service.address.is_empty()
                || is_loopback(&service.address)
                || self.has_address(node, &service.address))
    }

    /// True if an address names the machine of a node for other machines.
    fn has_address(&self, node: &NodeName, address: &str) -> bool {
        let advertised = self.catalog.node(node).map(|row| &*row.definition.address);
        !address.is_empty()
            && !is_loopback(address)
            && [self.machine_of(node), advertised].contains(&Some(address))
    }

    /// True if a node is on the machine of a server.
    fn share_machine(&self, server: &NodeName, node: &NodeName) -> bool {
        let machine = self.machine_of(node);
        machine == self.machine_of(server) || machine.is_some_and(|address| self.has_address(server, address))
    }

    /// Host by which the peers of a server know its machine. `None` if that is the loopback interface.
    ///
    /// The address of its node doesn't tell: it may be 127.0.0.1 on each of several machines.
    pub(super) fn machine_of(&self, server: &NodeName) -> Option<&str> {
        let host = match self.members.get(server) {
            Some(member) => member.peer_address.rsplit_once(':')?.0.trim_matches(['[', ']']),
            None => &*self.catalog.node(server)?.definition.address,
        };
        (!is_loopback(host)).then_some(host)
    }
}
