//! Instances whose inferred heartbeat has stopped. A server tries their ports, and these rules decide on what it finds:
//!
//! | the port | the instance is removed |
//! |---|---|
//! | is closed | at once, or a TTL after it was last open, so that a restart takes nothing away |
//! | is silent | at the second attempt |
//! | is silent, and was open, or a mass failure would empty the service | after the time of a hold |

use core::time::Duration;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{HeartbeatMark, pace_max};
use crate::{
    access::is_loopback,
    catalog::Instance,
    command::MemberStatus,
    id::{CheckId, CheckKey, Index, InstanceKey, NodeName, ServiceName},
    state::{State, hold::FailedPart},
    time::Ttl,
    writer::Writer,
};

/// Attempts for a port within the time to live of its heartbeat, after the first two.
const ATTEMPTS_PER_TTL: u32 = 3;

/// Instance whose inferred heartbeat has stopped. It stays while its port accepts connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LapsedHeartbeat {
    /// Instance.
    pub instance: InstanceKey,
    /// Host at which the server reaches the instance. `None` if no server can.
    pub host: Option<Arc<str>>,
    /// Port of the instance.
    pub port: u16,
    /// Time to live of the heartbeat.
    pub ttl: Ttl,
    /// Service of the instance, in lower case.
    pub service: ServiceName,
}

/// Result of opening a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortState {
    /// The connection was accepted.
    Open,
    /// The connection was refused.
    Closed,
    /// The machine wasn't reached, or this server may not connect to it.
    Unknown,
}

/// Earlier attempts for a port. Their times are those of the server's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct PortAttempts {
    /// Time of the next attempt.
    pub next: Duration,
    /// Time at which the port was last open, or else that of the first attempt.
    since: Duration,
    was_open: bool,
}

impl State {
    /// Decides on an attempt at the time `now`. `None` means that the instance is to be removed. `held` are the
    /// [services of a mass failure](Self::services_of_mass_lapse); only silence needs them.
    pub fn further_attempts(
        &self,
        lapsed: &LapsedHeartbeat,
        before: Option<PortAttempts>,
        found: PortState,
        held: &BTreeSet<ServiceName>,
        now: Duration,
    ) -> Option<PortAttempts> {
        let ttl = lapsed.ttl.duration();
        let next = now + ttl / ATTEMPTS_PER_TTL;
        match (found, before) {
            (PortState::Open, _) => Some(PortAttempts { next, since: now, was_open: true }),
            (PortState::Closed, None) => None,
            (PortState::Unknown, None) => Some(PortAttempts { next: now, since: now, was_open: false }),
            (PortState::Closed | PortState::Unknown, Some(before)) => {
                let restart = if before.was_open { ttl } else { Duration::ZERO };
                let is_held =
                    found == PortState::Unknown && (before.was_open || held.contains(&lapsed.service));
                let patience = if is_held { self.hold_limit().duration().max(restart) } else { restart };
                (now < before.since + patience).then_some(PortAttempts { next, ..before })
            }
        }
    }

    /// Lapsed instances whose ports this server has to try.
    pub fn lapsed_heartbeats<'a>(&'a self, server: &'a NodeName) -> impl Iterator<Item = LapsedHeartbeat> {
        let lapsed = self.heartbeat_marks.iter().filter(|(_, mark)| **mark == HeartbeatMark::Lapsed);
        lapsed.filter(|(key, _)| self.may_end_lapsed(key)).filter_map(move |(key, _)| {
            let row = self.catalog.instance(key)?;
            let (prober, host) = self.way_to(row)?;
            let ttl = self.heartbeats.get(key)?.ttl;
            (prober == *server).then(|| LapsedHeartbeat {
                instance: key.clone(),
                host,
                port: row.service.port,
                ttl,
                service: row.service.name.folded(),
            })
        })
    }

    /// Services that a [mass failure](crate::state::hold) of heartbeats without an agent would leave without an instance.
    pub fn services_of_mass_lapse(&self) -> BTreeSet<ServiceName> {
        let mut overdue = BTreeMap::<_, usize>::new();
        for (key, heartbeat) in self.heartbeats.iter() {
            let is_overdue =
                heartbeat.is_established() && self.time.since(heartbeat.last) > pace_max(heartbeat.ttl);
            if is_overdue
                && !self.is_host(&key.node)
                && let Some(row) = self.catalog.instance(key)
            {
                *overdue.entry(row.service.name.folded()).or_default() += 1;
            }
        }
        let is_mass =
            FailedPart { failed: overdue.values().sum(), all: self.catalog.instances.len() }.is_mass();
        overdue.retain(|service, count| is_mass && self.catalog.ranks_of(service).len() == *count);
        overdue.into_keys().collect()
    }

    /// Live server that tries the port of an instance, and the host that it connects to.
    fn way_to(&self, row: &Instance) -> Option<(NodeName, Option<Arc<str>>)> {
        let address = self.effective_address(&row.node, &row.service)?;
        if is_loopback(&address) && self.members.contains(&row.node) {
            // While that server restarts, no other one can tell whether the program lives.
            let is_alive = self.liveness_of(&row.node).status == MemberStatus::Alive;
            return is_alive.then(|| (row.node.clone(), Some(address)));
        }
        let key = CheckKey { node: row.node.clone(), id: CheckId::parse(row.service.id.as_str()).ok()? };
        let server = self.assign_to_server(&key, Index(0))?.member;
        // A program that names the loopback interface may listen on the others, too.
        let of_node = self.catalog.node(&row.node)?.definition.address.clone();
        let is_reached = |host: &Arc<str>| !is_loopback(host) || self.machine_of(&server).is_none();
        let host = [address, of_node].into_iter().find(is_reached);
        Some((server, host))
    }

    /// Removes a lapsed instance whose port is closed. Returns false if it has registered again meanwhile,
    /// or its host was lost.
    pub(in crate::state) fn remove_lapsed_instance(&mut self, w: &mut Writer, key: &InstanceKey) -> bool {
        let may_end = self.may_end_lapsed(key);
        if may_end {
            self.remove_expired_instance(w, key);
            self.remove_node_if_unused(w, &key.node);
        }
        may_end
    }

    pub(in crate::state) fn has_lapsed(&self, key: &InstanceKey) -> bool {
        self.heartbeat_marks.get(key) == Some(&HeartbeatMark::Lapsed)
    }

    /// True if an instance has lapsed, and may be removed for its port. The servers can't reach a lost host, and a
    /// maintenance would end with its instance.
    fn may_end_lapsed(&self, key: &InstanceKey) -> bool {
        self.has_lapsed(key)
            && !self.is_drained(key)
            && !(self.is_host(&key.node) && self.is_host_lost(&key.node))
    }

    pub(super) fn is_drained(&self, key: &InstanceKey) -> bool {
        self.health.of(&key.node, Some(&key.id)).any(|check| check.definition.id.is_maintenance())
    }
}
