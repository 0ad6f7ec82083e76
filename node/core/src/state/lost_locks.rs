//! Hosts that have lost a lock. Since level 9.
//!
//! A program that holds a lock often announces a role, such as the tag `primary`. If it is cut off, the lock
//! goes to a successor, and the program can't withdraw the role. So no lookup
//! [serves](super::silence) the silent instances of its host.
//!
//! A lock is a locked key, or one that a conditional write has attached to a lease, as etcd's recipes and
//! the native API do. Its host is the node of the lease, as for a session through an agent. If the lease has
//! no node or a server's, the host is the address from which the lock was taken.
//!
//! A lock is lost when its lease ends, or its key is deleted or taken. Only the time of each host's last loss
//! is kept, whether or not there is a hold: a session may end before its host is missed.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::State;
use crate::{
    command::{CheckKind, Command, GrpcProbe, Guard, HttpProbe, Request, TcpProbe, TxnOp},
    etcd::KeyOp,
    event::{Change, Delta},
    feature::Feature,
    health::Check,
    id::{Index, InstanceKey, LeaseId, NodeName},
    kv::KvRow,
    limits,
    query::Endpoint,
    replay,
    table::Table,
    time::{Time, Ttl},
    tree::Stamped,
    writer::Writer,
};

/// Holders of locks, and their losses.
#[derive(Clone, Debug, Default)]
pub(super) struct LockHosts {
    /// Leases that have taken a lock, until they end.
    pub(super) holders: Table<LeaseId, LockHolder>,
    /// Time of the last loss of each host, while the catalog has that node or address.
    pub(super) losses: Table<LockHost, Time>,
}

/// Machine on which the holder of a lock runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum LockHost {
    Node(NodeName),
    Address(IpAddr),
}

/// Origin of a lease's newest lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LockHolder {
    host: LockHost,
    /// Address from which the lock was taken, if it is known.
    sender: Option<IpAddr>,
}

impl Stamped for LockHolder {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl State {
    /// Records the sessions that hold a lock when level 9 begins. They may keep it for months. The address
    /// from which a lock was taken wasn't stored, so only those on a host's node are recorded.
    pub(crate) fn record_present_lock_holders(&mut self) {
        let sessions = self.leases.terms.iter().map(|(id, _)| *id);
        for id in sessions.filter(|id| self.kv.count_locked_by(*id) > 0).collect::<Vec<_>>() {
            self.record_lock_holder(id, None);
        }
    }

    /// Records the locks that a request has taken or ended.
    pub(super) fn follow_locks(&mut self, w: &mut Writer, request: &Request) {
        if !self.had(replay::LOST_LOCKS_ARE_NOT_HELD) {
            return;
        }
        let sender = || sender_address(request);
        let mut losers = BTreeSet::new();
        for event in &w.events {
            match &event.change {
                Change::Key(_, Delta { before, after }) => {
                    let (before, after) = (before.as_deref(), after.as_deref());
                    if let Some(id) = only_in(before, after, |row| row.lock) {
                        let is_unlocked = after.is_some() && self.leases.get(id).is_some();
                        losers.extend(self.loser(id, request, is_unlocked));
                    }
                    let detached = only_in(before, after, |row| row.lease);
                    losers.extend(detached.and_then(|id| self.loser(id, request, false)));
                    let attached = only_in(after, before, |row| row.lease);
                    let attached = attached.filter(|_| is_conditional(&request.command));
                    for id in only_in(after, before, |row| row.lock).into_iter().chain(attached) {
                        self.record_lock_holder(id, sender());
                    }
                }
                Change::KeysDeleted(keys) if !self.lock_hosts.holders.is_empty() => {
                    let leases: BTreeSet<_> = keys.leases().collect();
                    losers.extend(leases.into_iter().filter_map(|id| self.loser(id, request, false)));
                }
                Change::Lease(id, false) => drop(self.lock_hosts.holders.remove(id)),
                Change::Node(name, Delta { before: Some(before), .. }) => {
                    self.forget_loss_if_unknown(&LockHost::Node(name.clone()));
                    self.forget_loss_at(&before.definition.address);
                }
                Change::Instance(_, Delta { before: Some(before), .. }) => {
                    self.forget_loss_at(&before.service.address);
                }
                _ => {}
            }
        }
        for host in losers {
            self.record_loss(w, &host);
        }
    }

