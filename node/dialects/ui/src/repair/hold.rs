//! Release of the hold of a mass failure.

use std::collections::BTreeSet;

use spine_core::{AllChecks, Command, EndpointsOn, MassFailure, ServiceHealth, Status};
use spine_registry::{Error, shell};

use super::{Change, Plan, Write};
use crate::{
    limits::UI_ROWS_MAX,
    page::{Line, text},
    pages::parts::{counted, service_link},
    visit::Visit,
};

pub(super) fn plan(visit: &Visit) -> Result<Plan, Error> {
    let Some(hold) = visit.ask(&MassFailure)?.hold else {
        return Ok(Plan::impossible("No mass failure is held."));
    };
    let mut effect = vec![Line::from(text(format!(
        "Lookups stop returning the {} that failed together, and their checks may deregister them. Release the hold \
         only if they are really down.",
        counted(hold.suspects, "instance")
    )))];
    let mut warnings = Vec::new();
    // By nodes, because the instances of a lost host have no failing check of their own.
    let critical = visit.view.ask(&AllChecks { status: Some(Status::Critical) })?;
    let nearby =
        visit.view.ask(&EndpointsOn(critical.value.iter().map(|it| it.node.name.clone()).collect()))?;
    let held: BTreeSet<_> =
        nearby.value.iter().filter(|it| it.held).map(|it| it.instance.service.name.folded()).collect();
    for name in held.iter().take(UI_ROWS_MAX) {
        let mut listed = visit.ask(&ServiceHealth(name.clone()))?;
        listed.retain(|endpoint| endpoint.status() != Status::Critical);
        let kept = listed.iter().filter(|endpoint| !endpoint.held).count();
        if kept < listed.len() {
            effect.push(
                [service_link(name), text(format!("keeps {kept} of {}.", counted(listed.len(), "instance")))]
                    .into(),
            );
        }
    }
    if critical.is_restricted || nearby.is_restricted || held.len() > UI_ROWS_MAX {
        warnings.push("More services may lose instances than this page shows.".to_owned());
    }
    Ok(Plan::from(Change {
        effect,
        warnings,
        command: shell::spine("health release", &[], &[]),
        // The command has no guard, so only this keeps an old form from releasing a later hold.
        version: hold.since.0,
        remark: None,
        button: "Release the hold",
        write: Write::Command(Command::HoldRelease),
    }))
}
