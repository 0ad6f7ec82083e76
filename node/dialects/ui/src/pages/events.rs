//! Page of the newest changes: from the audit trail with their authors, or from the change log with those of
//! health.

use spine_core::{
    Change, Delta, Event, GovernanceStatus, Index, NewestAuditRecords, NewestEvents, NewestRows,
    access::Mode,
    audit::{AuditRecord, ChangedItem, ItemKind},
};

use super::{
    PageResult,
    parts::{Search, key_link, lease_link, node_link, readable, service_link},
};
use crate::{
    limits,
    page::{Field, Input, Line, Page, Piece, cells, code, health, link, quiet, text},
    visit::Visit,
};

/// Items of one request that its row names.
const ITEMS_SHOWN: usize = 4;

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Events");
    let search = Search::on(&mut page, visit, "Name or author");
    let before = visit.field("before").parse().ok().map(Index);
    let is_open = visit.ask(&GovernanceStatus)?.settings.mode == Mode::Open;
    // Asking without the right would be logged as a refusal with each update of the page.
    let has_authors = !is_open && visit.view.explain(&NewestAuditRecords::need()).allowed;
    if let Some(form) = page.search.as_mut().filter(|_| has_authors) {
        form.fields.push(Field::new(
            "with",
            "With",
            Input::Choice(vec!["authors", "health"]),
            visit.field("with"),
        ));
    }
    let older = if has_authors && visit.field("with") != "health" {
        let mut records = visit.ask(&NewestAuditRecords { before })?;
        records.rows.retain(|record| {
            let names: Vec<_> = record.items.iter().map(|item| readable(&item.name)).collect();
            search.finds(names.iter().map(String::as_str).chain([&*record.author.principal]))
        });
        cut(&mut records, |record| record.index);
        page.table(
            visit,
            "changes",
            ["Index", "Time", "Author", "Authority", "From", "Request", "Changed"],
            &records.rows,
            audit_row,
        );
        records.older_than
    } else {
        if !has_authors {
            page.paragraph(quiet("Authors are recorded in the modes \"writes\" and \"all\", and shown with the right to read governance."));
        }
        let mut events = visit.ask(&NewestEvents { before })?;
        events.rows.retain(|event| search.finds(event_row(event).iter().flat_map(|cell| &cell.0).map(words)));
        cut(&mut events, |event| event.index);
        page.table(visit, "changes", ["Index", "Kind", "Name", "Change"], &events.rows, event_row);
        events.older_than
    };
    page.paragraph(older.map(|index| link("Older", visit.with_field("before", index))));
    Ok(page)
}

/// Cuts rows to one page, between two requests.
fn cut<T>(found: &mut NewestRows<T>, index: impl Fn(&T) -> Index) {
    if let Some(first_cut) = found.rows.get(limits::UI_ROWS_MAX).map(&index) {
        found.rows.retain(|row| index(row) > first_cut);
        found.older_than = Some(first_cut.next());
    }
}

fn words(piece: &Piece) -> &str {
    let (Piece::Text(_, words) | Piece::Link(words, _) | Piece::Health(_, words)) = piece;
    words
}

fn audit_row(record: &AuditRecord) -> [Line; 7] {
    let author = &record.author;
    let item = |item: &ChangedItem| match item.kind {
        ItemKind::Key if item.range.is_none() && !item.is_removed => key_link(&item.name),
        _ => text(item),
    };
    let more = record.items.len().saturating_sub(ITEMS_SHOWN);
    cells![
        quiet(record.index),
        quiet(record.wall),
        match &*author.principal {
            "" if author.is_cluster => quiet("the cluster"),
            "" => quiet("anonymous"),
            principal => text(principal),
        },
        author.authority.as_ref().map(text),
        author.peer.as_ref().map(code),
        text(&record.command),
        record.items.iter().take(ITEMS_SHOWN).map(item).chain((more > 0).then(|| quiet(format!("+{more}")))),
    ]
}

fn event_row(event: &Event) -> [Line; 4] {
    let either = |is_so: bool, yes: &str, no: &str| text(if is_so { yes } else { no });
    let (kind, name, change): (_, Line, _) = match &event.change {
        Change::Key(key, delta) => ("key", key_link(key).into(), verb(delta)),
        Change::KeysDeleted(keys) => ("key", text(format!("{} keys", keys.len())).into(), text("removed")),
        Change::Node(name, delta) => ("node", node_link(name).into(), verb(delta)),
        Change::Instance(key, delta) => {
            let service =
                delta.after.as_ref().or(delta.before.as_ref()).map(|row| service_link(&row.service.name));
            (
                "instance",
                service.into_iter().chain([quiet(format!("{} on {}", key.id, key.node))]).into(),
                verb(delta),
            )
        }
        Change::Check(key, service, delta) => {
            let of = service.as_ref().map_or_else(|| node_link(&key.node), service_link);
            (
                "check",
                [of, quiet(&key.id)].into(),
                delta.after.as_ref().map_or_else(|| text("removed"), |check| health(check.status)),
            )
        }
        Change::Lease(id, begun) => ("lease", lease_link(*id).into(), either(*begun, "created", "ended")),
        Change::Member(name, delta) => ("server", node_link(name).into(), verb(delta)),
        Change::MemberStatus(member, delta) => (
            "server",
            node_link(&member.name).into(),
            text(delta.after.as_ref().map_or("removed", |now| now.status.as_str())),
        ),
        Change::CaRoots(root) => ("CA root", code(&root.id).into(), text("changed")),
        Change::Hold(service, begins) => {
            ("mass failure", service_link(service).into(), either(*begins, "held", "released"))
        }
        Change::Governance(row) => ("access", text(row.table()).into(), text("changed")),
        Change::Secret(name) => ("secret", text(name).into(), text("changed")),
        Change::Stored(item, is_there) => {
            (item.kind().as_str(), text(item.name()).into(), either(*is_there, "stored", "removed"))
        }
    };
    cells![quiet(event.index), text(kind), name, change]
}

fn verb<T>(delta: &Delta<T>) -> Piece {
    text(match (&delta.before, &delta.after) {
        (_, None) => "removed",
        (None, Some(_)) => "created",
        (Some(_), Some(_)) => "changed",
    })
}
