//! Objects that operators administer: teams, policies, roles, tokens, auth methods, binding rules and
//! prepared queries.
//!
//! Each type is both the body of a request and, within [`Stored`], the response. The types have no `Debug`,
//! because some contain secrets.

mod access;
mod login;
mod prepared_query;
mod team;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{
    access::{Link, Links, NodeIdentity, Policy, Role, ServiceIdentity, TemplatedPolicy, Token, Variables},
    login::{AuthMethod, BindingRule, MethodConfig},
    prepared_query::{Failover, FailoverTarget, PreparedQuery, QueryDns, QueryService, QueryTemplate},
    team::Team,
};
use crate::{
    Error, Ignored, Reader, Segment, names,
    syntax::{self, Member, Node},
};

/// Text in place of a secret, which is stored nowhere.
pub const HIDDEN: &str = "<hidden>";
/// Secret that Consul shows for the anonymous token, which has none. Clients send it to ask without a token.
pub const NO_SECRET: &str = "anonymous";

/// Object of any kind.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub enum Definition {
    /// Policy.
    Policy(Policy),
    /// Role.
    Role(Role),
    /// Token.
    Token(Token),
    /// Auth method.
    AuthMethod(AuthMethod),
    /// Binding rule.
    BindingRule(BindingRule),
    /// Prepared query.
    PreparedQuery(PreparedQuery),
    /// Team.
    Team(Team),
}

/// Object with the fields that the cluster assigns. A response is read with `serde_json`, not with a [`Reader`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Stored<T> {
    /// The object.
    #[serde(flatten)]
    pub object: T,
    /// Hash by which clients see that a policy, a role or a token has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Index of its creation.
    pub create_index: u64,
    /// Index of its last change.
    pub modify_index: u64,
}

/// Functions that all kinds of objects have.
pub trait Object: Default + Serialize + DeserializeOwned {
    /// Its id, or the accessor id of a token. `None` if the kind has only names.
    fn id_mut(&mut self) -> Option<&mut String>;

    /// Its name. `None` if the kind has only ids.
    fn name_mut(&mut self) -> Option<&mut String>;

    /// Adds the fields that are accepted and change nothing in the cluster with this datacenter.
    fn add_ignored_fields(&self, _datacenter: &str, _ignored: &mut Ignored) {}

    /// Reads JSON that people write. An unknown field is an error, because a misspelt one would silently be
    /// left empty. A link may be a bare name or id.
    fn read_strictly(json: &str) -> Result<Self, Error> {
        read_strictly(json)
    }
}

impl Definition {
    /// Id as the tables have it. That of an auth method is its name. A token shows its accessor id as it was
    /// spelled, and this is that id in lower case.
    pub fn id(&self) -> String {
        match self {
            Self::Token(token) => token.accessor_id.to_ascii_lowercase(),
            Self::Policy(Policy { id, .. })
            | Self::Role(Role { id, .. })
            | Self::Team(Team { id, .. })
            | Self::AuthMethod(AuthMethod { name: id, .. })
            | Self::BindingRule(BindingRule { id, .. })
            | Self::PreparedQuery(PreparedQuery { id, .. }) => id.clone(),
        }
    }

    /// Name. Empty if it has none.
    pub fn name(&self) -> &str {
        match self {
            Self::Policy(Policy { name, .. })
            | Self::Role(Role { name, .. })
            | Self::Team(Team { name, .. })
            | Self::AuthMethod(AuthMethod { name, .. })
            | Self::PreparedQuery(PreparedQuery { name, .. }) => name,
            Self::Token(_) | Self::BindingRule(_) => "",
        }
    }

    /// See [`Object::add_ignored_fields`].
    pub fn add_ignored_fields(&self, datacenter: &str, ignored: &mut Ignored) {
        match self {
            Self::Policy(policy) => policy.add_ignored_fields(datacenter, ignored),
            Self::Role(role) => role.add_ignored_fields(datacenter, ignored),
            Self::Team(team) => team.add_ignored_fields(datacenter, ignored),
            Self::Token(token) => token.add_ignored_fields(datacenter, ignored),
            Self::AuthMethod(method) => method.add_ignored_fields(datacenter, ignored),
            Self::BindingRule(rule) => rule.add_ignored_fields(datacenter, ignored),
            Self::PreparedQuery(query) => query.add_ignored_fields(datacenter, ignored),
        }
    }
}

impl<T> Stored<T> {
    /// Converts the object, and keeps the rest.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Stored<U> {
        let Self { object, hash, create_index, modify_index } = self;
        Stored { object: convert(object), hash, create_index, modify_index }
    }
}

/// True if a text is a UUID in the form that Consul accepts.
pub fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|c| c == b'-' || c.is_ascii_hexdigit())
}

fn read_strictly<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    let mut node = syntax::from_json(json.as_bytes()).map_err(<Error as serde::de::Error>::custom)?;
    if let Node::Object(object) = &mut node {
        object.members.iter_mut().for_each(|member| expand_links(member, Link::to));
    }
    let read = Reader::STRICT.read(&node).map_err(|mut error| {
        // The command line merges lists of several sources, so a position would mislead.
        error.path.0.retain(|segment| matches!(segment, Segment::Name(_)));
        error
    });
    let (object, ignored) = read?;
    ignored.fields().first().cloned().map_or(Ok(object), Err)
}

/// Turns `Policies = ["web"]` into `Policies = [{ Name = "web" }]`. `to_link` converts each text.
pub fn expand_links(member: &mut Member, to_link: fn(&str) -> Link) {
    let has_links = ["Policies", "Roles"].iter().any(|name| names::is_same(name, &member.key));
    let (true, Node::List(links)) = (has_links, &mut member.value) else { return };
    for link in links {
        if let Node::Scalar(Value::String(text)) = link {
            *link = serde_json::json!(to_link(text)).into();
        }
    }
}
