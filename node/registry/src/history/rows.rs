//! Words for the rows of the timeline.

use spine_core::{
    ConfigKind, InstanceKey, ServiceName,
    mesh::{ANY_SERVICE, Intention},
    stored::ConfigKey,
    timeline::{InstanceChange, StatusChange, TimelineChange},
};

use super::{
    ChangeKind,
    sentence::{Clause, Part, text},
};
use crate::shares::Share;

pub(super) fn clause(change: &TimelineChange) -> Clause {
    match change {
        TimelineChange::Status(change) => status(change),
        TimelineChange::Instance { service, key, version, change, differences } => {
            let version = version.iter().filter(|_| *change != InstanceChange::Removed);
            instance(service, key, *change)
                .then(version.map(|version| text(format!("with version {version}"))))
                .then(
                    (!differences.is_empty()).then(|| text(format!("(changed: {})", differences.join(", ")))),
                )
        }
        TimelineChange::Config { key, is_stored, splits, intentions, more } => {
            let shares = splits.iter().map(|split| Share::of_split(&key.name, split).to_string());
            let mut details: Vec<_> = shares.chain(intentions.iter().map(intention)).collect();
            details.extend((*more > 0).then(|| format!("{more} more")));
            let details = (!details.is_empty()).then(|| text(format!("to {}", details.join(", "))));
            config(key, *is_stored).then(details)
        }
        TimelineChange::Hold(service, begins) => hold(service, *begins),
    }
}

/// An intention that doesn't allow everything may have permissions, which only the entry's text has.
fn intention(intention: &Intention) -> String {
    let source = if *intention.source == *ANY_SERVICE { "all others" } else { &intention.source };
    format!("{} {source}", if intention.allows { "allow" } else { "deny or limit" })
}

pub(super) fn status(change: &StatusChange) -> Clause {
    let node = Part::Node(change.check.node.clone());
    let mut parts = vec![text(format!("the check \"{}\" of", change.name))];
    match &change.instance {
        Some((service, id)) => {
            let key = InstanceKey { node: change.check.node.clone(), id: id.clone() };
            parts.extend([Part::Instance(service.clone(), key), text("on"), node]);
        }
        None => parts.extend([text("the node"), node]),
    }
    let mut clause = match (change.before, change.after) {
        (_, None) => Clause::action(ChangeKind::Other, "removed", parts),
        (None, Some(status)) => Clause::action(ChangeKind::Status(status), "added", parts)
            .then([text("as"), Part::Status(status)]),
        (Some(before), Some(status)) if before == status => {
            Clause::action(ChangeKind::Other, "updated", parts)
        }
        (Some(_), Some(status)) => {
            // The instance comes first, because a reader scans for it.
            let check = text(format!("in the check \"{}\"", change.name));
            Clause::fact(ChangeKind::Status(status), parts.split_off(1)).then([
                text("became"),
                Part::Status(status),
                check,
            ])
        }
    };
    clause.output = change.output.clone();
    clause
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
