//! Pages of locks and leases. Consul's sessions are leases, too.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::{
    AllLeases, GetKey, Key, KvRow, LeaseEnd, LeaseId, LeaseUsage, LeaseView, OneLease, Ttl, access::Resource,
    limits, span,
};
use spine_registry::history;

use super::{
    PageResult,
    parts::{Search, below, key_link, lease_link, missing, node_link, readable, unless_all_readable},
};
use crate::{
    page::{Page, Piece, cells, quiet, tag, text},
    path::PagePath,
    visit::Visit,
};

/// Waiters of one lock that are named.
const WAITERS_SHOWN: usize = 5;

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Locks and leases");
    let search = Search::on(&mut page, visit, "Key, name or ID");
    if let Some(note) =
        unless_all_readable(visit, Resource::Key, "Locks on keys that you may not read are hidden.")
    {
        page.paragraph(note);
    }
    let mut leases = Vec::new();
    for lease in visit.ask(&AllLeases::default())? {
        let usage = visit.ask(&usage(lease.id))?;
        leases.push((lease, usage));
    }
    // A lock of Consul's API is a locked key. Any other is a queue of keys NAME/LEASE, the oldest of which holds it.
    let mut locks = BTreeMap::<_, Vec<_>>::new();
    for (lease, usage) in &leases {
        let suffix = format!("/{}", lease.id);
        let places = usage
            .keys
            .iter()
            .filter_map(|key| Some((key.slice(..key.strip_suffix(suffix.as_bytes())?.len()), key)));
        for (name, key) in places.chain(usage.locks.iter().map(|key| (key.clone(), key))) {
            locks.entry(name).or_default().extend(visit.ask(&GetKey(key.clone()))?.map(|row| (row, lease)));
        }
    }
    let mut locks: Vec<(Key, _)> = locks.into_iter().filter(|(_, queue)| !queue.is_empty()).collect();
    locks.retain(|(lock, queue)| queue.iter().any(|(_, lease)| finds(&search, lease, &[lock])));
    for (_, queue) in &mut locks {
        queue.sort_by_key(|(row, _)| (row.lock.is_none(), row.create_revision));
    }
    page.heading("Locks");
    page.table(visit, "locks", ["Lock", "Held by", "Waiting"], &locks, |(lock, queue)| {
        let who = |(row, lease): &(Arc<KvRow>, &LeaseView)| {
            let author = history::author_of(&visit.view, row.modify_index);
            let name = Some(name(lease).to_owned()).filter(|name| !name.is_empty()).or(author);
            [lease_link(lease.id)].into_iter().chain(name.map(text)).chain(node(lease))
        };
        let more = queue.len().saturating_sub(1 + WAITERS_SHOWN);
        let waiting = queue[1..].iter().take(WAITERS_SHOWN).flat_map(who);
        cells![
            if queue[0].0.lock.is_some() { key_link(lock) } else { text(readable(lock)) },
            who(&queue[0]),
            waiting.chain((more > 0).then(|| quiet(format!("and {more} more")))),
        ]
    });
    page.paragraph(quiet("Clients that wait through Consul's API don't queue, so they aren't listed."));
    leases.retain(|(lease, usage)| {
        finds(&search, lease, &Vec::from_iter(usage.keys.iter().chain(&usage.locks)))
    });
    page.heading("Leases and sessions");
    let columns = ["Lease", "Name", "Node", "TTL", "Locks", "Keys", "First key"];
    page.table(visit, "leases", columns, &leases, |(lease, usage)| {
        cells![
            lease_link(lease.id),
            text(name(lease)),
            node(lease),
            lease.ttl.map(duration),
            text(usage.locks_count),
            text(usage.keys_count),
            usage.keys.first().map(key_link),
        ]
    });
    Ok(page)
}

/// Adds the leases whose name or ID a search finds, if there are any.
pub(super) fn add_found(page: &mut Page, visit: &Visit, search: &Search) {
    let mut leases = visit.ask(&AllLeases::default()).unwrap_or_default();
    leases.retain(|lease| finds(search, lease, &[]));
    if !leases.is_empty() {
        page.heading("Leases and sessions");
        page.table(visit, "leases", ["Lease", "Name", "Node"], &leases, |lease| {
            cells![lease_link(lease.id), text(name(lease)), node(lease)]
        });
    }
}

fn finds(search: &Search, lease: &LeaseView, keys: &[&Key]) -> bool {
    let texts: Vec<_> =
        keys.iter().map(|key| readable(key)).chain([lease.id.to_string(), session_id(lease.id)]).collect();
    search.finds(texts.iter().map(String::as_str).chain([name(lease)]))
}

/// Spelling of a lease's ID in Consul's API.
fn session_id(id: LeaseId) -> String {
    uuid::Uuid::from_u128(id.0).to_string()
}

fn duration(ttl: Ttl) -> Piece {
    if ttl.0.is_multiple_of(1_000) { text(ttl) } else { text(span(ttl.duration())) }
}

pub(super) fn one(visit: &Visit, id: LeaseId) -> PageResult {
    let mut page = below("Locks and leases", &PagePath::Leases, id);
    let Some(lease) = visit.ask(&OneLease(id))? else {
        return Ok(missing(page, "lease"));
    };
    let usage = visit.ask(&usage(id))?;
    let terms = lease.terms.as_ref();
    let deletes = terms.is_some_and(|terms| terms.end == LeaseEnd::Delete);
    page.facts([
        ("Name", text(name(&lease)).into()),
        ("Session ID", terms.map(|_| text(session_id(id))).into()),
        ("Node", node(&lease).into()),
        ("TTL", lease.ttl.map(duration).into()),
        ("Remaining when this page was loaded", usage.remaining.map(duration).into()),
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
