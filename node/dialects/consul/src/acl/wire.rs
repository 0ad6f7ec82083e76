//! JSON types of the responses that are more than an object.

use serde::Serialize;
use spine_model::{
    moment,
    objects::{Policy, Role, Stored, Token},
};

/// Token with everything that it refers to, for `?expanded`.
#[derive(Serialize)]
pub(super) struct ExpandedWire<'a> {
    #[serde(rename = "ExpandedPolicies")]
    pub(super) policies: Vec<Stored<Policy>>,
    #[serde(rename = "ExpandedRoles")]
    pub(super) roles: Vec<Stored<Role>>,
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
    pub(super) token: Stored<Token>,
}

/// Response to `acl/bootstrap`, with the secret in the field of older releases, too.
#[derive(Serialize)]
pub(super) struct BootstrapWire<'a> {
    #[serde(rename = "ID")]
    pub(super) secret: &'a str,
    #[serde(flatten)]
    pub(super) token: Stored<Token>,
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
