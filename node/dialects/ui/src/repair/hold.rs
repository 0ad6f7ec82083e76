//! Release of the hold of a mass failure.

use spine_core::{Command, Failures, MassFailure, ServiceHealth, Status};
use spine_registry::Error;

use super::{Change, Plan, Write};
use crate::{
    page::{Line, text},
    pages::parts::{counted, service_link},
    shell,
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
    let failures = visit.view.ask(&Failures)?;
    for name in failures.value.failures.iter().filter_map(|failure| failure.service.as_ref()) {
        let mut listed = visit.ask(&ServiceHealth(name.clone()))?;
        listed.retain(|endpoint| endpoint.status() != Status::Critical);
        let kept = listed.iter().filter(|endpoint| !endpoint.held).count();
        if kept < listed.len() {
            effect.push(
                [service_link(name), text(format!("keeps {kept} of {}.", counted(listed.len(), "instance")))]
                    .into(),
            );
            warnings.extend((kept == 0).then(|| format!("{name} will have no healthy instance.")));
        }
    }
    warnings.sort();
    if failures.is_restricted || failures.value.more > 0 {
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
