//! Differences between two views, as lines for people. Secrets are never among them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use similar::{DiffOp, DiffTag};
use spine_core::health::without_password;
use tokio::time::Instant;

use super::{item::Kind, plan::Step};
use crate::limits::DIFF_TIME_MAX;

/// Fields whose values aren't shown, in lower case: the secrets of auth methods, prepared queries,
/// certificates, JWT providers and checks.
const SECRET: [&str; 7] =
    ["serviceaccountjwt", "oidcclientsecret", "token", "privatekey", "jwks", "header", "body"];

/// Value at the end of a path.
#[derive(PartialEq)]
struct Leaf<'a> {
    value: &'a Value,
    is_secret: bool,
}

/// Lines of a creation or a change, each with `+` or `-`. A removal has none.
pub(super) fn lines(step: &Step<'_>) -> Vec<String> {
    let Some(after) = &step.after else {
        return Vec::new();
    };
    if after.item.is_attachment_foreign {
        return vec!["(hidden)".to_owned()];
    }
    let before = step.before.map_or_default(|stored| leaves(&stored.view));
    let after = leaves(&after.view);
    let mut lines = Vec::new();
    for path in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let (old, new) = (before.get(path), after.get(path));
        // An empty field that comes or goes changes nothing for the reader.
        let is_trivial = (old.is_none() || new.is_none()) && old.or(new).is_some_and(Leaf::is_empty);
        if old == new || is_trivial || path == "Name" && old.is_none() {
            continue;
        }
        if [old, new].into_iter().flatten().any(|leaf| leaf.text().contains('\n')) {
            lines.push(format!("{path}:"));
            lines.extend(changed_lines(old.map_or("", Leaf::text), new.map_or("", Leaf::text)));
        } else {
            lines.extend(old.map(|leaf| format!("- {path} = {}", leaf.shown())));
            lines.extend(new.map(|leaf| format!("+ {path} = {}", leaf.shown())));
        }
    }
    if lines.is_empty() && step.before.is_some() {
        lines.push("(only hidden or empty fields differ)".to_owned());
    }
    lines
}

/// Paths of the fields that a change empties, and of the lists that it takes entries from.
pub(super) fn lost_fields(step: &Step<'_>) -> Vec<String> {
    let (Some(before), Some(after)) = (step.before, &step.after) else {
        return Vec::new();
    };
    let after = leaves(&after.view);
    // The value of a key has another path if it isn't text.
    let has_value =
        step.id.kind == Kind::Key && after.iter().any(|(path, it)| is_value(path) && !it.is_empty());
    let lost =
        leaves(&before.view).into_iter().filter(|(_, old)| !old.is_empty()).filter_map(|(path, old)| {
            let Some(new) = after.get(&path).filter(|new| !new.is_empty()) else {
                return Some(path).filter(|path| !(has_value && is_value(path)));
            };
            let (entries, kept) = (old.value.as_array().filter(|_| !old.is_secret)?, new.value.as_array()?);
            let gone: Vec<_> = entries.iter().filter(|entry| !kept.contains(entry)).cloned().collect();
            (!gone.is_empty()).then(|| format!("{path} {}", Value::Array(gone)))
        });
    lost.collect()
}

fn is_value(path: &str) -> bool {
    path.starts_with("Value")
}

/// Checksum of a view without its secrets.
pub(super) fn checksum(view: &Value) -> u32 {
    let add = |sum, (path, leaf): (String, Leaf<'_>)| {
        crc32c::crc32c_append(sum, format!("{path}={}\n", leaf.shown()).as_bytes())
    };
    leaves(view).into_iter().fold(0, add)
}

/// Values by their paths. A list without objects is one value.
fn leaves(view: &Value) -> BTreeMap<String, Leaf<'_>> {
    let mut leaves = BTreeMap::new();
    let mut open = vec![(String::new(), view, false)];
    while let Some((path, value, is_secret)) = open.pop() {
        match value {
            Value::Object(fields) if !is_secret => open.extend(fields.iter().map(|(name, inner)| {
                // A key may be in a certificate's file, or in a misspelt field. `Value` is that of a plain key.
                let name_is_secret = SECRET.contains(&name.to_ascii_lowercase().as_str())
                    || name != "Value" && inner.as_str().is_some_and(|pem| pem.contains("PRIVATE KEY"));
                // The conditions of a route on headers are objects, and no secret.
                let is_secret = name_is_secret && !inner[0].is_object();
                (if path.is_empty() { name.clone() } else { format!("{path}.{name}") }, inner, is_secret)
            })),
            Value::Array(list) if list.iter().any(Value::is_object) => {
                open.extend(
                    list.iter().enumerate().map(|(at, inner)| (format!("{path}[{at}]"), inner, is_secret)),
                );
            }
            Value::Null => {}
            _ => drop(leaves.insert(path, Leaf { value, is_secret })),
        }
    }
    leaves
}

impl Leaf<'_> {
    /// Text that may be shown. Empty for a secret or another type.
    fn text(&self) -> &str {
        self.value.as_str().filter(|_| !self.is_secret).unwrap_or_default()
    }

    fn is_empty(&self) -> bool {
        let value = self.value;
        value == "" || value == false || value == 0 || value.as_array().is_some_and(Vec::is_empty)
    }

    fn shown(&self) -> String {
        match self.value {
            _ if self.is_secret => "(hidden)".to_owned(),
            Value::String(url) if url.contains("://") => Value::from(without_password(url)).to_string(),
            value => value.to_string(),
        }
    }
}

/// Lines that only one of two texts has.
pub(crate) fn changed_lines(old: &str, new: &str) -> Vec<String> {
    /// Lines up to which two texts are compared. The work may grow with the square of their number.
    const COMPARED_MAX: usize = 10_000;

    let [old, new] = [old, new].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let changes = if old.len().max(new.len()) > COMPARED_MAX {
        vec![DiffOp::Replace { old_index: 0, old_len: old.len(), new_index: 0, new_len: new.len() }]
    } else {
        spine_ui::line_changes(&old, &new, Some((Instant::now() + DIFF_TIME_MAX).into_std()))
    };
    let shown = |sign, line: &str| format!("{sign}   {}", line.trim_end_matches('\n').replace('\t', "    "));
    let mut lines = Vec::new();
    for (tag, removed, added) in changes.iter().map(DiffOp::as_tag_tuple) {
        if tag != DiffTag::Equal {
            lines.extend(removed.map(|at| shown('-', old[at])).chain(added.map(|at| shown('+', new[at]))));
        }
    }
    lines
}
