//! Words for audit records. A record lists all that its request changed; the sentence names the main item.

use spine_core::{
    GovernanceTables, InstanceId, InstanceKey, LeaseId, NewestAuditRecords, NodeName, ServiceName,
    audit::{AuditRecord, ChangedItem, ItemKind},
    mesh::SIDECAR_SUFFIX,
    timeline::InstanceChange,
};

use super::{
    ChangeKind, rows,
    sentence::{Clause, Part, text},
};
use crate::View;

pub(super) fn clause(view: &View, record: &AuditRecord) -> Clause {
    let Some(main) = record.items.iter().min_by_key(|item| rank(record, item)) else {
        return Clause::action(ChangeKind::Other, "changed", vec![text("something")]);
    };
    let alike = record.items.iter().filter(|item| item.kind == main.kind).map(changes).sum::<u64>();
    let exact = match main.kind {
        ItemKind::Instance => instance(record, main),
        ItemKind::ConfigEntry => main.config_key().map(|key| rows::config(&key, !main.is_removed)),
        _ => None,
    };
    let rights =
        [("adds", false), ("removes", true)].map(|(verb, is_removed)| rights(record, verb, is_removed));
    exact.unwrap_or_else(|| plain(view, record, main)).then(more(alike)).then(rights.into_iter().flatten())
}

/// Words for the items beside the one that is named.
pub(super) fn more(items: u64) -> Option<Part> {
    (items > 1).then(|| text(format!("(and {} more)", items - 1)))
}

/// Words for the rights that a request has added or removed.
fn rights(record: &AuditRecord, verb: &str, is_removed: bool) -> Option<Part> {
    let items =
        record.items.iter().filter(|item| item.kind == ItemKind::Right && item.is_removed == is_removed);
    let named: Vec<_> = items.clone().take(RIGHTS_NAMED).map(name_of).collect();
    let unnamed = items.map(changes).sum::<u64>() - named.len() as u64;
    let rest = if unnamed > 0 { format!(", and {unnamed} more") } else { String::new() };
    (!named.is_empty()).then(|| text(format!("({verb} {}{rest})", named.join(", "))))
}

fn changes(item: &ChangedItem) -> u64 {
    item.range.as_ref().map_or(1, |range| range.count)
}

/// Rights that a sentence names, of those that were added and of those that were removed.
const RIGHTS_NAMED: usize = 4;
/// Hexadecimal digits of a grant's ID that a sentence has.
const GRANT_ID_SHOWN: usize = 16;
/// Beginning of the name under which a record has a maintenance.
const MAINTENANCE: &str = "maintenance/";

/// Order in which items are taken as the subject of a request. Later ones are mostly consequences.
fn rank(record: &AuditRecord, item: &ChangedItem) -> u8 {
    match item.kind {
        ItemKind::Setting if item.name.starts_with(MAINTENANCE.as_bytes()) => 5,
        ItemKind::Setting => 0,
        ItemKind::Lease if record.command.starts_with("lease_") => 1,
        ItemKind::Server => 1,
        // A node is also removed with its last instance. Then the instance says more.
        ItemKind::Node if item.is_removed && service_of(record, false).is_none() => 2,
        ItemKind::Instance if is_sidecar(item) => 4,
        ItemKind::Instance | ItemKind::Governance | ItemKind::Secret | ItemKind::ConfigEntry => 3,
        ItemKind::Key | ItemKind::Query | ItemKind::Event | ItemKind::CaRoot => 5,
        ItemKind::Service => 6,
        ItemKind::Node | ItemKind::Lease => 7,
        ItemKind::Right | ItemKind::Version | ItemKind::Team | ItemKind::Name => 8,
    }
}

fn instance(record: &AuditRecord, item: &ChangedItem) -> Option<Clause> {
    let name = name_of(item);
    let (node, id) = name.split_once('/')?;
    let key = InstanceKey { node: NodeName::parse(node).ok()?, id: InstanceId::parse(id).ok()? };
    let change = if item.is_removed { InstanceChange::Removed } else { InstanceChange::Registered };
    Some(rows::instance(&service_of(record, is_sidecar(item))?, &key, change))
}

/// Service of a record's instances, or of their sidecars. `None` if it lists several services: it doesn't say
/// which instance belongs to which.
fn service_of(record: &AuditRecord, of_sidecar: bool) -> Option<ServiceName> {
    let mut services: Vec<_> = record.items.iter().filter(|item| item.kind == ItemKind::Service).collect();
    services.sort_by_key(|item| item.name.len());
    let item = match services[..] {
        [only] if only.range.is_none() => only,
        [own, proxy] if name_of(proxy) == name_of(own) + SIDECAR_SUFFIX => {
            if of_sidecar {
                proxy
            } else {
                own
            }
        }
        _ => return None,
    };
    ServiceName::parse(&name_of(item)).ok()
}

fn is_sidecar(item: &ChangedItem) -> bool {
    item.name.ends_with(SIDECAR_SUFFIX.as_bytes())
}

