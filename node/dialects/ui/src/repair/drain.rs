//! Beginning and end of the maintenance of an instance or a node.

use std::collections::BTreeSet;

use spine_core::{
    CatalogKey, CatalogOp, CatalogRow, CatalogTxn, Check, CheckDefinition, CheckKey, Command, Endpoint,
    EndpointsOn, Guard, Index, InstanceHealth, MeshEndpoints, NodeServices, OneCheck, ServiceHealth,
    ServiceName, Status,
    access::{Access, Need, Resource},
};
use spine_registry::{
    Error,
    internal::maintenance::{self, Maintenance},
};

use super::{Change, Drained, Plan, Write, write::unchanged};
use crate::{
    limits::UI_ROWS_MAX,
    page::{Field, Input, Line, output, quiet, text},
    pages::{
        instances::InstanceWithSidecar,
        parts::{counted, excerpt, service_link},
        targets,
    },
    shell,
    visit::Visit,
};

const MISSING: &str = "There is no such instance or node, or you may not read it.";

/// Instance or node as it is now.
struct Subject {
    maintenance: Maintenance,
    /// Instances that its maintenance concerns, without proxies if it is a node.
    endpoints: Vec<Endpoint>,
    check_key: CheckKey,
    /// Index of the check with that key, and its status.
    check: Option<(Index, Status)>,
    reason: String,
}

pub(super) fn begin(visit: &Visit, drained: &Drained) -> Result<Plan, Error> {
    let Some(subject) = Subject::read(visit, drained)? else { return Ok(Plan::impossible(MISSING)) };
    if matches!(subject.check, Some((_, Status::Critical))) {
        return Ok(Plan::impossible(format!("It is in maintenance already: {}", subject.reason)));
    }
    let mut effect = vec![Line::from(text(format!(
        "Lookups and the mesh leave {} out until you end the maintenance. Nothing is stopped or deregistered.",
        counted(subject.endpoints.len(), "instance")
    )))];
    let mut warnings = Vec::new();
    let services: BTreeSet<_> = subject.endpoints.iter().map(|it| &it.instance.service.name).collect();
    for name in services.iter().take(UI_ROWS_MAX) {
        effect.push(subject.effect_on(visit, name, &mut warnings)?);
    }
    if services.len() > UI_ROWS_MAX {
        warnings.push(format!("Only the first {UI_ROWS_MAX} services were checked for other instances."));
    }
    if matches!(drained, Drained::Node(_))
        && !visit.view.would_allow(&Need::all(Access::Read, Resource::Service))
    {
        warnings.push("This also drains the node's services that you may not read.".to_owned());
    }

    let Maintenance { node, instance } = subject.maintenance.clone();
    let reason = visit.field("reason").trim();
    let check = CheckDefinition {
        output: subject.maintenance.output_at_server(&*visit.site.registry)?.into(),
        ..maintenance::check(instance, Some(reason).filter(|reason| !reason.is_empty()))?
    };
    let index = subject.check.map(|(index, _)| index);
    Ok(Plan::from(Change {
        effect,
        warnings,
        command: subject.command("maint write", reason),
        version: index.unwrap_or_default().0,
        remark: Some(Field::new(
            "reason",
            "Reason, for your colleagues (--reason)",
            Input::Typed("text"),
            reason,
        )),
        button: "Drain",
        write: transaction(CatalogOp::Set(CatalogRow::Check(node, check.into()), unchanged(index))),
    }))
}

pub(super) fn end(visit: &Visit, drained: &Drained) -> Result<Plan, Error> {
    let Some(subject) = Subject::read(visit, drained)? else { return Ok(Plan::impossible(MISSING)) };
    let Some((index, _)) = subject.check else {
        return Ok(Plan::impossible("It has no maintenance of its own."));
    };
    let keeps_out = |check: &Check| check.status == Status::Critical && check.key() != subject.check_key;
    let all = subject.endpoints.len();
    let out = subject.endpoints.iter().filter(|it| it.checks.iter().any(|check| keeps_out(check))).count();
    let mut effect = vec![Line::from(text(format!("Callers get {} again.", counted(all - out, "instance"))))];
    if out > 0 {
        effect.push(text(format!("A failing check or another maintenance keeps {out} out.")).into());
    }
    effect.push([quiet("The reason of the maintenance was:"), output(&subject.reason)].into());
    Ok(Plan::from(Change {
        effect,
        warnings: Vec::new(),
        command: subject.command("maint delete", ""),
        version: index.0,
        remark: None,
        button: "End the maintenance",
        write: transaction(CatalogOp::Remove(
            CatalogKey::Check(subject.check_key),
            Guard::ModifyIndex(index),
        )),
    }))
}

