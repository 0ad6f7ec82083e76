//! Maintenance mode: a critical check that removes an instance or a node from the traffic.

use http::StatusCode;
use spine_core::{
    CheckDefinition, CheckId, CheckKind, Command, Deregister, ExistingChecks, FindInstance, InstanceId,
    InstanceKey, NodeName, Register, Scope, Status, Target, Thresholds,
};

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
    let check = check(service, call.params.text("reason"))?;
    let command = if enable {
        Command::Register(Box::new(Register {
            node,
            node_update: None,
            service: None,
            checks: vec![check],
            existing: ExistingChecks::Keep,
            heartbeat: None,
        }))
    } else {
        Command::Deregister(Deregister { node, target: Target::Check(check.id), scope: call.node_scope() })
    };
    call.propose(command).await?;
    Ok(Reply::empty(StatusCode::OK))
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
