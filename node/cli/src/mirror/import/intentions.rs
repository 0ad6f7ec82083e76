//! Intentions as items: one for each destination, so that its sources are imported together.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spine_core::ConfigKind;

use super::item::{Item, UNREAD, list, text};
use crate::items::{ItemId, Kind};

/// Joins the single intentions of a Consul before 1.9 to config entries, as later releases do.
pub(super) fn by_destination(intentions: Vec<Value>) -> Vec<Item> {
    let mut destinations = BTreeMap::<_, Vec<_>>::new();
    for intention in intentions {
        destinations.entry(text(&intention["DestinationName"]).to_owned()).or_default().push(intention);
    }
    let item = |(name, mut intentions): (String, Vec<Value>)| {
        intentions.sort_by(|one, other| text(&one["SourceName"]).cmp(text(&other["SourceName"])));
        let sources: Value = intentions.iter().map(source).collect();
        let entry = json!({"Kind": Kind::INTENTIONS.as_str(), "Name": name, "Sources": sources});
        let mut item = Item::config_entry(Kind::INTENTIONS, entry);
        let mut namespaces = intentions.iter().flat_map(|one| [&one["SourceNS"], &one["DestinationNS"]]);
        if namespaces.any(|namespace| !matches!(text(namespace), "" | "default")) {
            item.refuse("one of its intentions names a namespace other than default");
        }
        item
    };
    destinations.into_iter().map(item).collect()
}

fn source(intention: &Value) -> Value {
    let mut source =
        json!({"Name": intention["SourceName"], "Action": intention["Action"], "LegacyID": intention["ID"]});
    for (field, old) in [
        ("Description", "Description"),
        ("LegacyMeta", "Meta"),
        ("LegacyCreateTime", "CreatedAt"),
        ("LegacyUpdateTime", "UpdatedAt"),
    ] {
        if ![Value::Null, json!(""), json!({})].contains(&intention[old]) {
            source[field] = intention[old].clone();
        }
    }
    source
}

/// Makes the intentions for all destinations need those that restrict a single one, and moves them to the
/// end. Otherwise `* → *` would allow a call that a missing `web → db` denies.
pub(super) fn tie_wildcard(items: &mut Vec<Item>) {
    let Some(position) = items.iter().position(|item| item.id == ItemId::spelled(Kind::INTENTIONS, "*"))
    else {
        return;
    };
    let mut wildcard = items.remove(position);
    if !has_only(&wildcard, "deny") {
        let others = items.iter().filter(|item| item.id.kind == Kind::INTENTIONS);
        let restricting = others.filter(|item| item.id.name == UNREAD || !has_only(item, "allow"));
        wildcard.needs = restricting.map(|item| item.id.clone()).collect();
    }
    items.push(wildcard);
}

/// Refuses the entries with an extension of Envoy, which Spine wouldn't run. It may authorize calls, so
/// the intentions that allow calls to its services need the entry.
pub(super) fn refuse_extensions(items: &mut [Item]) {
    let mut refused = Vec::new();
    for item in items.iter_mut() {
        let first = list(&item.body["EnvoyExtensions"]).first();
        if let Some(name) = first.map(|extension| text(&extension["Name"]).to_owned()) {
            item.refuse(format!("it has the Envoy extension {name:?}, and Spine runs no extensions"));
            refused.push(item.id.clone());
        }
    }
    for item in items.iter_mut().filter(|item| item.id.kind == Kind::INTENTIONS && !has_only(item, "deny")) {
        let destination = &item.id.name;
        let applies = |entry: &&ItemId| {
            entry.kind == Kind::Config(ConfigKind::ProxyDefaults)
                || destination == "*"
                || destination.eq_ignore_ascii_case(&entry.name)
        };
        item.needs.extend(refused.iter().filter(applies).cloned());
    }
}

/// True if all intentions of a destination have this action, and no other condition.
fn has_only(item: &Item, action: &str) -> bool {
    item.body.get("JWT").is_none_or(Value::is_null)
        && list(&item.body["Sources"]).iter().all(|source| source["Action"] == action)
}
