//! Pages of locks and leases. Consul's sessions are leases, too.

use spine_core::{AllLeases, LeaseEnd, LeaseId, LeaseUsage, LeaseView, OneLease, limits};

use super::{
    PageResult,
    parts::{Search, below, key_link, lease_link, missing, node_link, readable},
};
use crate::{
    page::{Page, Piece, cells, quiet, tag, text},
    path::PagePath,
    visit::Visit,
};

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Locks and leases");
    let search = Search::on(&mut page, visit, "Key or name");
    let mut leases = Vec::new();
    for lease in visit.ask(&AllLeases::default())? {
        let usage = visit.ask(&usage(lease.id))?;
        let keys: Vec<_> = usage.keys.iter().chain(&usage.locks).map(|key| readable(key)).collect();
        if search.finds(keys.iter().map(String::as_str).chain([name(&lease)])) {
            leases.push((lease, usage));
        }
    }
    let mut locks: Vec<_> =
        leases.iter().flat_map(|(lease, usage)| usage.locks.iter().map(move |key| (key, lease))).collect();
    locks.sort_by_key(|(key, _)| *key);
    page.heading("Locked keys");
    page.table(visit, "locks", ["Key", "Held by", "Name", "Node"], &locks, |(key, lease)| {
        cells![key_link(key), lease_link(lease.id), text(name(lease)), node(lease)]
    });
    page.heading("Leases and sessions");
    page.paragraph(quiet(
        "The holder of \"spine lock NAME\" and each one who waits have a lease with a key NAME/…",
    ));
    page.table(
        visit,
        "leases",
        ["Lease", "Name", "Node", "TTL", "Locks", "Keys", "First key"],
        &leases,
        |(lease, usage)| {
            cells![
                lease_link(lease.id),
                text(name(lease)),
                node(lease),
                lease.ttl.map(text),
                text(usage.locks_count),
                text(usage.keys_count),
                usage.keys.first().map(key_link),
            ]
        },
    );
    Ok(page)
}

pub(super) fn one(visit: &Visit, id: LeaseId) -> PageResult {
    let mut page = below("Locks and leases", &PagePath::Leases, uuid::Uuid::from_u128(id.0));
    let Some(lease) = visit.ask(&OneLease(id))? else {
        return Ok(missing(page, "lease"));
    };
    let usage = visit.ask(&usage(id))?;
    let terms = lease.terms.as_ref();
    let deletes = terms.is_some_and(|terms| terms.end == LeaseEnd::Delete);
    page.facts([
        ("Name", text(name(&lease)).into()),
        ("Node", node(&lease).into()),
        ("TTL", lease.ttl.map(text).into()),
        ("Ends with checks", terms.iter().flat_map(|terms| terms.checks()).map(|check| tag(check.id)).into()),
        ("Locked keys at its end", text(if deletes { "deleted" } else { "released" }).into()),
        ("Lock delay", terms.map(|terms| text(terms.lock_delay)).into()),
    ]);
    for (heading, name, keys) in
        [("Locked keys", "locks", usage.locks), ("Keys that end with it", "keys", usage.keys)]
    {
        page.heading(heading);
        page.table(visit, name, ["Key"], &keys, |key| cells![key_link(key)]);
    }
    Ok(page)
}

fn usage(lease: LeaseId) -> LeaseUsage {
    LeaseUsage { lease, limit: limits::LEASE_KEYS_MAX }
}

fn name(lease: &LeaseView) -> &str {
    lease.terms.as_ref().map_or("", |terms| &terms.name)
}

fn node(lease: &LeaseView) -> Option<Piece> {
    lease.terms.as_ref()?.node.as_ref().map(node_link)
}
