//! Page of the newest changes: from the audit trail with their authors, or from the change log with those of
//! health.

use spine_core::{
    GovernanceStatus, Index, NewestAuditRecords, NewestEvents, NewestRows,
    access::{CredentialId, Mode},
};
use spine_registry::history::{self, Described};

use super::{
    PageResult, changes,
    parts::{Search, readable},
};
use crate::{
    limits,
    page::{Block, Field, Input, Page, button, quiet},
    visit::Visit,
};

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Events");
    let search = Search::on(&mut page, visit, "Name or author");
    let before = visit.field("before").parse().ok().map(Index);
    let is_open = visit.ask(&GovernanceStatus)?.settings.mode == Mode::Open;
    // Asking without the right would be logged as a refusal with each update of the page.
    let has_authors =
        !is_open && (visit.view.explain(&NewestAuditRecords::need()).allowed || visit.view.is_member());
    if let Some(form) = page.search.as_mut().filter(|_| has_authors) {
        form.fields.push(Field::new(
            "with",
            "With",
            Input::Choice(vec!["authors", "health"]),
            visit.field("with"),
        ));
    }
    let is_found = |change: &Described, further: &[String]| {
        let sentence = change.sentence.to_string();
        search.finds(further.iter().chain([&sentence]).map(String::as_str))
    };
    let (items, older) = if has_authors && visit.field("with") != "health" {
        let records = visit.ask(&NewestAuditRecords { before })?;
        first_page(&records, |record| {
            let change = history::of_record(&visit.view, record);
            // A sentence names only the first items, and no ID of its author's credential.
            let names = record.items.iter().map(|item| readable(&item.name));
            let grants = record.author.credentials.iter().filter_map(|credential| match credential {
                CredentialId::Grant(id) => Some(hex::encode(id)),
                _ => None,
            });
            let further: Vec<_> = names.chain(grants).chain([record.author.principal.to_string()]).collect();
            is_found(&change, &further).then(|| {
                let mut item = changes::item(visit, &change);
                let author = &record.author;
                item.sentence.0.extend(author.peer.as_ref().map(|peer| quiet(format!("· from {peer}"))));
                item.sentence
                    .0
                    .extend(author.authority.as_ref().map(|name| quiet(format!("· authority {name}"))));
                (change.index, item)
            })
        })
    } else {
        first_page(&visit.ask(&NewestEvents { before })?, |event| {
            let change = history::of_event(&visit.view, event);
            is_found(&change, &[]).then(|| (change.index, changes::item(visit, &change)))
        })
    };
    if items.is_empty() {
        page.paragraph(quiet("No changes."));
    } else {
        page.blocks.push(Block::Feed(items));
    }
    if let Some(index) = older {
        page.paragraph(button("Older", visit.with_field("before", index)));
    }
    if !has_authors {
        page.paragraph(quiet(
            "The author of every change is recorded in the modes \"writes\" and \"all\", and shown with the right to read governance.",
        ));
    }
    Ok(page)
}

/// Describes rows until a page is full, and cuts it between two requests. Also returns the index before which
/// the next page begins.
fn first_page<T, I>(
    found: &NewestRows<T>,
    describe: impl Fn(&T) -> Option<(Index, I)>,
) -> (Vec<I>, Option<Index>) {
    let mut items: Vec<_> = found.rows.iter().filter_map(describe).take(limits::UI_ROWS_MAX + 1).collect();
    let first_cut = items.get(limits::UI_ROWS_MAX).map(|(index, _)| *index);
    items.retain(|(index, _)| first_cut.is_none_or(|cut| *index > cut));
    (items.into_iter().map(|(_, item)| item).collect(), first_cut.map(Index::next).or(found.older_than))
}
