//! Maintenance mode: a critical check that removes an instance or a node from the traffic.

use http::StatusCode;
use spine_core::{
    CheckDefinition, CheckId, CheckKind, Command, Deregister, ExistingChecks, FindInstance, InstanceId,
    InstanceKey, NodeName, Register, Scope, Status, Target, Thresholds,
};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    wire::{NODE_MAINTENANCE, SERVICE_MAINTENANCE},
};

/// Enables or disables maintenance mode of an instance.
pub(crate) async fn service(call: Call) -> HandlerResult {
    let id = InstanceId::parse(&call.name_or(Failure::MissingServiceId)?)?;
    let enable = enable(&call)?;
    let called = InstanceKey { node: call.node()?, id };
    let meant = call.query_local(&FindInstance(called.clone())).await??;
    // A client of a host agent means its own host.
    let meant = meant.filter(|key| key.node == called.node || call.scope() == Scope::Servers);
    let InstanceKey { node, id } = meant.ok_or_else(|| Failure::UnknownServiceId(called.id.to_string()))?;
    let check = Maintenance {
        id: CheckId::parse(&format!("{SERVICE_MAINTENANCE}{id}"))?,
        name: "Service Maintenance Mode",
        default_reason: "Maintenance mode is enabled for this service, but no reason was provided. \
                         This is a default message.",
        node,
        service: Some(id),
    };
    check.set(&call, enable).await
}

/// Enables or disables maintenance mode of this server's node.
pub(crate) async fn node(call: Call) -> HandlerResult {
    let enable = enable(&call)?;
    let check = Maintenance {
        id: CheckId::parse(NODE_MAINTENANCE)?,
        name: "Node Maintenance Mode",
        default_reason: "Maintenance mode is enabled for this node, but no reason was provided. \
                         This is a default message.",
        node: call.node()?,
        service: None,
    };
    check.set(&call, enable).await
}

fn enable(call: &Call) -> Result<bool, Failure> {
    call.params.text("enable").ok_or(Failure::MissingEnable)?;
    Ok(call.params.switch("enable")?.unwrap_or_default())
}

struct Maintenance {
    node: NodeName,
    service: Option<InstanceId>,
    id: CheckId,
    name: &'static str,
    default_reason: &'static str,
}

impl Maintenance {
    async fn set(self, call: &Call, enable: bool) -> HandlerResult {
        let command = if enable {
            let reason = call.params.text("reason").unwrap_or(self.default_reason);
            Command::Register(Box::new(self.registration(reason)))
        } else {
            Command::Deregister(Deregister {
                node: self.node,
                target: Target::Check(self.id),
                scope: Scope::Node,
            })
        };
        call.propose(command).await?;
        Ok(Reply::empty(StatusCode::OK))
    }

    fn registration(self, reason: &str) -> Register {
        let check = CheckDefinition {
            id: self.id,
            name: self.name.into(),
            notes: reason.into(),
            service: self.service,
            status: Some(Status::Critical),
            output: "".into(),
            kind: CheckKind::External,
            deregister_after: None,
            thresholds: Thresholds::default(),
        };
        Register {
            node: self.node,
            node_update: None,
            service: None,
            checks: vec![check],
            existing: ExistingChecks::Keep,
            heartbeat: None,
        }
    }
}
