//! A registration without an id has the name of its service as one. Machines that repeat such a body at one server
//! replace each other. Once two have each come back, the second gets an [id of its own](State::own_id). Its program
//! doesn't know that, so its [calls by id](State::id_meant_by) are recognized by their address.

use core::net::IpAddr;

use super::{HeartbeatMark, pace_max, pace_min};
use crate::{
    catalog::Instance,
    command::Service,
    id::{InstanceId, InstanceKey, NodeName, ServiceName},
    state::State,
    time::Time,
    writer::Writer,
};

impl State {
    /// Own id of the instance that a client at `sender` means by the name of its service. `None` if it means the instance
    /// with that id, or if several are at its address.
    pub fn id_meant_by(&self, sender: IpAddr, id: &InstanceId) -> Option<InstanceId> {
        let name = ServiceName::parse(id.as_str()).ok()?;
        let mut at_sender = self.catalog.by_address.keys_of(sender.to_canonical(), name);
        let only =
            at_sender.next().filter(|key| self.is_servers_node(&key.node) && at_sender.next().is_none())?;
        // A program with a check may have chosen an id of the same form.
        let is_inferred = self.lives_by_heartbeats(only) && self.infers_heartbeat(only);
        let only = &self.catalog.instance(only).filter(|_| is_inferred)?.service;
        id_by_address(only).filter(|own| *own == only.id)
    }

    /// Id for a registration at a server that names none, if it would otherwise go on replacing that of another machine.
    pub fn own_id(&self, server: &NodeName, service: &Service) -> Option<InstanceId> {
        let id = own_id(service)?;
        let is_registered = |node: &NodeName| {
            let row = self.catalog.instance(&InstanceKey { node: node.clone(), id: id.clone() });
            row.is_some_and(|row| row.service.name == service.name)
        };
        let shared = InstanceKey { node: server.clone(), id: service.id.clone() };
        (self.nodes_of_servers().any(is_registered) || self.replaced(&shared, self.time) == Some((&id, true)))
            .then_some(id)
    }

    /// Instance that was recently replaced under a shared id and has none of its own yet, and whether the two alternate.
    pub(super) fn replaced(&self, shared: &InstanceKey, now: Time) -> Option<(&InstanceId, bool)> {
        let HeartbeatMark::Replaced { own_id, last, alternates } = self.heartbeat_marks.get(shared)? else {
            return None;
        };
        let own = InstanceKey { node: shared.node.clone(), id: own_id.clone() };
        let is_expected = now.since(*last) <= pace_max(self.heartbeats.get(shared)?.ttl);
        (is_expected && self.catalog.instance(&own).is_none()).then_some((own_id, *alternates))
    }

    pub(super) fn has_got_own_id(&self, key: &InstanceKey) -> bool {
        let row = self.catalog.instance(key).filter(|_| !self.heartbeat_marks.is_empty());
        let shared = row.and_then(|row| InstanceId::parse(row.service.name.as_str()).ok());
        let mark =
            shared.and_then(|id| self.heartbeat_marks.get(&InstanceKey { node: key.node.clone(), id }));
        matches!(mark, Some(HeartbeatMark::Replaced { own_id, alternates: true, .. }) if *own_id == key.id)
    }

    /// Records that a registration gives an instance with an inferred heartbeat another address or port.
    pub(in crate::state) fn record_replacement(&mut self, w: &Writer, before: &Instance, after: &Service) {
        if (&before.service.address, before.service.port) == (&after.address, after.port) {
            return;
        }
        let key = before.key();
        let Some((heartbeat, own)) = self.heartbeats.get(&key).zip(own_id(&before.service)) else { return };
        if !self.infers_heartbeat(&key) || !self.members.contains(&key.node) {
            return;
        }
        let alternates = match self.heartbeat_marks.get(&key).zip(self.replaced(&key, w.time)) {
            // With more than two machines, the first one that was replaced is awaited.
            Some((_, (awaited, _))) if Some(awaited) != own_id(after).as_ref() => return,
            Some((HeartbeatMark::Replaced { last, .. }, _)) => w.time.since(*last) >= pace_min(heartbeat.ttl),
            _ => false,
        };
        let mark = HeartbeatMark::Replaced { own_id: own, last: heartbeat.last, alternates };
        self.heartbeat_marks.put(key, mark);
    }
}

/// Id that tells an instance from others of its service. `None` unless it has the default id.
fn own_id(service: &Service) -> Option<InstanceId> {
    (service.id.as_str() == service.name.as_str() && !service.address.is_empty())
        .then(|| id_by_address(service))
        .flatten()
}

fn id_by_address(Service { name, address, port, .. }: &Service) -> Option<InstanceId> {
    InstanceId::parse(&format!("{name}-{address}-{port}")).ok()
}
