//! Intention that allows or denies one caller of a service. Those for its other callers stay.

use spine_core::{
    ConfigEntry, OneConfigEntry, ServiceHealth, ServiceName, StoredRow, mesh::ANY_SERVICE, stored::ConfigKey,
};
use spine_model::config_entry::{Editable, Intentions, Source};
use spine_registry::{Error, shell};

use super::{Change, Plan, Write, managed, write::unchanged};
use crate::{
    page::{Field, Input, Line, quiet, text},
    pages::{
        intentions::{Decision, Destination},
        topology::{calls, may_read_service},
    },
    visit::Visit,
};

pub(super) fn plan(visit: &Visit, service: &ServiceName) -> Result<Plan, Error> {
    let row = visit.ask(&OneConfigEntry(ConfigKey::new(Intentions::KIND, service.as_str())))?;
    let (caller, action) = (visit.field("caller").trim(), visit.field("action"));
    let input = vec![
        Field::new("caller", "Calling service, or * for all others", Input::Typed("text"), caller),
        Field::new("action", "Decision", Input::Choice(vec!["allow", "deny"]), action),
    ];
    let change = match (ServiceName::parse(caller), action) {
        _ if caller != ANY_SERVICE && caller.contains(ANY_SERVICE) => {
            Err("A * stands for all services, and can't be a part of a name.".to_owned())
        }
        (Ok(caller), "allow" | "deny") => change(visit, service, row.as_deref(), &caller, action),
        (Err(error), _) if !caller.is_empty() => Err(format!("That is no name of a service: {error}.")),
        _ => Err("Name the caller, and choose a decision.".to_owned()),
    };
    Ok(Plan { input, change })
}

fn change(
    visit: &Visit,
    service: &ServiceName,
    row: Option<&StoredRow<ConfigEntry>>,
    caller: &ServiceName,
    action: &str,
) -> Result<Change, String> {
    let mut entry = row.map_or_default(|row| Intentions::parse(&row.content.text));
    let position = entry.sources.iter().position(|source| source.name.eq_ignore_ascii_case(caller.as_str()));
    let position = position.unwrap_or_else(|| {
        entry.sources.push(Source { name: caller.to_string(), ..Source::default() });
        entry.sources.len() - 1
    });
    let (after, button) = if action == "allow" {
        (Decision::Allowed, "Allow the calls")
    } else {
        (Decision::Denied, "Deny the calls")
    };
    let mut warnings = warnings(visit, service, &entry, caller, after);
    let source = &mut entry.sources[position];
    if source.action == action {
        return Err(format!("An intention says so already: these calls are {}.", after.as_str()));
    }
    if !std::mem::take(&mut source.permissions).is_empty() {
        warnings.push(
            "This removes the intention's permissions for single paths, methods and headers.".to_owned(),
        );
    }
    action.clone_into(&mut source.action);
    let names = [caller.as_str(), service.as_str()];
    let command =
        shell::spine(&format!("intention write --{action}"), &names, &[("description", &source.description)]);

    let (before, reason) = Destination::read(visit, service).decide(caller.as_str());
    let [from, to] = names.map(|name| if name == ANY_SERVICE { "all other services" } else { name });
    let mut effect: Vec<Line> = vec![
        [text(format!("Calls through the mesh from {from} to {to} will be")), after.piece()].into(),
        quiet(format!("So far they are {}, by {reason}.", before.as_str())).into(),
    ];
    effect.extend(
        (after == Decision::Denied).then(|| text("That holds for their open connections, too.").into()),
    );
    let index = row.map(|row| row.modify_index);
    let json = entry.encode(row.map_or(service.as_str(), |row| &row.content.name));
    Ok(Change {
        effect,
        warnings,
        command,
        version: index.unwrap_or_default().0,
        remark: None,
        button,
        write: Write::ConfigEntry(json, unchanged(index)),
    })
}

fn warnings(
    visit: &Visit,
    service: &ServiceName,
    entry: &Intentions,
    caller: &ServiceName,
    after: Decision,
) -> Vec<String> {
    let is_for_all = caller.as_str() == ANY_SERVICE;
    let mut warnings = Vec::new();
    if service.as_str() == ANY_SERVICE {
        warnings
            .push("This holds for every service without an intention of its own for this caller.".to_owned());
    } else {
        let is_named =
            |name: &ServiceName| entry.sources.iter().any(|it| it.name.eq_ignore_ascii_case(name.as_str()));
        let is_meant =
            |name: &ServiceName| if is_for_all { !is_named(name) } else { *name == caller.folded() };
        let callers = calls::callers(visit, service);
        if callers.is_cut || callers.is_restricted && (is_for_all || !may_read_service(visit, caller)) {
            warnings.push("This may concern callers that this page can't show.".to_owned());
        }
        for call in callers.calls {
            let Some(name) = call.service.filter(|name| is_meant(name) && call.decision != after) else {
                continue;
            };
            // The effects of every write name the calls of proxies that are denied.
            if is_for_all && !(after == Decision::Denied && call.is_configured) {
                warnings.push(format!("The calls of {name} will be {}, too.", after.as_str()));
            }
        }
    }
    let instances = || visit.view.ask(&ServiceHealth(caller.clone()));
    if !is_for_all
        && may_read_service(visit, caller)
        && instances().is_ok_and(|it| it.value.is_empty() && !it.is_restricted)
    {
        warnings.push(format!("No instance of {caller} is registered. Check its name."));
    }
    warnings.extend(managed::warning(visit, Intentions::KIND.as_str(), service.folded().as_str()));
    warnings
}
