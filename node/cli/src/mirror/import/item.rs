//! Converts Consul's answers to items: bodies for Spine, with what each of them needs.
//!
//! A field that isn't known here stays in its body. So the cluster refuses the item, and nothing is dropped
//! silently.

use std::{collections::BTreeMap, fmt};

use serde_json::{Value, json};
use spine_client::proto::ObjectKind;
use spine_core::{
    ConfigKind,
    access::{ANONYMOUS, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
};
use spine_mirror::{Definitions, Unread};

use super::{intentions, rules, spelling};
use crate::HIDDEN;

/// Fields that hold secrets, as JSON pointers.
const SECRETS: [&str; 4] = ["/SecretID", "/Token", "/PrivateKey", "/Config/OIDCClientSecret"];
/// Fields that Consul computes.
const COMPUTED: [&str; 5] = ["CreateIndex", "ModifyIndex", "Hash", "CreateTime", "Status"];
/// Name of an item that stands for all those that couldn't be read.
pub(super) const UNREAD: &str = "(unread)";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Object(ObjectKind),
    Config(ConfigKind),
}

impl Kind {
    pub(super) const POLICY: Self = Self::Object(ObjectKind::Policy);
    pub(super) const ROLE: Self = Self::Object(ObjectKind::Role);
    pub(super) const TOKEN: Self = Self::Object(ObjectKind::Token);
    pub(super) const AUTH_METHOD: Self = Self::Object(ObjectKind::AuthMethod);
    pub(super) const BINDING_RULE: Self = Self::Object(ObjectKind::BindingRule);
    pub(super) const QUERY: Self = Self::Object(ObjectKind::PreparedQuery);
    pub(super) const INTENTIONS: Self = Self::Config(ConfigKind::ServiceIntentions);

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Object(ObjectKind::Policy) => "policy",
            Self::Object(ObjectKind::Role) => "role",
            Self::Object(ObjectKind::Token) => "token",
            Self::Object(ObjectKind::AuthMethod) => "auth-method",
            Self::Object(ObjectKind::BindingRule) => "binding-rule",
            Self::Object(ObjectKind::PreparedQuery) => "prepared-query",
            Self::Object(ObjectKind::Unspecified) => "object",
            Self::Config(kind) => kind.as_str(),
        }
    }
}

/// Kind and name of an item. Tokens, binding rules and prepared queries are named by their ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ItemId {
    pub(super) kind: Kind,
    pub(super) name: String,
}

impl ItemId {
    pub(super) fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }
}

impl fmt::Display for ItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.name)
    }
}

/// One object or config entry. It has no `Debug`, because its body may contain secrets.
pub(super) struct Item {
    pub(super) id: ItemId,
    pub(super) body: Value,
    /// Items without which it must not be imported.
    pub(super) needs: Vec<ItemId>,
    /// Reason why it can't be imported, as far as that shows without the cluster.
    pub(super) obstacle: Option<String>,
}

impl Item {
    pub(super) fn new(kind: Kind, name_field: &str, mut body: Value) -> Self {
        if let Some(fields) = body.as_object_mut() {
            fields.retain(|name, _| !COMPUTED.contains(&name.as_str()));
        }
        // In config entries an empty object may have a meaning, such as a subset without a filter.
        if matches!(kind, Kind::Object(_)) {
            remove_unset(&mut body);
        }
        Self { id: ItemId::new(kind, text(&body[name_field])), body, needs: Vec::new(), obstacle: None }
    }

    pub(super) fn refuse(&mut self, reason: impl Into<String>) {
        self.obstacle.get_or_insert_with(|| reason.into());
    }

    /// Name for people. An id comes with the words by which they know the item.
    pub(super) fn label(&self) -> String {
        let field = match self.id.kind {
            Kind::TOKEN => "Description",
            Kind::BINDING_RULE => "AuthMethod",
            Kind::QUERY => "Name",
            _ => return self.id.name.clone(),
        };
        match text(&self.body[field]) {
            "" => self.id.name.clone(),
            words => format!("{} ({})", self.id.name, self.without_secrets(words)),
        }
    }

