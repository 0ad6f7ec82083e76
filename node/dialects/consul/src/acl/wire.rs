//! JSON types of the responses.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Serialize;
use sha2::{Digest, Sha256};
use spine_core::{
    TokenWithLinks,
    access::{ANONYMOUS, GovernanceRow, Policy, PolicyLinks, Role, Token},
    codec,
};

use super::{
    super::moment::{self, rfc3339},
    builtin, hash_secret,
    template::TemplatedWire,
};

/// Text in place of a secret. Consul shows it to clients that may read tokens and not write them.
pub(super) const HIDDEN: &str = "<hidden>";

type PolicyRow<'a> = &'a Arc<GovernanceRow<Policy>>;

/// Policy.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PolicyWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    description: &'a str,
    /// Missing in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    datacenters: &'a [Arc<str>],
    hash: String,
    create_index: u64,
    modify_index: u64,
}

impl<'a> PolicyWire<'a> {
    pub(super) fn of(row: &'a GovernanceRow<Policy>) -> Self {
        let policy = &row.content;
        Self {
            id: &policy.id,
            name: &policy.name,
            description: &policy.description,
            rules: Some(&policy.text),
            datacenters: &policy.datacenters,
            hash: content_hash(&(&policy.name, &policy.description, &policy.text, &policy.datacenters)),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }

    /// Policy in a list, without its rules.
    pub(super) fn listed(row: &'a GovernanceRow<Policy>) -> Self {
        Self { rules: None, ..Self::of(row) }
    }
}

/// Role.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RoleWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    description: &'a str,
    #[serde(flatten)]
    links: LinksWire<'a>,
    hash: String,
    create_index: u64,
    modify_index: u64,
}

impl<'a> RoleWire<'a> {
    /// Converts a role. `policy` finds a policy by its id.
    pub(super) fn of(row: &'a GovernanceRow<Role>, policy: impl Fn(&str) -> Option<PolicyRow<'a>>) -> Self {
        let role = &row.content;
        Self {
            id: &role.id,
            name: &role.name,
            description: &role.description,
            links: LinksWire::of(&role.links, policy),
            hash: content_hash(&(&role.name, &role.description, &role.links)),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

/// Token.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TokenWire<'a> {
    #[serde(rename = "AccessorID")]
    accessor: &'a str,
    #[serde(rename = "SecretID")]
    secret: &'a str,
    description: &'a str,
    #[serde(flatten)]
    links: LinksWire<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<LinkWire<'a>>,
    local: bool,
    /// Auth method of the login that created the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    auth_method: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration_time: Option<String>,
    create_time: String,
    hash: String,
    create_index: u64,
    modify_index: u64,
}

impl<'a> TokenWire<'a> {
    /// Converts a token. Only the hash of its secret is stored, so the secret is shown if it is the given
    /// one.
    pub(super) fn of(view: &'a TokenWithLinks, secret: &'a str) -> Self {
        let TokenWithLinks { token: row, roles, .. } = view;
        let token = &row.content;
        Self {
            accessor: token.spelled_accessor.as_ref().unwrap_or(&token.accessor),
            secret: shown_secret(token, secret),
            description: &token.description,
            links: LinksWire::of(&token.links, |id| builtin::policy_of(view, id)),
            roles: roles
                .iter()
                .map(|row| LinkWire { id: &row.content.id, name: &row.content.name })
                .collect(),
            local: token.local,
            auth_method: token.origin.as_ref().map(|origin| &*origin.method),
            expiration_time: token.expires.map(rfc3339),
            create_time: rfc3339(token.created),
            hash: content_hash(&(&token.description, &token.links, &token.roles, token.local)),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

/// Secret of a token if it is the given one, otherwise the text in its place.
pub(super) fn shown_secret<'a>(token: &Token, secret: &'a str) -> &'a str {
    if *token.accessor == *ANONYMOUS {
        crate::call::NO_SECRET
    } else if token.secret == hash_secret(secret) {
        secret
    } else {
        HIDDEN
    }
}

/// Token with everything that it refers to, for `?expanded`.
#[derive(Serialize)]
pub(super) struct ExpandedWire<'a> {
    #[serde(rename = "ExpandedPolicies")]
    pub(super) policies: Vec<PolicyWire<'a>>,
    #[serde(rename = "ExpandedRoles")]
    pub(super) roles: Vec<RoleWire<'a>>,
    /// Always `null`, because there are no namespaces.
    #[serde(rename = "NamespaceDefaultPolicyIDs")]
    pub(super) namespace_policies: Option<()>,
    /// Always `null`, because there are no namespaces.
    #[serde(rename = "NamespaceDefaultRoleIDs")]
    pub(super) namespace_roles: Option<()>,
    /// Decision about names without a rule.
    #[serde(rename = "AgentACLDefaultPolicy")]
    pub(super) default_policy: &'static str,
    /// Decision if the credentials can't be read.
    #[serde(rename = "AgentACLDownPolicy")]
    pub(super) down_policy: &'static str,
    /// Node of the server that responds.
    #[serde(rename = "ResolvedByAgent")]
    pub(super) agent: &'a str,
    #[serde(flatten)]
    pub(super) token: TokenWire<'a>,
}

/// Response to `acl/bootstrap`, with the secret in the field of older releases, too.
#[derive(Serialize)]
pub(super) struct BootstrapWire<'a> {
    #[serde(rename = "ID")]
    pub(super) secret: &'a str,
    #[serde(flatten)]
    pub(super) token: TokenWire<'a>,
}

/// Policies and identities of a token or a role.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinksWire<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies: Vec<LinkWire<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_identities: Vec<ServiceWire<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    node_identities: Vec<NodeWire<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    templated_policies: Vec<TemplatedWire<'a>>,
}

impl<'a> LinksWire<'a> {
    /// Converts links. Those to removed policies are left out.
    fn of(links: &'a PolicyLinks, policy: impl Fn(&str) -> Option<PolicyRow<'a>>) -> Self {
        let policies = links.policies.iter().filter_map(|id| policy(id));
        let services = links.services.iter().map(|identity| ServiceWire {
            service_name: &identity.service,
            datacenters: &identity.datacenters,
        });
        let nodes = links
            .nodes
            .iter()
            .map(|identity| NodeWire { node_name: &identity.node, datacenter: &identity.datacenter });
        Self {
            policies: policies.map(|row| LinkWire { id: &row.content.id, name: &row.content.name }).collect(),
            service_identities: services.collect(),
            node_identities: nodes.collect(),
            templated_policies: links.templates.iter().map(TemplatedWire::of).collect(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinkWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceWire<'a> {
    service_name: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    datacenters: &'a [Arc<str>],
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeWire<'a> {
    node_name: &'a str,
    datacenter: &'a str,
}

/// State of the replication from another datacenter. There is none.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ReplicationWire {
    enabled: bool,
    running: bool,
    source_datacenter: &'static str,
    replication_type: &'static str,
    replicated_index: u64,
    replicated_role_index: u64,
    replicated_token_index: u64,
    last_success: &'static str,
    last_error: &'static str,
    last_error_message: &'static str,
}

impl Default for ReplicationWire {
    fn default() -> Self {
        Self {
            enabled: false,
            running: false,
            source_datacenter: "",
            replication_type: "",
            replicated_index: 0,
            replicated_role_index: 0,
            replicated_token_index: 0,
            last_success: moment::ZERO,
            last_error: moment::ZERO,
            last_error_message: "",
        }
    }
}

/// Hash by which clients see that a row has changed.
fn content_hash(content: &impl Serialize) -> String {
    STANDARD.encode(Sha256::digest(codec::encode_row(content)))
}
