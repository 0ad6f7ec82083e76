//! Converts Consul's answers to items: bodies for Spine, with what each of them needs.
//!
//! A field that isn't known here stays in its body. So the cluster refuses the item, and nothing is dropped
//! silently.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use spine_core::{
    ConfigKind,
    access::{ANONYMOUS, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
};
use spine_mirror::{Definitions, Unread};
use spine_model::{
    ErrorKind, Reader,
    objects::{BindingRule, Definition, Link, Links, Policy, PreparedQuery, Role, Token},
};

use super::{intentions, rules, spelling};
use crate::{
    HIDDEN,
    items::{ItemId, Kind},
};

/// Fields that hold secrets, as JSON pointers.
const SECRETS: [&str; 4] = ["/SecretID", "/Token", "/PrivateKey", "/Config/OIDCClientSecret"];
/// Fields that Consul computes.
const COMPUTED: [&str; 5] = ["CreateIndex", "ModifyIndex", "Hash", "CreateTime", "Status"];
/// Name of an item that stands for all those that couldn't be read.
pub(super) const UNREAD: &str = "(unread)";

/// One object or config entry. It has no `Debug`, because its body may contain secrets.
pub(super) struct Item {
    pub(super) id: ItemId,
    /// Fields as they are sent, also unknown ones.
    pub(super) body: Value,
    /// Known fields of an object, as Consul has them.
    pub(super) object: Option<Definition>,
    /// Items without which it must not be imported.
    pub(super) needs: Vec<ItemId>,
    /// Reason why it can't be imported, as far as that shows without the cluster.
    pub(super) obstacle: Option<String>,
}

impl Item {
    pub(super) fn config_entry(kind: Kind, body: Value) -> Self {
        let id = ItemId::spelled(kind, text(&body["Name"]));
        Self { id, body: without_computed(body), object: None, needs: Vec::new(), obstacle: None }
    }

    fn object<T: DeserializeOwned + Default>(kind: Kind, variant: fn(T) -> Definition, body: Value) -> Self {
        let mut body = without_computed(body);
        // Not in config entries: there an empty object may have a meaning, such as a subset without a filter.
        remove_unset(&mut body);
        let (object, errors) = Reader::LENIENT.read_all::<T>(&body.clone().into());
        let object = variant(object.unwrap_or_default().0);
        let name = match &object {
            Definition::Policy(_) | Definition::Role(_) | Definition::Team(_) => object.name().to_owned(),
            Definition::Token(token) => token.accessor_id.clone(),
            Definition::AuthMethod(_) | Definition::BindingRule(_) | Definition::PreparedQuery(_) => {
                object.id()
            }
        };
        // The cluster decides on unknown fields, because it may be newer than this program.
        let wrong = errors.iter().find(|error| !matches!(error.kind, ErrorKind::Unknown { .. }));
        let obstacle = wrong.map(spine_model::Error::without_value);
        Self { id: ItemId { kind, name }, body, object: Some(object), needs: Vec::new(), obstacle }
    }