    pub(super) fn without_secrets(&self, message: &str) -> String {
        let secrets = SECRETS.iter().filter_map(|pointer| self.body.pointer(pointer)?.as_str());
        let secrets = secrets.filter(|secret| !secret.is_empty());
        secrets.fold(message.to_owned(), |message, secret| message.replace(secret, HIDDEN))
    }
}

/// Names of the two registries' datacenters.
#[derive(Clone, Copy)]
struct Datacenters<'a> {
    consul: &'a str,
    spine: &'a str,
}

/// Converts everything. An item comes after those that it needs, except that an auth method comes before its
/// binding rules.
pub(super) fn all(found: Definitions, datacenter: &str) -> Vec<Item> {
    let datacenters = Datacenters { consul: &found.datacenter, spine: datacenter };
    let policies = found.policies.into_iter().filter(|policy| !is_builtin(policy));
    let mut items: Vec<_> = policies.map(|policy| Item::new(Kind::POLICY, "Name", policy)).collect();
    items.extend(found.roles.into_iter().map(|role| Item::new(Kind::ROLE, "Name", role)));
    items.extend(found.tokens.into_iter().map(token));
    for item in &mut items {
        link(item);
        check_datacenters(item, datacenters);
        rules::refuse_ignored(item, found.release);
    }
    let rules: Vec<_> = found.binding_rules.into_iter().map(|rule| binding_rule(rule, &items)).collect();
    for method in found.auth_methods {
        let mut method = Item::new(Kind::AUTH_METHOD, "Name", method);
        // Spine stores no such secret. Its servers ask Kubernetes with a token of their own.
        if let Some(config) = method.body.get_mut("Config") {
            take(config, "ServiceAccountJWT");
        }
        // A login gets the sum of all rules that match, and one of them may bring a deny.
        let own = rules.iter().filter(|rule| rule.needs.contains(&method.id));
        method.needs = own.map(|rule| rule.id.clone()).collect();
        items.push(method);
    }
    items.extend(rules);
    let tokens = items.iter().filter(|item| item.id.kind == Kind::TOKEN);
    let tokens: BTreeMap<_, _> = tokens.map(|token| (text(&token.body["SecretID"]), &token.id)).collect();
    let queries: Vec<_> =
        found.prepared_queries.into_iter().map(|query| prepared_query(query, &tokens)).collect();
    items.extend(queries);
    items.extend(found.unread.into_iter().flat_map(unread));
    for entry in found.config_entries {
        let kind = ConfigKind::parse(text(&entry["Kind"])).unwrap_or_default();
        items.push(Item::new(Kind::Config(kind), "Name", entry));
    }
    items.extend(intentions::by_destination(found.intentions));
    spelling::refuse_ambiguous(&mut items, &found.services, &found.nodes);
    intentions::tie_wildcard(&mut items);
    items
}

/// True for a policy, or a link to one, that Spine has by itself.
fn is_builtin(policy: &Value) -> bool {
    [GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY].contains(&text(&policy["ID"]))
}

fn token(body: Value) -> Item {
    let mut token = Item::new(Kind::TOKEN, "AccessorID", body);
    let has = |field: &str| token.body.get(field).is_some();
    if has("AuthMethod") {
        token.refuse("a login has created it, and no logout would end it here: its holder must log in again");
    } else if has("Rules") || has("Legacy") || token.id.name.is_empty() {
        token.refuse("it is a legacy token: give it policies with `consul acl token update -upgrade-legacy`");
    } else if token.id.name == ANONYMOUS {
        take(&mut token.body, "SecretID");
    } else if token.body["SecretID"] == HIDDEN {
        token.refuse("Consul hides its secret: import with a token that has acl = \"write\"");
    }
    token
}

/// Makes an item need its policies and roles. It names them, because Spine may have them under other ids.
fn link(item: &mut Item) {
    for (field, kind) in [("Policies", Kind::POLICY), ("Roles", Kind::ROLE)] {
        for link in item.body.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            if kind == Kind::POLICY && is_builtin(link) {
                *link = json!({"ID": link["ID"]});
            } else {
                item.needs.push(ItemId::new(kind, text(&link["Name"])));
                *link = json!({"Name": link["Name"]});
            }
        }
    }
}

