//! Forms that change a key. Each holds the index of the version that it shows, so it replaces no other one.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use spine_core::{GetKey, Key, KeyHistory, KvRow, Rejection};
use spine_registry::Error;

use super::{
    PageResult,
    keys::{add_value, as_text, may_write, within_folders},
    parts::{below, capitalized, missing},
};
use crate::{
    page::{Block, Field, Form, Input, Page, quiet, text},
    path::PagePath,
    repair,
    visit::Visit,
};

const WAS_LEASED: &str =
    "this key had a lease, and without one it would stay for ever, and block a lock that it belongs to";

pub(super) fn create(visit: &Visit, prefix: &Key) -> Page {
    let key = visit.fields.get("key").map_or_else(|| String::from_utf8_lossy(prefix), Into::into);
    let fields = vec![
        Field::new("key", "Key", Input::Typed("text"), key),
        Field::new("value", "Value", Input::Lines, visit.field("value")),
    ];
    Page {
        form: Some(Form { fields, button: "Create" }),
        ..below("Keys", &PagePath::Folder(Key::new()), "New key")
    }
}

/// Form with the present value. If it was sent and refused, it has the typed value, below the present one.
pub(super) fn edit(visit: &Visit, key: &Key) -> PageResult {
    let mut page = begin(visit, key);
    let row = visit.ask(&GetKey(key.clone()))?;
    let typed = visit.fields.get("value");
    let present = row.as_ref().map_or(Some(""), |row| editable(&row.value));
    if typed.is_some() || present.is_none() || row.is_none() {
        add_present(&mut page, row.as_deref());
    }
    match typed.map(String::as_str).or(present) {
        Some(value) => {
            page.form =
                Some(form(row.as_deref(), vec![Field::new("value", "Value", Input::Lines, value)], "Save"));
        }
        None => page.paragraph(text(
            "A browser would change its bytes or line ends. Use \"spine kv put KEY --file FILE\".",
        )),
    }
    Ok(page)
}

pub(super) fn delete(visit: &Visit, key: &Key) -> PageResult {
    let mut page = begin(visit, key);
    let Some(row) = visit.ask(&GetKey(key.clone()))? else {
        return Ok(missing(page, "key"));
    };
    if row.lock.or(row.lease).is_some() {
        let warning = "Warning: a lease holds this key. If it is that of a lock, the holder loses the lock while it \
                       still works, and the next in line takes it.";
        page.blocks.push(Block::Notice(warning.to_owned()));
    }
    add_present(&mut page, Some(&row));
    page.form = Some(form(Some(&row), Vec::new(), "Delete this key"));
    Ok(page)
}

pub(super) fn restore(visit: &Visit, key: &Key, revision: u64) -> PageResult {
    let mut page = begin(visit, key);
    let row = visit.ask(&GetKey(key.clone()))?;
    let earlier = version(visit, key, revision)?;
    add_present(&mut page, row.as_deref());
    page.heading("Earlier value");
    add_value(&mut page, &earlier);
    if row.is_none() && earlier.lease.is_some() {
        return Ok(page.with_notice(StatusCode::CONFLICT, format!("{}.", capitalized(WAS_LEASED))));
    }
    page.form = Some(form(row.as_deref(), Vec::new(), "Restore the earlier value"));
    Ok(page)
}

/// Version of a key that was written at a revision.
pub(crate) fn version(visit: &Visit, key: &Key, revision: u64) -> Result<Arc<KvRow>, Error> {
    let mut history = visit.ask(&KeyHistory(key.clone()))?.into_iter();
    let found = history.find_map(|(written, row)| row.filter(|_| written.0 == revision));
    found.ok_or_else(|| {
        Rejection::Invalid(format!("the history of this key has no revision {revision} any more").into())
            .into()
    })
}

/// Row whose flags, lease and line ends a write keeps: the present one, or for a deleted key the `restored` or last one.
pub(crate) fn replaced(
    visit: &Visit,
    key: &Key,
    restored: Option<&Arc<KvRow>>,
) -> Result<Option<Arc<KvRow>>, Error> {
    if let Some(present) = visit.ask(&GetKey(key.clone()))? {
        return Ok(Some(present));
    }
    let last = visit.ask(&KeyHistory(key.clone()))?.into_iter().find_map(|(_, row)| row);
    match restored.cloned().or(last) {
        Some(row) if row.lease.is_some() => Err(Rejection::Invalid(WAS_LEASED.into()).into()),
        row => Ok(row),
    }
}

/// Value of a sent form. Browsers send each line end as CR LF, which stays only if the replaced value has such
/// line ends.
pub(crate) fn typed_value(visit: &Visit, present: Option<&KvRow>) -> Bytes {
    let line_end = if present.is_some_and(|row| row.value.contains(&b'\r')) { "\r\n" } else { "\n" };
    visit.field("value").replace("\r\n", line_end).into()
}

/// Value as text, if it comes back unchanged from a browser: its line ends are all LF, or all CR LF.
fn editable(value: &[u8]) -> Option<&str> {
    as_text(value)
        .filter(|text| !text.contains('\r') || !text.split("\r\n").any(|line| line.contains(['\r', '\n'])))
}

/// Page of a form, with a warning if `spine apply` would undo the change.
fn begin(visit: &Visit, key: &Key) -> Page {
    let mut page = within_folders(key);
    if may_write(visit, key) {
        page.blocks
            .extend(repair::managed_warning(visit, "key", &String::from_utf8_lossy(key)).map(Block::Notice));
    }
    page
}

fn add_present(page: &mut Page, row: Option<&KvRow>) {
    page.heading("Present value");
    match row {
        Some(row) => add_value(page, row),
        None => page.paragraph(quiet("The key doesn't exist.")),
    }
}

fn form(shown: Option<&KvRow>, mut fields: Vec<Field>, button: &'static str) -> Form {
    fields.push(Field::hidden("index", shown.map_or(0, |row| row.modify_index.0)));
    Form { fields, button }
}
