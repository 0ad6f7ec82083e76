//! Items that the files define, checked as far as that is possible without the cluster.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use spine_client::proto::{self as v1, ObjectKind};
use spine_core::{Command, ConfigEntry, ConfigKind, ConfigUpdate, Guard, limits, stored::ConfigChange};
use spine_model::{
    Ignored, Reader, config_entry,
    names::folded,
    objects::{
        self, AuthMethod, BindingRule, Link, MethodConfig, Policy, PreparedQuery, Role, Team, is_uuid,
    },
    syntax::Object,
};

use super::{
    document::Document,
    external,
    fields::{self, WrongItem, required},
    record,
};
pub(super) use crate::items::{ItemId, Kind};

/// Item with its definition.
pub(crate) struct Item {
    pub(crate) id: ItemId,
    pub(crate) content: Content,
    pub(crate) place: Place,
    /// True if its content is that of a file from elsewhere on the machine, which a diff must not print.
    pub(super) is_attachment_foreign: bool,
    /// Fields of an instance or its checks that have no effect.
    pub(crate) ignored: Ignored,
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
    for Document { file, kind, object, attachment, is_attachment_foreign } in documents {
        let place = Place::new(file, &object);
        let mut ignored = Ignored::default();
        let defined = define(kind, object, attachment, &mut ignored).map_err(|wrong| match wrong {
            WrongItem::Whole(problem) => problems.push(place.problem(&problem)),
            WrongItem::Fields(errors) => {
                problems.extend(errors.iter().map(|error| format!("{}: {}", place.file, error.in_file())));
            }
        });
        // The instance comes after its node.
        for (id, content) in defined.unwrap_or_default().into_iter().rev() {
            let ignored = std::mem::take(&mut ignored);
            match items.entry(id.clone()) {
                Entry::Vacant(free) => drop(free.insert(Item {
                    id,
                    content,
                    place: place.clone(),
                    is_attachment_foreign,
                    ignored,
                })),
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

/// Fields of a key.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KeyFields {
    name: String,
    value: Option<String>,
    #[serde(rename = "ValueFile")]
    _value_file: String,
    flags: u64,
}

fn define(
    kind: Kind,
    mut block: Object,
    attachment: Option<Vec<u8>>,
    ignored: &mut Ignored,
) -> Result<Vec<(ItemId, Content)>, WrongItem> {
    Ok(vec![match kind {
        Kind::Config(config) => config_entry(config, config_entry::fields_of_block(&block))?,
        Kind::Token => return Err("files define no tokens".to_owned().into()),
        Kind::Key => key(fields::read(block)?.0, attachment)?,
        Kind::Node | Kind::ExternalService => return external::define(block, ignored),
        Kind::BindingRule => binding_rule(block)?,
        Kind::Policy => {
            fields::take_text(&mut block, "RulesFile");
            let (mut policy, _) = fields::read::<Policy>(block)?;
            let rules = content("Rules", policy.rules, attachment)?;
            policy.rules = Some(spine_file::decode(&rules).map_err(|error| format!("`RulesFile`: {error}"))?);
            named(kind, ObjectKind::Policy, policy)?
        }
        Kind::Role => {
            let mut role = with_links::<Role>(block)?;
            by_names(&mut role.policies);
            named(kind, ObjectKind::Role, role)?
        }
        Kind::Team => {
            let mut team = with_links::<Team>(block)?;
            by_names(&mut team.policies);
            named(kind, ObjectKind::Team, team)?
        }
        Kind::AuthMethod => {
            let (mut method, _) = fields::read::<AuthMethod<MethodConfig>>(block)?;
            method.config.iter_mut().try_for_each(check_method_config)?;
            named(kind, ObjectKind::AuthMethod, method)?
        }
        Kind::PreparedQuery => {
            named(kind, ObjectKind::PreparedQuery, fields::read::<PreparedQuery>(block)?.0)?
        }
    }])
}

/// Reads an object whose links to policies may be bare names.
fn with_links<T: DeserializeOwned + Default>(mut block: Object) -> Result<T, WrongItem> {
    block.members.iter_mut().for_each(|member| objects::expand_links(member, Link::named));
    Ok(fields::read(block)?.0)
}

/// Drops the exported ids of the links that have names.
fn by_names(links: &mut [Link]) {
    links.iter_mut().filter(|link| !link.name.is_empty()).for_each(|link| link.id.clear());
}

/// Checks the texts of a configuration, for which the cluster's error would name no field, and joins the blocks
/// of its mappings.
fn check_method_config(config: &mut MethodConfig) -> Result<(), String> {
    for mappings in [&mut config.claim_mappings, &mut config.list_claim_mappings] {
        if let Ok((joined, _)) = Reader::FILE.read::<Map<String, Value>>(&mappings.clone().into())
            && mappings.is_array()
        {
            *mappings = joined.into();
        }
    }
    let texts = [
        ("BoundIssuer", &config.bound_issuer),
        ("OIDCDiscoveryURL", &config.oidc_discovery_url),
        ("OIDCDiscoveryCACert", &config.oidc_discovery_ca_cert),
        ("JWKSURL", &config.jwks_url),
        ("JWKSCACert", &config.jwks_ca_cert),
        ("Host", &config.host),
        ("CACert", &config.ca_cert),
        ("ServiceAccountJWT", &config.service_account_jwt),
    ];
    let wrong = texts.into_iter().find(|(_, value)| !value.is_string() && !value.is_null());
    wrong.map_or(Ok(()), |(name, _)| Err(format!("`{name}` must be a text in quotes")))
}

/// Object that is known by its name. An exported id belongs to one cluster, and the files must fit all.
fn named(
    kind: Kind,
    object: ObjectKind,
    definition: impl serde::Serialize,
) -> Result<(ItemId, Content), String> {
    let mut json = serde_json::json!(definition);
    if let Value::Object(fields) = &mut json {
        fields.remove("ID");
    }
    let id = ItemId::new(kind, required("Name", json["Name"].as_str().unwrap_or_default())?);
    Ok((id, Content::Object(object, json)))
}

fn config_entry(kind: ConfigKind, mut fields: Map<String, Value>) -> Result<(ItemId, Content), String> {
    fields.insert("Kind".to_owned(), kind.as_str().into());
    let json = Value::Object(fields).to_string();
    let entry = config_entry::decode(json.as_bytes()).map_err(|error| error.to_string())?;
    let json = config_entry::encode(&entry);
    let update = ConfigUpdate { change: ConfigChange::Set(entry.clone()), guard: Guard::Always };
    Command::ConfigEntry(Box::new(update)).check().map_err(|rejection| rejection.to_string())?;
    Ok((ItemId::new(Kind::Config(kind), &entry.name), Content::Config(Box::new(entry), json)))
}

fn key(fields: KeyFields, attachment: Option<Vec<u8>>) -> Result<(ItemId, Content), String> {
    let (name, flags) = (required("Name", &fields.name)?, fields.flags);
    let value = content("Value", fields.value, attachment)?;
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
fn binding_rule(mut block: Object) -> Result<(ItemId, Content), WrongItem> {
    let label = fields::take_text(&mut block, "Name").unwrap_or_default();
    let (mut rule, _) = fields::read::<BindingRule>(block)?;
    let name = required("Name", if rule.id.is_empty() { &label } else { &rule.id })?;
    let id =
        ItemId::new(Kind::BindingRule, &format!("{}/{name}", required("AuthMethod", &rule.auth_method)?));
    rule.id = id.object_name();
    Ok((id, Content::Object(ObjectKind::BindingRule, serde_json::json!(rule))))
}

/// Text of a field, or the content of the file that the field with the suffix `File` names.
fn content(name: &str, text: Option<String>, attachment: Option<Vec<u8>>) -> Result<Vec<u8>, String> {
    match (text, attachment) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(bytes)) => Ok(bytes),
        (Some(_), Some(_)) => Err(format!("give `{name}` or `{name}File`, not both")),
        (None, None) => Err(format!("`{name}` or `{name}File` is missing")),
    }
}

impl Item {
    /// Policies, roles and auth methods that it names.
    pub(super) fn references(&self) -> Vec<ItemId> {
        let Content::Object(_, fields) = &self.content else {
            return Vec::new();
        };
        // A team names its policies as a role does.
        if let (Kind::Role | Kind::Team, Some(role)) = (self.id.kind, read::<Role>(fields)) {
            let named = role.policies.iter().filter(|link| !link.name.is_empty());
            return named.map(|link| ItemId::new(Kind::Policy, &link.name)).collect();
        }
        let (Kind::BindingRule, Some(rule)) = (self.id.kind, read::<BindingRule>(fields)) else {
            return Vec::new();
        };
        let bound = Kind::parse(&rule.bind_type).filter(|kind| matches!(kind, Kind::Policy | Kind::Role));
        let bound = bound.map(|kind| ItemId::new(kind, &rule.bind_name));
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