/// Refuses an item with rules that hold in only one of the two datacenters.
fn check_datacenters(item: &mut Item, Datacenters { consul, spine }: Datacenters<'_>) {
    let body = &item.body;
    let links = ["ServiceIdentities", "NodeIdentities", "TemplatedPolicies"].map(|field| list(&body[field]));
    let differs = std::iter::once(body).chain(links.into_iter().flatten()).any(|part| {
        let named = || list(&part["Datacenters"]).iter().chain(part.get("Datacenter"));
        named().any(|name| name == consul) != named().any(|name| name == spine)
    });
    if differs {
        item.refuse(format!(
            "it is limited to datacenters, and names only one of Consul's ({consul}) and Spine's ({spine})"
        ));
    }
}

/// A rule needs its auth method, and each role or policy that it may bind.
fn binding_rule(body: Value, others: &[Item]) -> Item {
    let mut rule = Item::new(Kind::BINDING_RULE, "ID", body);
    let (kind, pattern) = (text(&rule.body["BindType"]), text(&rule.body["BindName"]));
    let bound =
        others.iter().filter(|other| other.id.kind.as_str() == kind && may_bind(pattern, &other.id.name));
    rule.needs = bound.map(|other| other.id.clone()).collect();
    rule.needs.push(ItemId::new(Kind::AUTH_METHOD, text(&rule.body["AuthMethod"])));
    rule
}

/// True if a `BindName` may yield a name. Everything from its first variable to its last counts as any text.
pub(super) fn may_bind(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.to_ascii_lowercase(), name.to_ascii_lowercase());
    match (pattern.split_once("${"), pattern.rsplit_once('}')) {
        (Some((start, _)), Some((_, end))) => name.starts_with(start) && name.ends_with(end),
        _ => pattern == name,
    }
}

/// `tokens` has the tokens by their secrets.
fn prepared_query(body: Value, tokens: &BTreeMap<&str, &ItemId>) -> Item {
    let mut query = Item::new(Kind::QUERY, "ID", body);
    if query.body.get("Session").is_some() {
        query.refuse("it ends with a session, and sessions aren't copied");
    }
    match query.body["Token"].as_str() {
        Some(HIDDEN) => query.refuse("Consul hides its token: import with a token that has acl = \"write\""),
        Some(secret) => query.needs.extend(tokens.get(secret).map(|token| (*token).clone())),
        None => {}
    }
    query
}

/// Items that stand for those that the credential may not read.
fn unread(list: Unread) -> Vec<Item> {
    let (kinds, right) = match list {
        Unread::AccessRules => (
            vec![Kind::POLICY, Kind::ROLE, Kind::TOKEN, Kind::AUTH_METHOD, Kind::BINDING_RULE],
            "acl = \"write\"",
        ),
        Unread::PreparedQueries => (vec![Kind::QUERY], "acl = \"write\""),
        Unread::ConfigKind(kind) => (vec![Kind::Config(kind)], "the right to read them"),
        Unread::Services => (
            vec![Kind::Config(ConfigKind::ServiceDefaults), Kind::INTENTIONS],
            "acl = \"read\", and reads all services with their intentions and config entries",
        ),
    };
    let item = |kind| Item {
        id: ItemId::new(kind, UNREAD),
        body: Value::Null,
        needs: Vec::new(),
        obstacle: Some(format!("Consul may hide some: import with a token that has {right}")),
    };
    kinds.into_iter().map(item).collect()
}

/// Removes the fields that say nothing, because releases of Consul differ in them.
fn remove_unset(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_unset),
        Value::Object(fields) => fields.retain(|name, value| {
            // The keys of these maps are the user's.
            if !name.ends_with("Meta") && !name.ends_with("Mappings") {
                remove_unset(value);
            }
            match value {
                Value::Null | Value::Bool(false) => false,
                Value::String(text) if name == "Namespace" || name == "Partition" => {
                    !matches!(text.as_str(), "" | "default")
                }
                Value::String(text) => !text.is_empty(),
                Value::Array(elements) => !elements.is_empty(),
                Value::Object(fields) => !fields.is_empty(),
                Value::Bool(true) | Value::Number(_) => true,
            }
        }),
        _ => {}
    }
}

pub(super) fn take(body: &mut Value, field: &str) -> Option<Value> {
    body.as_object_mut()?.remove(field)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
