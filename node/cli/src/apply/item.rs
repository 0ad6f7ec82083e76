//! Items that the files define, checked as far as that is possible without the cluster.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use spine_client::proto::{self as v1, ObjectKind};
use spine_core::{Command, ConfigEntry, ConfigKind, ConfigUpdate, Guard, limits, stored::ConfigChange};
use spine_model::{
    Reader, config_entry,
    objects::{BindingRule, Role, is_uuid},
};
use spine_server::definitions::{encoding, keys::folded, syntax::Object};

use super::{document::Document, external, fields, record};
pub(super) use crate::items::{ItemId, Kind};

/// Item with its definition.
pub(crate) struct Item {
    pub(crate) id: ItemId,
    pub(crate) content: Content,
    pub(crate) place: Place,
}

/// Definition of an item, in the form in which it is sent.
#[derive(Clone, PartialEq)]
pub(crate) enum Content {
    Object(ObjectKind, Value),
    /// Config entry, decoded and as JSON.
    Config(Box<ConfigEntry>, String),
    Key {
        value: Vec<u8>,
        flags: u64,
    },
    /// Registration of a node alone, or of an instance with its checks.
    Registration(Box<v1::RegisterRequest>),
}

/// Place of an item in its file.
#[derive(Clone)]
pub(crate) struct Place {
    file: String,
    line: usize,
    /// Keys at all depths, with their lines.
    keys: Vec<(String, usize)>,
}

/// Converts documents to items, ordered by their ids. A wrong one is left out, and adds a problem.
pub(crate) fn read_all(documents: Vec<Document>, problems: &mut Vec<String>) -> Vec<Item> {
    let mut items = BTreeMap::<ItemId, Item>::new();
    for Document { file, kind, object, attachment } in documents {
        let place = Place::new(file, &object);
        let mut errors = Vec::new();
        let fields = fields::read(kind, object, &mut errors);
        if !errors.is_empty() {
            problems.extend(errors.iter().map(|error| format!("{}: {error}", place.file)));
            continue;
        }
        let defined = define(kind, fields, attachment).map_err(|error| problems.push(place.problem(&error)));
        for (id, content) in defined.unwrap_or_default() {
            match items.entry(id.clone()) {
                Entry::Vacant(free) => drop(free.insert(Item { id, content, place: place.clone() })),
                Entry::Occupied(first) if id.kind != Kind::Node => {
                    problems.push(format!("{place}: {id} is defined twice; see {}", first.get().place));
                }
                Entry::Occupied(first) if first.get().content != content => {
                    problems.push(format!("{place}: {id} is defined differently in {}", first.get().place));
                }
                Entry::Occupied(_) => {}
            }
        }
    }
    items.into_values().collect()
}

type Fields = Map<String, Value>;

fn define(
    kind: Kind,
    mut fields: Fields,
    attachment: Option<Vec<u8>>,
) -> Result<Vec<(ItemId, Content)>, String> {
    let object = match kind {
        Kind::Config(config) => return Ok(vec![config_entry(config, fields)?]),
        Kind::Token => return Err("files define no tokens".to_owned()),
        Kind::Key => return Ok(vec![key(&fields, attachment)?]),
        Kind::Node | Kind::ExternalService => return external::define(fields),
        Kind::BindingRule => return Ok(vec![binding_rule(fields)?]),
        Kind::Policy => {
            let rules = content(&fields, "Rules", attachment)?;
            let rules = encoding::decode(rules).map_err(|error| format!("`RulesFile`: {error}"))?;
            fields.remove("RulesFile");
            fields.insert("Rules".to_owned(), rules.into());
            ObjectKind::Policy
        }
        Kind::Role => {
            let links = fields.get_mut("Policies").and_then(Value::as_array_mut).into_iter().flatten();
            for link in links.filter_map(Value::as_object_mut).filter(|link| link.contains_key("Name")) {
                link.remove("ID");
            }
            ObjectKind::Role
        }
        Kind::AuthMethod => ObjectKind::AuthMethod,
        Kind::PreparedQuery => ObjectKind::PreparedQuery,
    };
    // An exported id belongs to one cluster, and the files must fit all.
    fields.remove("ID");
    Ok(vec![(ItemId::new(kind, required(&fields, "Name")?), Content::Object(object, fields.into()))])
}

fn config_entry(kind: ConfigKind, mut fields: Fields) -> Result<(ItemId, Content), String> {
    fields.insert("Kind".to_owned(), kind.as_str().into());
    let json = Value::Object(fields).to_string();
    let entry = config_entry::decode(json.as_bytes()).map_err(|error| error.to_string())?;
    // A server before 0.6.0 converts no values.
    let json = config_entry::encode(&entry);
    let update = ConfigUpdate { change: ConfigChange::Set(entry.clone()), guard: Guard::Always };
    Command::ConfigEntry(Box::new(update)).check().map_err(|rejection| rejection.to_string())?;
    Ok((ItemId::new(Kind::Config(kind), &entry.name), Content::Config(Box::new(entry), json)))
}

