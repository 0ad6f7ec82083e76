//! Conversion of request messages to commands and queries. A message without a valid meaning is rejected as
//! `invalid`. The core checks the limits.

use std::sync::Arc;

use spine_core::{
    CheckId, CheckUpdate, Deregister, Guard, Index, InstanceId, KeyRange, LeaseId, NodeName, Rejection,
    Revision, Scope, ServiceName, Status, Target, Topic, UpdateSource,
};
use spine_proto::v1::{
    self, deregister_request::Target as WireTarget, guard::Condition, key_range::Range,
    topic::Topic as WireTopic,
};
use spine_registry::registry::Error;

/// Decoded part of a request, or the rejection of the request.
pub(super) type Decoded<T> = Result<T, Error>;

/// Rejects a message as invalid.
pub(super) fn invalid<T>(text: impl Into<Arc<str>>) -> Decoded<T> {
    Err(Rejection::Invalid(text.into()).into())
}

pub(super) fn node_name(wire: &str) -> Decoded<NodeName> {
    Ok(NodeName::parse(wire)?)
}

pub(super) fn service_name(wire: &str) -> Decoded<ServiceName> {
    Ok(ServiceName::parse(wire)?)
}

/// Decodes a lease id: 16 bytes in network order.
pub(super) fn lease(wire: &[u8]) -> Decoded<LeaseId> {
    match wire.try_into() {
        Ok(bytes) => Ok(LeaseId(u128::from_be_bytes(bytes))),
        Err(_) => invalid(format!("a lease ID has 16 bytes, not {}", wire.len())),
    }
}

/// Decodes an optional lease id. No bytes mean `None`.
pub(super) fn lease_or_none(wire: &[u8]) -> Decoded<Option<LeaseId>> {
    if wire.is_empty() {
        return Ok(None);
    }
    lease(wire).map(Some)
}

pub(super) fn key_range(wire: Option<v1::KeyRange>) -> Decoded<KeyRange> {
    match wire.and_then(|wire| wire.range) {
        Some(Range::Key(key)) => Ok(KeyRange::one(key)),
        Some(Range::Prefix(prefix)) => Ok(KeyRange::prefix(prefix)),
        Some(Range::Interval(v1::KeyInterval { start, end })) => Ok(KeyRange { start, end }),
        None => invalid("range must be a key, a prefix or an interval"),
    }
}

pub(super) fn guard(wire: Option<v1::Guard>) -> Decoded<Guard> {
    let Some(wire) = wire else {
        return Ok(Guard::Always);
    };
    match wire.condition {
        Some(Condition::Absent(v1::Absent {})) => Ok(Guard::Absent),
        Some(Condition::ModifyIndex(index)) => Ok(Guard::ModifyIndex(Index(index))),
        Some(Condition::ModRevision(revision)) => Ok(Guard::ModRevision(Revision(revision))),
        None => invalid("guard must be absent, a modify_index or a mod_revision"),
    }
}

/// Decodes a status; `None` if it is unspecified.
pub(super) fn status(wire: i32) -> Decoded<Option<Status>> {
    match v1::Status::try_from(wire) {
        Ok(v1::Status::Unspecified) => Ok(None),
        Ok(v1::Status::Passing) => Ok(Some(Status::Passing)),
        Ok(v1::Status::Warning) => Ok(Some(Status::Warning)),
        Ok(v1::Status::Critical) => Ok(Some(Status::Critical)),
        Err(_) => invalid(format!("unknown status {wire}")),
    }
}

pub(super) fn topic(wire: v1::Topic) -> Decoded<Topic> {
    Ok(match wire.topic {
        Some(WireTopic::Keys(range)) => Topic::Keys(key_range(Some(range))?),
        Some(WireTopic::Service(name)) => Topic::Service(ServiceName::parse(&name)?),
        Some(WireTopic::Node(name)) => Topic::Node(NodeName::parse(&name)?),
        Some(WireTopic::Services(v1::Services {})) => Topic::Services,
        Some(WireTopic::Nodes(v1::Nodes {})) => Topic::Nodes,
        Some(WireTopic::Instances(v1::Instances {})) => Topic::Instances,
        Some(WireTopic::Checks(v1::Checks {})) => Topic::Checks,
        Some(WireTopic::Servers(v1::Servers {})) => Topic::Members,
        Some(WireTopic::Everything(v1::Everything {})) => Topic::All,
        Some(WireTopic::UserEvents(v1::UserEvents {})) => Topic::UserEvents,
        Some(WireTopic::Split(name)) => {
            let key = spine_core::stored::ConfigKey::new(
                spine_core::ConfigKind::ServiceSplitter,
                ServiceName::parse(&name)?.as_str(),
            );
            Topic::ConfigEntry(key)
        }
        Some(WireTopic::CopiedService(v1::CopiedService { link, service })) => {
            // A link's name has no further rules here, and no greater length than any other name.
            Topic::Copy(NodeName::parse(&link)?.as_str().into(), Some(ServiceName::parse(&service)?.folded()))
        }
        Some(WireTopic::Secret(name)) if (1..=spine_core::limits::NAME_BYTES_MAX).contains(&name.len()) => {
            Topic::Secret(name.into())
        }
        Some(WireTopic::Secret(_)) => return invalid("the name of a secret is empty or too long"),
        Some(WireTopic::Links(v1::AllLinks {})) => Topic::Links,
        None => return invalid("a topic must have a kind"),
    })
}

/// Determines the node of a call, and the scope in which the id is looked up: without a node name, the nodes
/// of all servers.
pub(super) fn node_and_scope(node: &str, own: NodeName) -> Decoded<(NodeName, Scope)> {
    if node.is_empty() { Ok((own, Scope::Servers)) } else { Ok((NodeName::parse(node)?, Scope::Node)) }
}

/// Decodes a removal. `own` is the node of a request that names none.
pub fn deregister(wire: v1::DeregisterRequest, own: NodeName) -> Decoded<Deregister> {
    let (node, scope) = node_and_scope(&wire.node, own)?;
    let target = match wire.target {
        Some(WireTarget::Instance(id)) => Target::Instance(InstanceId::parse(&id)?),
        Some(WireTarget::Check(id)) => Target::Check(CheckId::parse(&id)?),
        // An omitted field must not remove the server's own node.
        Some(WireTarget::WholeNode(_)) if wire.node.is_empty() => {
            return invalid("removing a whole node requires its name");
        }
        Some(WireTarget::WholeNode(v1::WholeNode {})) => Target::Node,
        None => return invalid("target must be an instance, a check or the whole node"),
    };
    Ok(Deregister { node, target, scope })
}

/// Decodes a report. `own` is the node of a request that names none.
pub fn check_update(wire: v1::UpdateCheckRequest, own: NodeName) -> Decoded<CheckUpdate> {
    let (node, scope) = node_and_scope(&wire.node, own)?;
    let Some(status) = status(wire.status)? else {
        return invalid("status must be passing, warning or critical");
    };
    Ok(CheckUpdate {
        node,
        check: CheckId::parse(&wire.check)?,
        status,
        output: wire.output.into(),
        source: UpdateSource::Service,
        scope,
    })
}
