//! Beginning and end of the maintenance of an instance or a node.

use std::{collections::BTreeSet, sync::Arc};

use spine_core::{
    CatalogKey, CatalogOp, CatalogRow, CatalogTxn, Check, CheckDefinition, CheckKey, Command, Endpoint,
    EndpointsOn, Guard, InstanceHealth, MeshEndpoints, NodeServices, OneCheck, ServiceHealth, ServiceName,
    ServiceSummary, Status,
    access::{Access, Need, Resource},
};
use spine_registry::{
    Error,
    maintenance::{self, Maintenance},
    shares::{self, Shares},
    shell,
};

use spine_registry::status::InstanceWithSidecar;

use super::{Change, Drained, Plan, Write, write::unchanged};
use crate::{
    limits::UI_ROWS_MAX,
    page::{Field, Input, Line, output, quiet, text},
    pages::{
        parts::{counted, excerpt, service_link},
        targets::{self, Stays, TargetHealth},
    },
    visit::Visit,
};

const MISSING: &str = "There is no such instance or node, or you may not read it.";

/// Instance or node as it is now.
struct Subject {
    maintenance: Maintenance,
    /// Instances that its maintenance concerns.
    endpoints: Vec<Endpoint>,
    check_key: CheckKey,
    /// Check with that key. An instance may have given the id to a check of its own.
    check: Option<Arc<Check>>,
}

pub(super) fn begin(visit: &Visit, drained: &Drained) -> Result<Plan, Error> {
    let Some(subject) = Subject::read(visit, drained)? else { return Ok(Plan::impossible(MISSING)) };
    if let Some(check) = subject.in_force() {
        return Ok(Plan::impossible(format!(
            "It is in maintenance already: {}",
            excerpt(&check.definition.notes)
        )));
    }
    let mut effect = vec![Line::from(text(match drained {
        Drained::Node(_) => {
            "Lookups and the mesh leave all its instances out until you end the maintenance. Nothing is stopped."
        }
        Drained::Instance(..) => {
            "Lookups and the mesh leave it out until you end the maintenance, or it is deregistered. Nothing is stopped."
        }
    }))];
    let replaced = subject
        .check
        .iter()
        .map(|it| format!("This replaces another check with the ID {}.", it.definition.id));
    let mut warnings: Vec<_> = replaced.collect();
    let owner =
        |it: &Endpoint| it.instance.proxied_service().unwrap_or_else(|| it.instance.service.name.folded());
    let services: BTreeSet<_> = subject.endpoints.iter().map(owner).collect();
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
    let index = subject.check.as_ref().map(|check| check.modify_index);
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
    let Some(check) = subject.in_force() else {
        return Ok(Plan::impossible("It has no maintenance of its own."));
    };
    let index = check.modify_index;
    // The alias check of a sidecar passes again with its instance.
    let keeps_out = |other: &Check| {
        other.status == Status::Critical && other.key() != check.key() && !other.details.is_alias()
    };
    let out = subject.endpoints.iter().filter(|it| it.checks.iter().any(|other| keeps_out(other))).count();
    let mut effect = vec![Line::from(text("It gets traffic again, as far as its checks pass."))];
    if out > 0 {
        effect.push(
            text(format!("A failing check or another maintenance keeps {} out.", counted(out, "instance")))
                .into(),
        );
    }
    effect
        .push([quiet("The reason of the maintenance was:"), output(excerpt(&check.definition.notes))].into());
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
                let endpoints = visit.ask(&EndpointsOn([node.clone()].into()))?;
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
        let check = visit.ask(&OneCheck(check_key.clone()))?.map(|view| view.check);
        Ok(Some(Self { maintenance, endpoints, check_key, check }))
    }

    /// Check of its maintenance, if it has one.
    fn in_force(&self) -> Option<&Check> {
        let check = self.check.as_deref()?;
        (check.status == Status::Critical && check.definition.service == self.maintenance.instance)
            .then_some(check)
    }

    /// Says how many healthy instances a service keeps, and warns if one of its shares keeps none, or it may.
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
        let mut healthy = InstanceWithSidecar::or_proxies(&own.value, &proxies);
        healthy.retain(|it| it.status() != Status::Critical && !it.endpoint.held);
        let kept = healthy.iter().filter(|it| it.are_both(stays)).count();
        let visible = if own.is_restricted { " that you may read" } else { "" };
        if kept == 0 && own.is_restricted {
            warnings.push(format!("{name} will have no healthy instance{visible}."));
        } else if (1..healthy.len()).contains(&kept)
            && let Some(summary) = ServiceSummary::of(&own.value)
            && let Some(shares) = shares::of(&visit.view, &visit.status.datacenter, &summary)
        {
            warnings.extend(emptied_shares(visit, name, &shares, &stays));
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

/// Warnings for the shares that lose their last healthy instance, or may.
fn emptied_shares(visit: &Visit, name: &ServiceName, shares: &Shares, stays: Stays<'_>) -> Vec<String> {
    let after = targets::of_shares(visit, shares, stays);
    if targets::is_outage(&after) {
        return vec![format!(
            "No share of {name} will have a healthy instance. Without a failover, its calls through the mesh will fail."
        )];
    }
    let both = targets::of_shares(visit, shares, &|_| true).into_iter().zip(after);
    let warnings = both.filter_map(|((share, before), (_, after))| match (before, after) {
        (TargetHealth::Unserved(_), _) | (_, TargetHealth::Served) => None,
        (_, TargetHealth::Unserved(_)) => {
            Some(format!("The share {share} of {name} will have no healthy instance."))
        }
        (_, TargetHealth::Unknown) => {
            Some(format!("It isn't known whether each share of {name} keeps a healthy instance."))
        }
    });
    warnings.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Unlike a registration, a transaction has a guard.
fn transaction(op: CatalogOp) -> Write {
    Write::Command(Command::CatalogTxn(CatalogTxn { ops: vec![op] }))
}
