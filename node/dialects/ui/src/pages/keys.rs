//! Pages that show keys: a folder, and one key with its history.

use std::sync::Arc;

use spine_core::{
    GetKey, Key, KeyHistory, KeyNames, KvRow, Revision,
    access::{Access, Need, Resource},
};
use spine_registry::history;

use super::{
    PageResult,
    parts::{Search, excerpt, lease_link, missing, readable, size, unless_all_readable},
};
use crate::{
    diff,
    page::{Block, FeedItem, Page, Piece, button, cells, code, link, output, quiet, strong, text, time},
    path::PagePath,
    visit::Visit,
};

/// Folders above a key that get a link. Each link repeats the ones before it.
const FOLDERS_SHOWN: usize = 16;

/// Lists the keys and folders directly under a prefix. A search looks at all keys below it.
pub(super) fn folder(visit: &Visit, prefix: &Key) -> PageResult {
    let mut page = if prefix.is_empty() { Page::new("Keys") } else { within_folders(prefix) };
    let search = Search::on(&mut page, visit, "Name");
    let is_searched = !visit.field("q").trim().is_empty();
    let listed = visit
        .view
        .ask(&KeyNames { prefix: prefix.clone(), separator: (!is_searched).then(|| "/".into()) })?;
    let mut names = listed.value;
    if is_searched {
        names.retain(|name| search.finds([&*String::from_utf8_lossy(name)]));
    } else if listed.is_restricted {
        names = readable_children(visit, prefix)?;
    }
    page.actions = vec![button("New key", PagePath::NewKey(prefix.clone()))];
    if let Some(note) = unless_all_readable(visit, Resource::Key, "Keys that you may not read are hidden.") {
        page.paragraph(note);
    }
    page.table(visit, "keys", ["Name", "Size", "Lock or lease", "Value"], &names, |name| {
        let label = readable(if name == prefix { name } else { &name[prefix.len()..] });
        let is_folder = name.ends_with(b"/") && name != prefix;
        let row = visit.ask(&GetKey(name.clone())).ok().flatten().filter(|_| !is_folder);
        let row = row.as_deref();
        cells![
            link(label, if is_folder { PagePath::Folder(name.clone()) } else { PagePath::Key(name.clone()) }),
            row.map(|row| quiet(size(row.value.len() as u64))),
            row.and_then(|row| row.lock.or(row.lease)).map(lease_link),
            row.map(preview),
        ]
    });
    Ok(page)
}

/// Children of a prefix that lead to a key that the visitor may read. A right to `app/photo/` doesn't show
/// `app/` by itself.
fn readable_children(visit: &Visit, prefix: &Key) -> Result<Vec<Key>, spine_registry::Error> {
    let mut names = visit.ask(&KeyNames { prefix: prefix.clone(), separator: None })?;
    for name in &mut names {
        if let Some(slash) = name[prefix.len()..].iter().position(|byte| *byte == b'/') {
            name.truncate(prefix.len() + slash + 1);
        }
    }
    names.dedup();
    Ok(names)
}

/// Shows a key and its history. That of a deleted key stays until it is compacted.
pub(super) fn one(visit: &Visit, key: &Key) -> PageResult {
    let mut page = within_folders(key);
    let history = visit.ask(&KeyHistory(key.clone()))?;
    match history.first() {
        None => return Ok(missing(page, "key")),
        Some((_, None)) => page.paragraph(text("This key is deleted. You can restore an earlier version.")),
        Some((_, Some(row))) => {
            if may_write(visit, key) {
                page.actions = vec![
                    button("Edit", PagePath::EditKey(key.clone())),
                    button("Delete…", PagePath::DeleteKey(key.clone())),
                ];
            }
            page.heading("Value");
            add_value(&mut page, row);
            page.facts([
                ("Size", text(size(row.value.len() as u64)).into()),
                ("Flags", text(row.flags).into()),
                ("Locked by", row.lock.map(lease_link).into()),
                ("Ends with lease", row.lease.map(lease_link).into()),
            ]);
        }
    }
    page.heading("History");
    let positions: Vec<_> = (0..history.len()).collect();
    page.paged(visit, "versions", &positions, |shown| {
        Block::Feed(shown.iter().map(|at| version(visit, key, &history, *at)).collect())
    });
    Ok(page)
}

/// Describes the version at one position of a key's history, and how it differs from the one before it.
fn version(visit: &Visit, key: &Key, versions: &[(Revision, Option<Arc<KvRow>>)], at: usize) -> FeedItem {
    let (revision, row) = &versions[at];
    let number = quiet(format!("(revision {revision})"));
    let index = row.as_ref().map(|row| row.modify_index).or_else(|| visit.view.index_of_deletion(*revision));
    let is_first = row.as_ref().is_some_and(|row| row.version == 1);
    let verb = match row {
        None => "deleted",
        Some(_) if is_first => "created",
        Some(_) => "changed",
    };
    let mut sentence = match index.and_then(|index| history::author_of(&visit.view, index)) {
        Some(author) => vec![strong(author), text(format!("{verb} the key"))],
        None => vec![text(format!("The key was {verb}"))],
    };
    sentence.push(number);
    let when = index.and_then(|index| history::time_of(&visit.view, index)).map(|wall| time(visit, wall));
    let Some(row) = row else {
        return FeedItem { sentence: sentence.into(), when: when.into(), ..FeedItem::default() };
    };
    let is_offered = at > 0 && may_write(visit, key);
    sentence.extend(is_offered.then(|| link("Restore…", PagePath::KeyVersion(key.clone(), revision.0))));
    let before = versions.get(at + 1).and_then(|(_, row)| as_text(&row.as_ref()?.value));
    let texts = if is_first { Some("") } else { before }.zip(as_text(&row.value));
    let diff = texts.and_then(|(old, new)| diff::between(old, new)).unwrap_or_default();
    if diff.is_empty() {
        sentence.push(as_text(&row.value).map_or_else(|| quiet("not text"), |value| output(excerpt(value))));
    }
    FeedItem { status: None, sentence: sentence.into(), when: when.into(), diff }
}

pub(super) fn may_write(visit: &Visit, key: &Key) -> bool {
    visit.view.allows_protected(&Need::one(Access::Write, Resource::Key, key.clone()))
}

/// Page with the last part of a key as its title, and links to the folders above.
pub(super) fn within_folders(key: &Key) -> Page {
    let mut trail = vec![link("Keys", PagePath::Folder(Key::new()))];
    let mut start = 0;
    for slash in (0..key.len().saturating_sub(1)).filter(|at| key[*at] == b'/').take(FOLDERS_SHOWN) {
        let label = if start == slash { "(empty)".to_owned() } else { readable(&key[start..slash]) };
        trail.push(link(label, PagePath::Folder(key.slice(..=slash))));
        start = slash + 1;
    }
    Page { trail, ..Page::new(readable(&key[start..])) }
}

/// Adds a whole value.
pub(super) fn add_value(page: &mut Page, row: &KvRow) {
    let text = as_text(&row.value);
    if text.is_none() {
        page.paragraph(quiet("This value isn't text. Its bytes are escaped here."));
    }
    page.blocks
        .push(Block::Verbatim(text.map_or_else(|| row.value.escape_ascii().to_string(), str::to_owned)));
}

/// Value as text, if a browser keeps all of its characters.
pub(super) fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| !text.contains('\0'))
}

fn preview(row: &KvRow) -> Piece {
    as_text(&row.value).map_or_else(|| quiet("not text"), |text| code(excerpt(text)))
}
