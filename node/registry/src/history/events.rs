//! Words for the events of the change log.

use spine_core::{
    Change, Delta, GovernanceRowId, KeyEdit, KeyEditKind, MemberStatus, StoredItem,
    timeline::{InstanceChange, StatusChange},
};

use super::{
    ChangeKind, records, rows,
    sentence::{Clause, Part, text},
};
use crate::View;

pub(super) fn clause(view: &View, change: &Change) -> Clause {
    let other = |verb, object| Clause::action(ChangeKind::Other, verb, object);
    let stored = |is_there: bool| if is_there { "stored" } else { "removed" };
    match change {
        Change::Key(key, delta) => other(verb(delta), vec![text("the key"), Part::Key(key.clone())]),
        Change::KeysDeleted(keys) => other("removed", vec![text(format!("a range of {} keys", keys.len()))]),
        Change::Node(name, Delta { after: None, .. }) => {
            other("removed", vec![text(format!("the node {name}"))])
        }
        Change::Node(name, delta) => other(verb(delta), vec![text("the node"), Part::Node(name.clone())]),
        Change::Instance(key, Delta { before, after }) => match (before, after) {
            (None, Some(new)) => rows::instance(&new.service.name, key, InstanceChange::Registered),
            (Some(_), Some(new)) => rows::instance(&new.service.name, key, InstanceChange::Updated),
            (Some(old), None) => rows::instance(&old.service.name, key, InstanceChange::Removed),
            (None, None) => other("removed", vec![text(&key.id)]),
        },
        Change::Check(key, service, Delta { before, after }) => {
            match StatusChange::of(service.as_ref(), before.as_deref(), after.as_deref()) {
                Some(change) => rows::status(&change),
                None => other("removed", vec![text(format!("the check {}", key.id))]),
            }
        }
        Change::Lease(id, true) => other("created", vec![text("the lease"), Part::Lease(*id)]),
        Change::Lease(id, false) => other("ended", vec![text(format!("the lease {id}"))]),
        Change::Member(name, Delta { after: None, .. }) => {
            other("removed", vec![text(format!("the server {name}"))])
        }
        Change::Member(name, Delta { before, .. }) => {
            let verb = if before.is_some() { "updated" } else { "added" };
            other(verb, vec![text("the server"), Part::Node(name.clone())])
        }
        Change::MemberStatus(member, delta) => {
            let is_lost = delta.after.as_ref().is_none_or(|now| now.status == MemberStatus::Failed);
            let words = if is_lost { "stopped answering" } else { "answers again" };
            Clause::fact(
                ChangeKind::Other,
                vec![text("the server"), Part::Node(member.name.clone()), text(words)],
            )
        }
        Change::CaRoots(_) => other("changed", vec![text("the CA of the mesh")]),
        Change::Hold(service, begins) => rows::hold(service, *begins),
        Change::Governance(row @ GovernanceRowId::Revocation(id)) => {
            other("changed", vec![records::governance_row(view, row.table(), hex::encode(id).as_bytes())])
        }
        Change::Governance(row) => {
            other("changed", vec![records::governance_row(view, row.table(), row.id())])
        }
        Change::Link(name, exists) => {
            other(if *exists { "changed" } else { "removed" }, vec![text(format!("the link {name}"))])
        }
        Change::Copy(link, service) => {
            other("copied", vec![text(format!("changes of {service} from {link}"))])
        }
        Change::Secret(name) => other("changed", vec![text(format!("the secret {name}"))]),
        Change::Stored(StoredItem::ConfigEntry(key), is_there) => rows::config(key, *is_there),
        Change::Stored(StoredItem::Event(name), _) => other("fired", vec![text(format!("the event {name}"))]),
        Change::Stored(item @ StoredItem::Query { .. }, is_there) => {
            other(stored(*is_there), vec![text(format!("the prepared query {}", item.name()))])
        }
    }
}

pub(super) fn key(edit: &KeyEdit) -> Clause {
    let verb = match edit.kind {
        KeyEditKind::Created => "created",
        KeyEditKind::Changed => "changed",
        KeyEditKind::Removed => "removed",
    };
    Clause::action(ChangeKind::Key, verb, vec![text("the key"), Part::Key(edit.key.clone())])
}

fn verb<T>(delta: &Delta<T>) -> &'static str {
    match (&delta.before, &delta.after) {
        (_, None) => "removed",
        (None, Some(_)) => "created",
        (Some(_), Some(_)) => "changed",
    }
}