    /// Node of the host on which a lease holds a lock. `None` if several nodes have the holder's address.
    pub(super) fn node_of_lock_holder(&self, id: LeaseId) -> Option<NodeName> {
        let holder = self.lock_hosts.holders.get(&id)?;
        if self.kv.count_locked_by(id) + self.kv.count_of_lease(id) == 0 {
            return None;
        }
        match &holder.host {
            LockHost::Node(node) => Some(node.clone()),
            LockHost::Address(address) => {
                let mut nodes = self.catalog.by_address.nodes_at(*address);
                nodes.next().filter(|_| nodes.next().is_none()).cloned()
            }
        }
    }

    fn record_lock_holder(&mut self, id: LeaseId, sender: Option<IpAddr>) {
        // The node of a server says nothing about the machines of its clients.
        let node = self.leases.terms(id).and_then(|terms| terms.node.clone());
        let node = node.filter(|node| !self.is_servers_node(node));
        let Some(host) = node.map(LockHost::Node).or(sender.map(LockHost::Address)) else {
            return;
        };
        self.lock_hosts.holders.put(id, LockHolder { host, sender });
    }

    /// Host that loses a lock of this lease by a request. `None` if the holder gives the lock up itself.
    /// Sessions do that by unlocking. The other recipes delete their key or end their lease.
    fn loser(&self, id: LeaseId, request: &Request, is_unlocked: bool) -> Option<LockHost> {
        let holder = self.lock_hosts.holders.get(&id)?;
        let is_release = is_unlocked || matches!(holder.host, LockHost::Address(_));
        (!is_release || holder.sender != sender_address(request)).then(|| holder.host.clone())
    }

    fn record_loss(&mut self, w: &mut Writer, host: &LockHost) {
        if !self.is_in_catalog(host) {
            return;
        }
        let before = self.lock_hosts.losses.put(host.clone(), w.time);
        // After a recent loss none of its instances is served, so no answer changes.
        if !self.has_silent_instances() || before.is_some_and(|before| may_be_unaware(before, w.time)) {
            return;
        }
        let instances = self.instances_on(host);
        if self.has(Feature::LostLocksOfSilentHosts) {
            let silent =
                instances.iter().map(|key| &key.node).filter(|node| self.health.is_silent_host(node));
            let doubts: BTreeSet<_> =
                silent.filter_map(|node| self.contact_check(node)).map(Check::key).collect();
            for doubt in &doubts {
                self.publish_output(w, doubt);
            }
        }
        let suspects = instances.into_iter();
        let suspects = suspects.filter(|key| self.check_failures.has(key) && self.is_in_hold_scope(key));
        let services: BTreeSet<_> =
            suspects.filter_map(|key| Some(self.catalog.instance(&key)?.service.name.clone())).collect();
        for service in services {
            w.emit(Change::Hold(service, true));
        }
    }

    fn instances_on(&self, host: &LockHost) -> Vec<InstanceKey> {
        let on_node = |node: &NodeName| self.catalog.on_node(node).map(|row| row.key()).collect::<Vec<_>>();
        match host {
            LockHost::Node(node) => on_node(node),
            LockHost::Address(address) => {
                let index = &self.catalog.by_address;
                index.nodes_at(*address).flat_map(on_node).chain(index.keys_at(*address).cloned()).collect()
            }
        }
    }

    fn is_in_catalog(&self, host: &LockHost) -> bool {
        match host {
            LockHost::Node(node) => self.catalog.node(node).is_some(),
            LockHost::Address(address) => {
                let index = &self.catalog.by_address;
                index.nodes_at(*address).next().is_some() || index.keys_at(*address).next().is_some()
            }
        }
    }