fn key(fields: &Fields, attachment: Option<Vec<u8>>) -> Result<(ItemId, Content), String> {
    let name = required(fields, "Name")?;
    let value = content(fields, "Value", attachment)?;
    let flags = fields.get("Flags").map_or(Some(0), Value::as_u64).ok_or("`Flags` must be a whole number")?;
    if name.starts_with(record::PREFIX) {
        return Err(format!("keys below {} are the records of spine apply", record::PREFIX));
    }
    for (what, size, limit) in
        [("name", name.len(), limits::KEY_BYTES_MAX), ("value", value.len(), limits::VALUE_BYTES_MAX)]
    {
        if size > limit {
            return Err(format!("the {what} of the key has {size} bytes; at most {limit} are allowed"));
        }
    }
    Ok((ItemId::new(Kind::Key, name), Content::Key { value, flags }))
}

/// The cluster knows a binding rule only by its id, so that is made from the name in the file.
fn binding_rule(mut fields: Fields) -> Result<(ItemId, Content), String> {
    let name = required(&fields, "ID").or_else(|_| required(&fields, "Name"))?;
    let id = ItemId::new(Kind::BindingRule, &format!("{}/{name}", required(&fields, "AuthMethod")?));
    fields.remove("Name");
    fields.insert("ID".to_owned(), id.object_name().into());
    Ok((id, Content::Object(ObjectKind::BindingRule, fields.into())))
}

/// Text of a field, or the content of the file that the field with the suffix `File` names.
fn content(fields: &Fields, name: &str, attachment: Option<Vec<u8>>) -> Result<Vec<u8>, String> {
    match (fields.get(name).and_then(Value::as_str), attachment) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(bytes)) => Ok(bytes),
        (Some(_), Some(_)) => Err(format!("give `{name}` or `{name}File`, not both")),
        (None, None) => Err(format!("`{name}` or `{name}File` is missing")),
    }
}

pub(super) fn required<'a>(fields: &'a Fields, name: &str) -> Result<&'a str, String> {
    let text = fields.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    text.ok_or_else(|| format!("`{name}` is missing"))
}

impl Item {
    /// Policies, roles and auth methods that it names.
    pub(super) fn references(&self) -> Vec<ItemId> {
        let Content::Object(_, fields) = &self.content else {
            return Vec::new();
        };
        if let (Kind::Role, Some(role)) = (self.id.kind, read::<Role>(fields)) {
            let named = role.policies.iter().filter(|link| !link.name.is_empty());
            return named.map(|link| ItemId::new(Kind::Policy, &link.name)).collect();
        }
        let (Kind::BindingRule, Some(rule)) = (self.id.kind, read::<BindingRule>(fields)) else {
            return Vec::new();
        };
        let bound = Kind::parse(&rule.bind_type).map(|kind| ItemId::new(kind, &rule.bind_name));
        bound.into_iter().chain([ItemId::new(Kind::AuthMethod, &rule.auth_method)]).collect()
    }
}

/// Reads the fields of an object that have the right type. The cluster refuses the others.
fn read<T: DeserializeOwned>(fields: &Value) -> Option<T> {
    Reader::LENIENT.read_all(&fields.clone().into()).0.map(|(object, _)| object)
}

impl ItemId {
    /// Name or id under which the cluster has the object.
    pub(super) fn object_name(&self) -> String {
        let Some((_, name)) = self.name.split_once('/').filter(|_| self.kind == Kind::BindingRule) else {
            return self.name.clone();
        };
        if is_uuid(name) {
            return name.to_ascii_lowercase();
        }
        let hash = hex::encode(Sha256::digest(self.name.as_bytes()));
        [&hash[..8], &hash[8..12], &hash[12..16], &hash[16..20], &hash[20..32]].join("-")
    }
}

impl Place {
    fn new(file: String, item: &Object) -> Self {
        let mut keys = Vec::new();
        let mut open = vec![item];
        while let Some(object) = open.pop() {
            for member in &object.members {
                keys.push((member.key.clone(), member.line));
                open.extend(member.value.objects().into_iter().flatten());
            }
        }
        Self { file, line: item.line, keys }
    }

    /// Puts the place before an error. If the error names a key that the item has once, its line is given.
    pub(crate) fn problem(&self, error: &str) -> String {
        let error = error.trim_start_matches("Request decode failed: ");
        let path = error.split_once(": ").and_then(|(path, _)| path.rsplit('.').next());
        let mut named = path.into_iter().chain(error.split(['"', '`']).skip(1).step_by(2));
        let line = named.find_map(|name| {
            let mut same = self.keys.iter().filter(|(key, _)| folded(key) == folded(name));
            same.next().filter(|_| same.next().is_none()).map(|(_, line)| *line)
        });
        format!("{}: line {}: {error}", self.file, line.unwrap_or(self.line))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: line {}", self.file, self.line)
    }
}
