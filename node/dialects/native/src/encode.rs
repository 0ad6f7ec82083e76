//! Conversion of rows and events to response messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use spine_core::{
    Change, Check, Delta, Endpoint, Event, Instance, Key, KvRow, LeaseId, Liveness, Member, MemberStatus,
    Node, NodeName, QueuePlace, RULES_KNOWN, Status,
};
use spine_proto::v1::{self, event::Change as WireChange};
use spine_registry::registry::{NodeStatus, Role};

use super::{page, registration::encode as registered};

pub(super) fn lease_id(id: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

pub(super) fn key_value(key: Key, row: &KvRow) -> v1::KeyValue {
    v1::KeyValue {
        key,
        value: row.value.clone(),
        flags: row.flags,
        create_revision: row.create_revision.0,
        mod_revision: row.mod_revision.0,
        version: row.version,
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
        lease: row.lease.map(lease_id),
        lock: row.lock.map(lease_id),
        lock_index: row.lock_index,
    }
}

pub(super) fn place(place: &QueuePlace) -> v1::Place {
    v1::Place {
        key: place.key.clone(),
        lease: place.row.lease.map_or_default(lease_id),
        fence: place.row.create_revision.0,
        value: place.row.value.clone(),
        fencing_number: place.fencing_number(),
    }
}

pub(super) fn status(status: Status) -> v1::Status {
    match status {
        Status::Passing => v1::Status::Passing,
        Status::Warning => v1::Status::Warning,
        Status::Critical => v1::Status::Critical,
    }
}

pub(super) fn node(node: &Node) -> v1::Node {
    let Node { name, definition, details, create_index, modify_index } = node;
    v1::Node {
        name: name.to_string(),
        definition: Some(registered::node_definition(definition, details)),
        create_index: create_index.0,
        modify_index: modify_index.0,
    }
}

pub(super) fn instance(instance: &Instance) -> v1::Instance {
    v1::Instance {
        node: instance.node.to_string(),
        service: Some(registered::service(&instance.service, &instance.details)),
        create_index: instance.create_index.0,
        modify_index: instance.modify_index.0,
    }
}

pub(super) fn endpoint(endpoint: &Endpoint) -> v1::Endpoint {
    v1::Endpoint {
        node: Some(node(&endpoint.node)),
        instance: Some(instance(&endpoint.instance)),
        // The number of checks of a node is unlimited, and they are repeated for each instance on it.
        checks: page::cut(endpoint.checks.iter().map(|row| check(row)), usize::MAX).0,
        status: status(endpoint.status()).into(),
        held: endpoint.held,
    }
}

pub(super) fn target(endpoint: &Endpoint) -> v1::ResolvedTarget {
    let service = &endpoint.instance.service;
    v1::ResolvedTarget {
        node: endpoint.node.name.to_string(),
        id: service.id.to_string(),
        address: endpoint.address().to_owned(),
        port: service.port.into(),
        weight: endpoint.weight().into(),
        status: status(endpoint.status()).into(),
        version: service.meta.get("version").map_or_default(ToString::to_string),
    }
}

pub(super) fn check(check: &Check) -> v1::Check {
    v1::Check {
        node: check.node.to_string(),
        definition: Some(registered::check(&check.definition, &check.details)),
        status: status(check.status).into(),
        output: check.output.to_string(),
        create_index: check.create_index.0,
        modify_index: check.modify_index.0,
        runs_on_host: check.details.on_host,
        is_host_lease: check.details.host_lease,
    }
}

/// Encodes a server from its row, which doesn't say whether it is a voter.
pub(super) fn member(member: &Member, status: MemberStatus, leader: Option<&NodeName>) -> v1::Member {
    v1::Member {
        name: member.name.to_string(),
        id: member.id,
        peer_address: member.peer_address.to_string(),
        http_address: member.http_address.to_string(),
        grpc_address: member.grpc_address.to_string(),
        version: member.version.to_string(),
        leader: leader == Some(&member.name),
        failed: status == MemberStatus::Failed,
        rules_known: member.rules,
        votes: None,
        addresses: BTreeMap::new(),
    }
}

pub(super) fn server_status(status: &NodeStatus, version: &str) -> v1::ServerStatusResponse {
    let role = match status.role {
        Role::Leader => v1::Role::Leader,
        Role::Follower => v1::Role::Follower,
        Role::Candidate => v1::Role::Candidate,
        Role::Learner => v1::Role::Learner,
    };
    let millis = |age: std::time::Duration| u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    v1::ServerStatusResponse {
        name: status.name.to_string(),
        id: status.node_id,
        cluster_id: status.cluster_id.to_string(),
        datacenter: status.datacenter.to_string(),
        role: role.into(),
        leader: status.leader.as_ref().map_or_default(ToString::to_string),
        last_contact_ms: status.last_contact.map(millis),
        term: status.term,
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
        index: status.index.0,
        time_ms: status.time.0,
        state_bytes: status.state_bytes,
        ready: status.ready,
        version: version.to_owned(),
        rules: status.rules,
        rules_known: RULES_KNOWN,
    }
}

pub(super) fn event(event: &Event, with_before: bool) -> v1::Event {
    v1::Event { index: event.index.0, change: Some(change(&event.change, with_before)) }
}

/// Encodes the rows before (if requested) and after a change.
fn sides<T, W>(delta: &Delta<T>, with_before: bool, encode: impl Fn(&T) -> W) -> (Option<W>, Option<W>) {
    (delta.before.as_ref().filter(|_| with_before).map(&encode), delta.after.as_ref().map(&encode))
}

fn change(change: &Change, with_before: bool) -> WireChange {
    match change {
        Change::Key(key, delta) => {
            let (before, after) = sides(delta, with_before, |row| key_value(key.clone(), row));
            WireChange::Key(v1::KeyChange { key: key.clone(), before, after })
        }
        Change::Node(name, delta) => {
            let (before, after) = sides(delta, with_before, |row| node(row));
            WireChange::Node(v1::NodeChange { name: name.to_string(), before, after })
        }
        Change::Instance(key, delta) => {
            let (before, after) = sides(delta, with_before, |row| instance(row));
            let row = delta.after.as_ref().or(delta.before.as_ref());
            WireChange::Instance(v1::InstanceChange {
                node: key.node.to_string(),
                id: key.id.to_string(),
                service: row.map_or_default(|row| row.service.name.to_string()),
                before,
                after,
            })
        }
        Change::Check(key, service, delta) => {
            let (before, after) = sides(delta, with_before, |row| check(row));
            WireChange::Check(v1::CheckChange {
                node: key.node.to_string(),
                id: key.id.to_string(),
                service: service.as_ref().map_or_default(ToString::to_string),
                before,
                after,
            })
        }
        Change::Member(name, delta) => {
            // A server that has just registered is alive.
            let (before, after) = sides(delta, with_before, |row| member(row, MemberStatus::Alive, None));
            WireChange::Member(v1::MemberChange { name: name.to_string(), before, after })
        }
        Change::MemberStatus(of, delta) => {
            let side = |row: Option<Liveness>| row.map(|row| member(of, row.status, None));
            WireChange::Member(v1::MemberChange {
                name: of.name.to_string(),
                before: side(delta.before.filter(|_| with_before)),
                after: side(delta.after),
            })
        }
        Change::Lease(id, began) => WireChange::Lease(v1::LeaseChange { id: lease_id(*id), began: *began }),
        Change::KeysDeleted(_) => unreachable!("the change log tells it key by key"),
        Change::CaRoots(root) => WireChange::CaRoots(v1::CaRootsChange { active_root: root.id.to_string() }),
        Change::Hold(service, begins) => {
            WireChange::Hold(v1::HoldChange { service: service.to_string(), begins: *begins })
        }
        Change::Secret(name) => WireChange::Secret(v1::SecretChange { name: name.to_string() }),
        Change::Stored(item, is_there) => WireChange::Stored(v1::StoredItemChange {
            kind: item.kind().as_str().to_owned(),
            name: item.name(),
            removed: !is_there,
        }),
        Change::Link(name, exists) => WireChange::Stored(v1::StoredItemChange {
            kind: "link".into(),
            name: name.to_string(),
            removed: !exists,
        }),
        Change::Copy(link, service) => WireChange::Stored(v1::StoredItemChange {
            kind: "copy".into(),
            name: format!("{link}/{service}"),
            removed: false,
        }),
        Change::Governance(row) => WireChange::Governance(v1::GovernanceChange {
            table: row.table().to_owned(),
            id: Bytes::copy_from_slice(row.id()),
        }),
    }
}
