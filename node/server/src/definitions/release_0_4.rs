//! Reading of a file as release 0.4.0 did, so that an upgrade changes no service.
//!
//! It ignores unknown keys and all settings, drops script checks, and keeps only the last of repeated lists.
//! Never correct it: these faults are its purpose.

mod hcl;

use std::{collections::BTreeMap, path::Path};

use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use spine_model::names::folded;

use super::{
    content::{Content, decode_check, decode_service, defined},
    is_json,
};

/// Reads a file. `None` if release 0.4.0 didn't start with it.
#[expect(
    clippy::zero_sized_map_values,
    reason = "serde reads an object as a map, and its values are skipped"
)]
pub(super) fn read(file: &Path, text: &str) -> Option<Content> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // A stray dump is not worth parsing: as a `Value` it takes up to 30 times its size.
    let defines =
        |name: &String| ["service", "services", "check", "checks"].contains(&&*name.to_ascii_lowercase());
    if is_json(file) && !serde_json::from_str::<BTreeMap<String, IgnoredAny>>(text).ok()?.keys().any(defines)
    {
        return Some(Content::default());
    }
    let root: Map<String, Value> =
        if is_json(file) { serde_json::from_str(text).ok()? } else { hcl::parse(text)? };
    let mut entries = Vec::new();
    for (name, value) in root {
        let is_check = match name.to_ascii_lowercase().as_str() {
            "service" | "services" => false,
            "check" | "checks" => true,
            _ => continue,
        };
        for entry in listed(value) {
            let Value::Object(fields) = entry else { return None };
            let id = ["id", "checkid", "name"].iter().find_map(|name| field_text(&fields, name))?;
            entries.push(((is_check, id), fields));
        }
    }
    // Services were registered before checks, each kind in the order of the ids.
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    if entries.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return None;
    }
    let mut content = Content::default();
    for ((is_check, id), fields) in entries {
        if let Err(reason) = add(&mut content, file, is_check, &id, fields) {
            let kind = if is_check { "check" } else { "service" };
            content.warnings.push(format!("a {kind} stays out, as in release 0.4.0: {reason}"));
        }
    }
    Some(content)
}

fn add(
    content: &mut Content,
    file: &Path,
    is_check: bool,
    id: &str,
    mut fields: Map<String, Value>,
) -> Result<(), String> {
    let token = field_text(&fields, "token");
    fields.retain(|name, _| folded(name) != "token");
    let names: Vec<_> =
        fields.keys().filter(|name| matches!(folded(name).as_str(), "check" | "checks")).cloned().collect();
    let checks = names.iter().filter_map(|name| fields.remove(name)).flat_map(listed);
    let (scripts, checks): (Vec<_>, Vec<_>) = checks.partition(runs_program);
    fields.insert("Checks".to_owned(), Value::Array(checks));
    let checks = if is_check {
        vec![decode_check(&fields.into())?]
    } else {
        let (service, checks) = decode_service(&fields.into())?;
        content.services.push(defined(service, token.as_deref(), file));
        checks
    };
    if !scripts.is_empty() {
        content
            .warnings
            .push("a service is registered without its script check, as in release 0.4.0".to_owned());
    }
    for check in checks {
        content.checks.retain(|before| before.offer.definition.id != check.definition.id);
        content.check_order.insert(check.definition.id.clone(), (is_check, id.to_owned()));
        content.checks.push(defined(check, token.as_deref(), file));
    }
    Ok(())
}

fn listed(value: Value) -> Vec<Value> {
    match value {
        Value::Array(list) => list,
        one => vec![one],
    }
}

fn runs_program(check: &Value) -> bool {
    let mut fields = check.as_object().into_iter().flatten();
    fields.any(|(name, _)| matches!(folded(name).as_str(), "args" | "scriptargs" | "script"))
}

fn field_text(fields: &Map<String, Value>, wanted: &str) -> Option<String> {
    let (_, value) = fields.iter().find(|(name, _)| folded(name) == wanted)?;
    value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}
