//! Words for the rows of the timeline.

use spine_core::{
    ConfigKind, InstanceKey, ServiceName, Status,
    mesh::ANY_SERVICE,
    stored::ConfigKey,
    timeline::{InstanceChange, IntentionChange, StatusChange, TimelineChange},
};

use super::{
    ChangeKind,
    sentence::{Clause, Part, text},
};
use crate::shares::Share;

pub(super) fn clause(change: &TimelineChange) -> Clause {
    match change {
        TimelineChange::Status(change) if change.before == change.after => {
            result(change, "started as", Status::Critical)
        }
        TimelineChange::Status(change) => status(change),
        TimelineChange::Instance { service, key, version, change, differences } => {
            let version = version.iter().filter(|_| *change != InstanceChange::Removed);
            instance(service, key, *change)
                .then(version.map(|version| text(format!("with version {version}"))))
                .then(
                    (!differences.is_empty()).then(|| text(format!("(changed: {})", differences.join(", ")))),
                )
        }
        TimelineChange::Config { key, name, is_stored, splits, intentions, more } => {
            let shares = splits.iter().map(|split| Share::of_split(&key.name, split).to_string());
            let more = (*more > 0).then(|| format!("{more} more"));
            let details: Vec<_> = shares.chain(sources(intentions)).chain(more).collect();
            let words = if splits.is_empty() {
                format!("({})", details.join("; "))
            } else {
                format!("to {}", details.join(", "))
            };
            let as_written = ConfigKey { kind: key.kind, name: name.clone() };
            config(&as_written, *is_stored).then((!details.is_empty()).then(|| text(words)))
        }
        TimelineChange::Hold(service, begins) => hold(service, *begins),
    }
}

/// Changed sources of intentions, by their new decision. One that isn't allowed everything may have
/// permissions, which only the entry's text has.
fn sources(intentions: &[IntentionChange]) -> Vec<String> {
    let group = |(allows, label): (Option<bool>, &str)| {
        let sources = intentions.iter().filter(|it| it.allows == allows).map(|it| &*it.source);
        let names: Vec<_> =
            sources.map(|name| if name == ANY_SERVICE { "all others" } else { name }).collect();
        (!names.is_empty()).then(|| format!("{label}: {}", names.join(", ")))
    };
    let groups =
        [(Some(true), "now allowed"), (Some(false), "now denied or restricted"), (None, "no longer listed")];
    groups.into_iter().filter_map(group).collect()
}

pub(super) fn status(change: &StatusChange) -> Clause {
    let action = |kind, verb| {
        let object = [vec![text(format!("the check \"{}\" of", change.name))], monitored(change)];
        Clause::action(kind, verb, object.concat()).with_output(&change.output)
    };
    let is_maintenance = change.check.id.is_maintenance();
    match (change.before, change.after) {
        (_, None) if is_maintenance => {
            let object = [vec![text("the maintenance of")], monitored(change)];
            Clause::action(ChangeKind::Maintenance, "ended", object.concat())
        }
        (None, Some(_)) if is_maintenance => {
            Clause::action(ChangeKind::Maintenance, "put", monitored(change))
                .then([text("into maintenance")])
                .with_output(&change.output)
        }
        (_, None) => action(ChangeKind::Other, "removed"),
        (None, Some(status)) => {
            action(ChangeKind::Status(status), "added").then([text("as"), Part::Status(status)])
        }
        (Some(before), Some(status)) if before == status => action(ChangeKind::Other, "updated"),
        (Some(_), Some(status)) => result(change, "became", status),
    }
}

/// Result of a check. The instance comes first, because a reader scans for it.
fn result(change: &StatusChange, verb: &str, status: Status) -> Clause {
    Clause::fact(ChangeKind::Status(status), monitored(change))
        .then([text(verb), Part::Status(status), text(format!("in the check \"{}\"", change.name))])
        .with_output(&change.output)
}

/// Instance or node of a check.
fn monitored(change: &StatusChange) -> Vec<Part> {
    let node = Part::Node(change.check.node.clone());
    match &change.instance {
        Some((service, id)) => {
            let key = InstanceKey { node: change.check.node.clone(), id: id.clone() };
            vec![Part::Instance(service.clone(), key), text("on"), node]
        }
        None => vec![text("the node"), node],
    }
}

pub(super) fn instance(service: &ServiceName, key: &InstanceKey, change: InstanceChange) -> Clause {
    let linked = || Part::Instance(service.clone(), key.clone());
    let (kind, verb, instance) = match change {
        InstanceChange::Registered => (ChangeKind::Registration, "registered", linked()),
        InstanceChange::Updated => (ChangeKind::Registration, "updated", linked()),
        InstanceChange::Removed => (ChangeKind::Removal, "deregistered", text(&key.id)),
    };
    let mut object = vec![instance];
    if !key.id.as_str().contains(service.as_str()) {
        object.extend([text("of"), Part::Service(service.clone())]);
    }
    Clause::action(kind, verb, object).then([text("on"), Part::Node(key.node.clone())])
}

pub(super) fn config(key: &ConfigKey, is_stored: bool) -> Clause {
    let of_service = |words: &str| match ServiceName::parse(&key.name) {
        Ok(service) if *key.name != *ANY_SERVICE => vec![text(words), Part::Service(service)],
        _ => vec![text(words), text("all services")],
    };
    let object = match key.kind {
        ConfigKind::ServiceSplitter => of_service("the split of"),
        ConfigKind::ServiceRouter => of_service("the router of"),
        ConfigKind::ServiceResolver => of_service("the resolver of"),
        ConfigKind::ServiceDefaults => of_service("the default config of"),
        ConfigKind::ServiceIntentions => of_service("the list of intentions for"),
        ConfigKind::ProxyDefaults => vec![text("the default config of all proxies")],
        ConfigKind::Mesh => vec![text("the config of the mesh")],
        kind => vec![text(format!("the {} {}", kind.as_str(), key.name))],
    };
    Clause::action(ChangeKind::Config, if is_stored { "set" } else { "removed" }, object)
}

pub(super) fn hold(service: &ServiceName, begins: bool) -> Clause {
    let end = if begins { "are held, because many failed at once" } else { "are no longer held" };
    Clause::fact(
        ChangeKind::Hold,
        vec![text("failed instances of"), Part::Service(service.clone()), text(end)],
    )
}