    /// Policies and identities of a role or a token.
    pub(super) fn links(&self) -> Option<Links<'_>> {
        match self.object.as_ref()? {
            Definition::Role(role) => Some(role.links()),
            Definition::Token(token) => Some(token.links()),
            _ => None,
        }
    }

    pub(super) fn refuse(&mut self, reason: impl Into<String>) {
        self.obstacle.get_or_insert_with(|| reason.into());
    }

    /// Name for people. An id comes with the words by which they know the item.
    pub(super) fn label(&self) -> String {
        let words = match &self.object {
            Some(
                Definition::Token(Token { description: words, .. })
                | Definition::BindingRule(BindingRule { auth_method: words, .. })
                | Definition::PreparedQuery(PreparedQuery { name: words, .. }),
            ) => words.as_str(),
            _ => "",
        };
        match words {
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
    let policies =
        found.policies.into_iter().map(|policy| Item::object(Kind::Policy, Definition::Policy, policy));
    let mut items: Vec<_> = policies.collect();
    items.retain(|item| !item.object.as_ref().is_some_and(|policy| is_builtin(&policy.id())));
    items.extend(found.roles.into_iter().map(|role| Item::object(Kind::Role, Definition::Role, role)));
    items.extend(found.tokens.into_iter().map(token));
    for item in &mut items {
        link(item);
        check_datacenters(item, datacenters);
        rules::refuse_ignored(item, found.release);
    }
    let rules: Vec<_> = found.binding_rules.into_iter().map(|rule| binding_rule(rule, &items)).collect();
    for method in found.auth_methods {
        let mut method = Item::object(Kind::AuthMethod, Definition::AuthMethod, method);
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
    let tokens = items.iter().filter_map(|item| match &item.object {
        Some(Definition::Token(token)) if item.id.name != ANONYMOUS => {
            Some((token.secret_id.as_str(), &item.id))
        }
        _ => None,
    });
    let tokens: BTreeMap<_, _> = tokens.collect();
    let queries: Vec<_> =
        found.prepared_queries.into_iter().map(|query| prepared_query(query, &tokens)).collect();
    items.extend(queries);
    items.extend(found.unread.into_iter().flat_map(unread));
    for entry in found.config_entries {
        let kind = ConfigKind::parse(text(&entry["Kind"])).unwrap_or_default();
        items.push(Item::config_entry(Kind::Config(kind), entry));
    }
    items.extend(intentions::by_destination(found.intentions));
    spelling::refuse_ambiguous(&mut items, &found.services, &found.nodes);
    intentions::tie_wildcard(&mut items);
    intentions::refuse_extensions(&mut items);
    items
}

/// True for the id of a policy that Spine has by itself.
fn is_builtin(id: &str) -> bool {
    [GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY].contains(&id)
}

fn token(body: Value) -> Item {
    let mut token = Item::object(Kind::Token, Definition::Token, body);
    let Some(Definition::Token(Token { auth_method, secret_id, .. })) = &token.object else { return token };
    let has = |field: &str| token.body.get(field).is_some();
    if !auth_method.is_empty() {
        token.refuse("a login has created it, and no logout would end it here: its holder must log in again");
    } else if has("Rules") || has("Legacy") || token.id.name.is_empty() {
        token.refuse("it is a legacy token: give it policies with `consul acl token update -upgrade-legacy`");
    } else if token.id.name == ANONYMOUS {
        take(&mut token.body, "SecretID");
    } else if secret_id == HIDDEN {
        token.refuse("Consul hides its secret: import with a token that has acl = \"write\"");
    }
    token
}

/// Makes an item need its policies and roles. It names them, because Spine may have them under other ids.
fn link(item: &mut Item) {
    let (policies, roles) = match &item.object {
        Some(Definition::Role(Role { policies, .. })) => (policies, &[][..]),
        Some(Definition::Token(Token { policies, roles, .. })) => (policies, &roles[..]),
        _ => return,
    };
    for (field, kind, links) in [("Policies", Kind::Policy, &policies[..]), ("Roles", Kind::Role, roles)] {
        let named = links.iter().map(|Link { id, name }| {
            if kind == Kind::Policy && is_builtin(id) {
                return json!(Link::to(id));
            }
            item.needs.push(ItemId::spelled(kind, name));
            json!(Link::named(name))
        });
        let named = named.collect();
        if let Some(sent) = item.body.get_mut(field).filter(|_| !links.is_empty()) {
            *sent = named;
        }
    }
}

/// Refuses an item with rules that hold in only one of the two datacenters.
fn check_datacenters(item: &mut Item, Datacenters { consul, spine }: Datacenters<'_>) {
    let own = match &item.object {
        Some(Definition::Policy(Policy { datacenters, .. })) => Some(&datacenters[..]),
        _ => None,
    };
    let linked = item.links().into_iter().flat_map(Links::datacenters).map(|(_, _, named)| named);
    let has = |named: &[String], datacenter: &str| named.iter().any(|name| name == datacenter);
    let differs = own.into_iter().chain(linked).any(|named| has(named, consul) != has(named, spine));
    if differs {
        item.refuse(format!(
            "it is limited to datacenters, and names only one of Consul's ({consul}) and Spine's ({spine})"
        ));
    }
}

/// A rule needs its auth method, and each role or policy that it may bind.
fn binding_rule(body: Value, others: &[Item]) -> Item {
    let mut item = Item::object(Kind::BindingRule, Definition::BindingRule, body);
    if let Some(Definition::BindingRule(rule)) = &item.object {
        let is_bound =
            |id: &&ItemId| id.kind.as_str() == rule.bind_type && may_bind(&rule.bind_name, &id.name);
        item.needs = others.iter().map(|other| &other.id).filter(is_bound).cloned().collect();
        item.needs.push(ItemId::spelled(Kind::AuthMethod, &rule.auth_method));
    }
    item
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
    let mut query = Item::object(Kind::PreparedQuery, Definition::PreparedQuery, body);
    let Some(Definition::PreparedQuery(PreparedQuery { session, token, .. })) = &query.object else {
        return query;
    };
    if !session.is_empty() {
        query.refuse("it ends with a session, and sessions aren't copied");
    } else if token == HIDDEN {
        query.refuse("Consul hides its token: import with a token that has acl = \"write\"");
    } else if !token.is_empty() {
        query.needs.extend(tokens.get(token.as_str()).map(|token| (*token).clone()));
    }
    query
}

/// Items that stand for those that the credential may not read.
fn unread(list: Unread) -> Vec<Item> {
    let (kinds, right) = match list {
        Unread::AccessRules => (
            vec![Kind::Policy, Kind::Role, Kind::Token, Kind::AuthMethod, Kind::BindingRule],
            "acl = \"write\"",
        ),
        Unread::PreparedQueries => (vec![Kind::PreparedQuery], "acl = \"write\""),
        Unread::ConfigKind(kind) => (vec![Kind::Config(kind)], "the right to read them"),
        Unread::Services => (
            vec![Kind::Config(ConfigKind::ServiceDefaults), Kind::INTENTIONS],
            "acl = \"read\", and reads all services with their intentions and config entries",
        ),
    };
    let item = |kind| Item {
        id: ItemId::spelled(kind, UNREAD),
        body: Value::Null,
        object: None,
        needs: Vec::new(),
        obstacle: Some(format!("Consul may hide some: import with a token that has {right}")),
    };
    kinds.into_iter().map(item).collect()
}

fn without_computed(mut body: Value) -> Value {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|name, _| !COMPUTED.contains(&name.as_str()));
    }
    body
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
