//! Maintenance mode: a critical check that removes an instance or a node from the traffic.

use spine_core::{
    Applied, CheckDefinition, CheckId, CheckKind, Command, Deregister, Dialect, ExistingChecks, HostRows,
    Index, InstanceHealth, InstanceId, InstanceKey, NameError, NodeName, Outcome, Register, Rejection, Scope,
    Status, Target, Thresholds,
    access::{Access, Need, Resource},
};

use crate::{Context, Error, Read, Registry};

/// Maintenance of an instance or a node.
#[derive(Clone, Debug)]
pub struct Maintenance {
    /// Node of the instance, or the node itself.
    pub node: NodeName,
    /// `None` for the maintenance of the node.
    pub instance: Option<InstanceId>,
}

/// Result of beginning or ending a maintenance.
#[derive(Clone, Copy, Debug)]
pub struct MaintenanceSet {
    /// Index at which it is in effect.
    pub index: Index,
    /// False if it was as requested before.
    pub changed: bool,
}

impl Maintenance {
    /// Begins the maintenance, or changes its reason. `output` is that of its check.
    pub async fn begin(
        &self,
        registry: &dyn Registry,
        cx: &Context,
        reason: Option<&str>,
        output: &str,
    ) -> Result<MaintenanceSet, Error> {
        let Applied { index, result } = registry.propose(cx, self.beginning(reason, output)?).await?;
        Ok(MaintenanceSet { index, changed: matches!(result?, Outcome::Registered { changed: true }) })
    }

    /// Command that begins the maintenance.
    pub fn beginning(&self, reason: Option<&str>, output: &str) -> Result<Command, NameError> {
        let check = CheckDefinition { output: output.into(), ..check(self.instance.clone(), reason)? };
        Ok(Command::Register(Box::new(Register {
            node: self.node.clone(),
            node_update: None,
            service: None,
            checks: vec![check],
            existing: ExistingChecks::Keep,
            heartbeat: None,
        })))
    }

    /// Ends the maintenance. `scope` says in which role the sender speaks for the node.
    pub async fn end(
        &self,
        registry: &dyn Registry,
        cx: &Context,
        scope: Scope,
    ) -> Result<MaintenanceSet, Error> {
        let target = Target::Check(check(self.instance.clone(), None)?.id);
        let command = Command::Deregister(Deregister { node: self.node.clone(), target, scope });
        let Applied { index, result } = registry.propose(cx, command).await?;
        let changed = matches!(result?, Outcome::Deregistered { found: true });
        if !changed {
            // The removal of a missing check needs no right. This server has applied it, so it knows the newest
            // rights.
            registry.newest_view(cx).require(self.need_to_end(registry, scope)?)?;
        }
        Ok(MaintenanceSet { index, changed })
    }

    /// Output of its check if it doesn't come through the agent of its host. An agent's own have none. So the agent
    /// can tell this one from one that it has ended, and that a restore or a delayed request has brought back.
    pub fn output_at_server(&self, registry: &dyn Registry) -> Result<&'static str, Error> {
        let own = registry.newest_view(&Context::new(Dialect::Internal));
        Ok(if own.ask(&HostRows(self.node.clone()))?.value.is_some() { "Begun at a server" } else { "" })
    }

    /// Right that the end of the maintenance would need if there were one.
    fn need_to_end(&self, registry: &dyn Registry, scope: Scope) -> Result<Need, Error> {
        let Some(id) = self.instance.as_ref().filter(|_| scope != Scope::HostAgent) else {
            return Ok(Need::named(Access::Write, Resource::Node, self.node.as_str()));
        };
        let query = InstanceHealth(InstanceKey { node: self.node.clone(), id: id.clone() });
        let found = registry.newest_view(&Context::new(Dialect::Internal)).ask(&query)?.value;
        let found = found.ok_or_else(|| Rejection::UnknownInstance(id.clone()))?;
        Ok(Need::named(Access::Write, Resource::Service, found.instance.service.name.as_str()))
    }
}

/// Consul's notes for a maintenance without a reason.
pub fn default_reason(is_of_instance: bool) -> &'static str {
    if is_of_instance {
        "Maintenance mode is enabled for this service, but no reason was provided. This is a default message."
    } else {
        "Maintenance mode is enabled for this node, but no reason was provided. This is a default message."
    }
}

/// Check that is the maintenance of an instance, or of a node.
pub fn check(service: Option<InstanceId>, reason: Option<&str>) -> Result<CheckDefinition, NameError> {
    let (id, name) = match &service {
        Some(id) => (format!("{}{id}", CheckId::MAINTENANCE_PREFIX), "Service Maintenance Mode"),
        None => (CheckId::NODE_MAINTENANCE.to_owned(), "Node Maintenance Mode"),
    };
    Ok(CheckDefinition {
        id: CheckId::parse(&id)?,
        name: name.into(),
        notes: reason.unwrap_or(default_reason(service.is_some())).into(),
        service,
        status: Some(Status::Critical),
        output: "".into(),
        kind: CheckKind::External,
        deregister_after: None,
        thresholds: Thresholds::default(),
    })
}