    fn forget_loss_at(&mut self, address: &str) {
        if let Some(host) = host_at(address) {
            self.forget_loss_if_unknown(&host);
        }
    }

    fn forget_loss_if_unknown(&mut self, host: &LockHost) {
        if self.lock_hosts.losses.contains(host) && !self.is_in_catalog(host) {
            self.lock_hosts.losses.remove(host);
        }
    }

    /// True if the host of a failed instance has lost a lock, and may have had no time to act on that.
    pub(super) fn has_lost_lock(&self, endpoint: &Endpoint) -> bool {
        if self.lock_hosts.losses.is_empty() {
            return false;
        }
        let node = &endpoint.node;
        let of_node = host_at(&node.definition.address).filter(|_| !self.is_servers_node(&node.name));
        let hosts = [Some(LockHost::Node(node.name.clone())), of_node, host_at(endpoint.address())];
        let lost = hosts.iter().flatten().filter_map(|host| self.lock_hosts.losses.get(host)).max();
        let heard = endpoint.checks.iter().filter_map(|check| last_success(check)).min();
        lost.zip(heard).is_some_and(|(lost, heard)| may_be_unaware(*lost, heard))
    }

    /// True for the node of a present or removed server.
    pub(super) fn is_servers_node(&self, node: &NodeName) -> bool {
        self.members.contains(node) || self.liveness.contains(node)
    }
}

/// True if a host that was last heard at this time may still announce the role of a lock that it has lost.
fn may_be_unaware(lost: Time, heard: Time) -> bool {
    heard <= lost.after(limits::LOST_LOCK_NOTICED_WITHIN)
}

/// Earliest time at which a critical check may have had its last success. `None` for any other check.
fn last_success(check: &Check) -> Option<Time> {
    let failed = check.critical_since?;
    let failures = check.definition.thresholds.failures_before_critical.max(1);
    let silence = match &check.definition.kind {
        CheckKind::External => Ttl(0),
        CheckKind::Ttl(ttl) => *ttl,
        CheckKind::Http(HttpProbe { pace, .. })
        | CheckKind::Tcp(TcpProbe { pace, .. })
        | CheckKind::Grpc(GrpcProbe { pace, .. }) => {
            Ttl((pace.interval.0 + pace.timeout.0).saturating_mul(failures.into()))
        }
    };
    Some(Time(failed.0.saturating_sub(silence.0)))
}

/// Lease that one version of a key has in a field, and the other hasn't.
fn only_in(
    one: Option<&KvRow>,
    other: Option<&KvRow>,
    field: fn(&KvRow) -> Option<LeaseId>,
) -> Option<LeaseId> {
    one.and_then(field).filter(|id| other.and_then(field) != Some(*id))
}

/// True if a command writes under a condition. Without one, a key with a lease excludes nobody.
fn is_conditional(command: &Command) -> bool {
    let is_guarded = |op: &TxnOp| match op {
        TxnOp::Put(put) => put.guard != Guard::Always,
        TxnOp::Check(_) => true,
        TxnOp::Read(_) | TxnOp::Delete(_) | TxnOp::Lock(_) | TxnOp::Unlock(_) => false,
    };
    match command {
        Command::Put(put) => put.guard != Guard::Always,
        Command::Txn(txn) => !txn.when.is_empty() || txn.then.iter().any(is_guarded),
        Command::NestedTxn(txn) => {
            !txn.when.is_empty() || txn.then.iter().any(|op| matches!(op, KeyOp::Txn(_)))
        }
        _ => false,
    }
}

fn sender_address(request: &Request) -> Option<IpAddr> {
    let peer: SocketAddr = request.authorization.author.peer.as_ref()?.parse().ok()?;
    Some(peer.ip().to_canonical())
}

fn host_at(address: &str) -> Option<LockHost> {
    address.parse().ok().map(|address: IpAddr| LockHost::Address(address.to_canonical()))
}
