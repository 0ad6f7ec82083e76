//! Maintenance mode: a critical check that removes an instance or a node from the traffic.

use http::StatusCode;
use spine_core::{
    CheckDefinition, CheckId, CheckKind, Command, Deregister, ExistingChecks, FindInstance, InstanceHealth,
    InstanceId, InstanceKey, NodeName, Outcome, Register, Scope, Status, Target, Thresholds,
    access::{Access, Need, Resource},
};

use super::sender::agents_need;
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    params::Params,
    reply::Reply,
};

/// Parameter of a service's registration, with the reason of a maintenance. A host agent sends it, so that a
/// service in maintenance isn't listed as passing for a moment when it returns to the catalog.
pub(crate) const PARAMETER: &str = "keep-maintenance";

/// Enables or disables maintenance mode of an instance.
pub(crate) async fn service(call: Call) -> HandlerResult {
    let id = InstanceId::parse(&call.name_or(Failure::MissingServiceId)?)?;
    let enable = enable(&call.params)?;
    let called = InstanceKey { node: call.node()?, id };
    let meant = call.query_local(&FindInstance(called.clone())).await??;
    // A client of a host agent means its own host.
    let meant = meant.filter(|key| key.node == called.node || call.scope() == Scope::Servers);
    let InstanceKey { node, id } = meant.ok_or_else(|| Failure::UnknownServiceId(called.id.to_string()))?;
    set(&call, node, Some(id), enable).await
}

/// Enables or disables maintenance mode of this server's node.
pub(crate) async fn node(call: Call) -> HandlerResult {
    let enable = enable(&call.params)?;
    set(&call, call.node()?, None, enable).await
}

pub(crate) fn enable(params: &Params) -> Result<bool, Failure> {
    params.text("enable").ok_or(Failure::MissingEnable)?;
    Ok(params.switch("enable")?.unwrap_or_default())
}

async fn set(call: &Call, node: NodeName, service: Option<InstanceId>, enable: bool) -> HandlerResult {
    let check = check(service.clone(), call.params.text("reason"))?;
    let command = if enable {
        Command::Register(Box::new(Register {
            node: node.clone(),
            node_update: None,
            service: None,
            checks: vec![check],
            existing: ExistingChecks::Keep,
            heartbeat: None,
        }))
    } else {
        let target = Target::Check(check.id);
        Command::Deregister(Deregister { node: node.clone(), target, scope: call.node_scope() })
    };
    if let Outcome::Deregistered { found: false } = call.propose(command).await? {
        // The removal of a missing check needs no right. This server has applied it, so it knows the newest
        // rights.
        call.require(need_to_end(call, node, service)?)?;
    }
    Ok(Reply::empty(StatusCode::OK))
}

/// Right that the end of a maintenance would need if there were one.
fn need_to_end(call: &Call, node: NodeName, service: Option<InstanceId>) -> Result<Need, Failure> {
    let Some(id) = service.filter(|_| call.node_scope() != Scope::HostAgent) else {
        return Ok(agents_need(&node));
    };
    let found = call.unrestricted_view().ask(&InstanceHealth(InstanceKey { node, id: id.clone() }))?.value;
    let found = found.ok_or_else(|| Failure::UnknownServiceId(id.to_string()))?;
    Ok(Need::named(Access::Write, Resource::Service, found.instance.service.name.as_str()))
}

/// Check that is the maintenance of an instance, or of a node.
pub(crate) fn check(service: Option<InstanceId>, reason: Option<&str>) -> Result<CheckDefinition, Failure> {
    let (id, name, subject) = match &service {
        Some(id) => (format!("{}{id}", CheckId::MAINTENANCE_PREFIX), "Service Maintenance Mode", "service"),
        None => (CheckId::NODE_MAINTENANCE.to_owned(), "Node Maintenance Mode", "node"),
    };
    let default_reason = || {
        format!(
            "Maintenance mode is enabled for this {subject}, but no reason was provided. This is a default \
             message."
        )
    };
    Ok(CheckDefinition {
        id: CheckId::parse(&id)?,
        name: name.into(),
        notes: reason.map_or_else(|| default_reason().into(), Into::into),
        service,
        status: Some(Status::Critical),
        output: "".into(),
        kind: CheckKind::External,
        deregister_after: None,
        thresholds: Thresholds::default(),
    })
}