fn plain(view: &View, record: &AuditRecord, item: &ChangedItem) -> Clause {
    let name = name_of(item);
    let named = |words: &str, link: Option<Part>| {
        vec![text(words), link.filter(|_| !item.is_removed).unwrap_or_else(|| text(&name))]
    };
    let node = || NodeName::parse(&name).ok().map(Part::Node);
    let or_removed = |verb| if item.is_removed { "removed" } else { verb };
    let (verb, object) = match item.kind {
        ItemKind::Key => (or_removed("set"), named("the key", Some(Part::Key(item.name.clone())))),
        ItemKind::Service => {
            ("updated", named("a check of", ServiceName::parse(&name).ok().map(Part::Service)))
        }
        ItemKind::Instance => (or_removed("registered"), named("the instance", None)),
        ItemKind::Node => (or_removed("updated"), named("the node", node())),
        ItemKind::Lease => {
            let id = u128::from_str_radix(&name, 16).ok().map(|id| Part::Lease(LeaseId(id)));
            (if item.is_removed { "ended" } else { "created" }, named("the lease", id))
        }
        ItemKind::Server
            if record.command.starts_with("operator_") && record.command != "operator_transfer" =>
        {
            ("requested", named("the removal of the server", None))
        }
        ItemKind::Server => (or_removed("updated"), named("the server", node())),
        ItemKind::CaRoot => ("changed", vec![text("the CA of the mesh")]),
        ItemKind::Governance
            if let Some(id) = name.strip_prefix("revocation/").filter(|_| !item.is_removed) =>
        {
            ("revoked", vec![text(grant(id))])
        }
        ItemKind::Governance => {
            let (table, id) = name.split_once('/').unwrap_or((&name, ""));
            let recorded =
                first(record, ItemKind::Name).map(|name| text(format!("the {table} \"{}\"", name_of(name))));
            (or_removed("set"), vec![recorded.unwrap_or_else(|| governance_row(view, table, id.as_bytes()))])
        }
        ItemKind::Setting => match name.strip_prefix(MAINTENANCE) {
            Some(subject) => (
                if item.is_removed { "ended" } else { "started" },
                vec![text(format!("the maintenance of {subject}"))],
            ),
            None => setting(&name),
        },
        ItemKind::Secret => match first(record, ItemKind::Version) {
            Some(version) => (
                if version.is_removed { "destroyed" } else { "read" },
                named(&format!("version {} of the secret", name_of(version)), None),
            ),
            None => (or_removed("set"), named("the secret", None)),
        },
        ItemKind::Right | ItemKind::Version | ItemKind::Team | ItemKind::Name => {
            ("changed", named("the", None))
        }
        ItemKind::Query => (or_removed("stored"), named("the prepared query", None)),
        ItemKind::ConfigEntry => (or_removed("set"), named("the config entry", None)),
        ItemKind::Event => ("fired", named("the event", None)),
    };
    Clause::action(ChangeKind::Other, verb, object)
}

fn setting(name: &str) -> (&'static str, Vec<Part>) {
    let (verb, words) = match name {
        "history" => ("compacted", "the history of keys"),
        "rules" => ("finalized", "the upgrade"),
        "hold" => ("released", "the hold of a mass failure"),
        "hold-limit" => ("changed", "the time limit of holds"),
        "leader" => ("transferred", "the leadership"),
        "seal" => ("rotated", "the sealing key"),
        "ca" => ("changed", "the CA of the mesh"),
        "audit" => ("changed", "the retention of audit records"),
        other => return ("changed", vec![text(format!("the {other} setting"))]),
    };
    (verb, vec![text(words)])
}

/// Row of a governance table, by its name or description if it still exists.
pub(super) fn governance_row(view: &View, table: &str, id: &[u8]) -> Part {
    let id: std::sync::Arc<str> = String::from_utf8_lossy(id).into();
    let tables =
        view.would_allow(&NewestAuditRecords::need()).then(|| view.ask(&GovernanceTables).ok()).flatten();
    let name = tables.and_then(|tables| match table {
        "token" => tables.value.tokens().get(&id).map(|row| row.content.description.clone()),
        "policy" => tables.value.policies().get(&id).map(|row| row.content.name.clone()),
        "team" => tables.value.teams().get(&id).map(|row| row.content.name.clone()),
        "role" => tables.value.roles().get(&id).map(|row| row.content.name.clone()),
        _ => None,
    });
    text(match (table, name.filter(|name| !name.is_empty())) {
        ("settings", _) => "the config of access control".to_owned(),
        ("expired", _) => "a list of expired credentials".to_owned(),
        ("cluster ca", _) => "the CA of the cluster".to_owned(),
        ("revocation", _) => format!("the revocation of {}", grant(&id)),
        (_, Some(name)) => format!("the {table} \"{name}\""),
        (_, None) => format!("the {table} {id}"),
    })
}

fn grant(id: &str) -> String {
    format!("the grant {}", &id[..id.floor_char_boundary(GRANT_ID_SHOWN)])
}

fn first(record: &AuditRecord, kind: ItemKind) -> Option<&ChangedItem> {
    record.items.iter().find(|item| item.kind == kind)
}

fn name_of(item: &ChangedItem) -> String {
    String::from_utf8_lossy(&item.name).into_owned()
}