impl Subject {
    fn read(visit: &Visit, drained: &Drained) -> Result<Option<Self>, Error> {
        let (maintenance, endpoints) = match drained {
            Drained::Node(name) => {
                let Some(found) = visit.ask(&NodeServices { node: name.as_str().into() })? else {
                    return Ok(None);
                };
                let node = found.node.name.clone();
                let mut endpoints = visit.ask(&EndpointsOn([node.clone()].into()))?;
                endpoints.retain(|endpoint| endpoint.instance.details.proxy.is_none());
                (Maintenance { node, instance: None }, endpoints)
            }
            Drained::Instance(name, key) => {
                let found = visit.ask(&InstanceHealth(key.clone()))?;
                let Some(found) = found.filter(|it| it.instance.service.name == *name) else {
                    return Ok(None);
                };
                (Maintenance { node: found.node.name.clone(), instance: Some(key.id.clone()) }, vec![found])
            }
        };
        let id = maintenance::check(maintenance.instance.clone(), None)?.id;
        let check_key = CheckKey { node: maintenance.node.clone(), id };
        // An instance may have given that id to a check of its own.
        let stored = visit.ask(&OneCheck(check_key.clone()))?.map(|view| view.check);
        let check = stored.as_ref().map(|check| {
            let is_its_own = check.definition.service == maintenance.instance;
            (check.modify_index, if is_its_own { check.status } else { Status::Passing })
        });
        let reason = stored.map(|check| excerpt(&check.definition.notes)).unwrap_or_default();
        Ok(Some(Self { maintenance, endpoints, check_key, check, reason }))
    }

    /// Says how many healthy instances a service keeps, and warns if it or one of its shares keeps none.
    fn effect_on(
        &self,
        visit: &Visit,
        name: &ServiceName,
        warnings: &mut Vec<String>,
    ) -> Result<Line, Error> {
        let stays = |endpoint: &Endpoint| {
            let Maintenance { node, instance } = &self.maintenance;
            endpoint.node.name != *node
                || instance.as_ref().is_some_and(|id| *id != endpoint.instance.service.id)
        };
        let (own, proxies) =
            (visit.view.ask(&ServiceHealth(name.clone()))?, visit.ask(&MeshEndpoints(name.clone()))?);
        let mut healthy = InstanceWithSidecar::all(&own.value, &proxies);
        healthy.retain(|it| it.status() != Status::Critical && !it.endpoint.held);
        let kept = healthy.iter().filter(|it| stays(it.endpoint)).count();
        let visible = if own.is_restricted { " that you may read" } else { "" };
        if kept == 0 && !healthy.is_empty() {
            warnings.push(format!("{name} will have no healthy instance{visible}."));
        } else if kept < healthy.len() {
            let emptied = targets::emptied_shares(visit, &own.value, &stays);
            warnings.extend(
                emptied.iter().map(|it| format!("The share {it} of {name} will have no healthy instance.")),
            );
        }
        Ok([
            service_link(name),
            text(format!("keeps {kept} of {}{visible}.", counted(healthy.len(), "healthy instance"))),
        ]
        .into())
    }

    fn command(&self, command: &str, reason: &str) -> String {
        let Maintenance { node, instance } = &self.maintenance;
        let id = instance.as_ref().map(spine_core::InstanceId::as_str);
        shell::spine(command, id.as_slice(), &[("node", node.as_str()), ("reason", reason)])
    }
}

/// Unlike a registration, a transaction has a guard.
fn transaction(op: CatalogOp) -> Write {
    Write::Command(Command::CatalogTxn(CatalogTxn { ops: vec![op] }))
}
