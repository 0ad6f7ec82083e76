//! Policies, roles and tokens.

use serde::{Deserialize, Deserializer, Serialize, de::IgnoredAny};
use spine_core::WallTime;

use super::{Object, is_uuid};
use crate::{Ignored, NoEffect, Unread, duration::GoDuration, moment};

/// Named set of access rules.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Policy {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Description, for people.
    pub description: String,
    /// Text of the [rules](crate::rules). Missing in Consul's lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<String>,
    /// Datacenters in which the rules hold. Empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<String>,
}

/// Named set of policies and identities.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Role {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Description, for people.
    pub description: String,
    /// Policies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Link>,
    /// Services as which the holder may register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_identities: Vec<ServiceIdentity>,
    /// Nodes as which the holder may register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_identities: Vec<NodeIdentity>,
    /// Built-in templates of policies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated_policies: Vec<TemplatedPolicy>,
}

/// Credential with policies, roles and identities.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Token {
    /// Id, which isn't secret.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// Secret, or [`HIDDEN`](super::HIDDEN).
    #[serde(rename = "SecretID")]
    pub secret_id: String,
    /// Description, for people.
    pub description: String,
    /// Policies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Link>,
    /// Services as which the holder may register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_identities: Vec<ServiceIdentity>,
    /// Nodes as which the holder may register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_identities: Vec<NodeIdentity>,
    /// Built-in templates of policies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated_policies: Vec<TemplatedPolicy>,
    /// Roles.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Link>,
    /// Name of the team to which it belongs. Such a token has no policies, roles or identities.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub team: String,
    /// Text of the [rules](crate::rules) of a team's token. Without any, a new token has all rights of its team, and a
    /// stored one keeps its rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub team_rules: Option<String>,
    /// Consul's mark of a token for one datacenter.
    pub local: bool,
    /// Auth method of the login that created it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub auth_method: String,
    /// Time of its expiry.
    #[serde(with = "moment::optional", skip_serializing_if = "Option::is_none")]
    pub expiration_time: Option<WallTime>,
    /// Time until a new token expires. Zero for never.
    #[serde(rename = "ExpirationTTL", skip_serializing_if = "GoDuration::is_zero")]
    pub expiration_ttl: GoDuration,
    /// Time of its creation. It is only written, never read.
    #[serde(serialize_with = "moment::optional::serialize", deserialize_with = "unread")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_time: Option<WallTime>,
    /// Name that Consul gives the token of a login.
    #[serde(skip_serializing)]
    pub name: NoEffect,
}

/// Policies and identities of a role or a token.
#[derive(Clone, Copy)]
pub struct Links<'a> {
    /// Policies.
    pub policies: &'a [Link],
    /// Service identities.
    pub services: &'a [ServiceIdentity],
    /// Node identities.
    pub nodes: &'a [NodeIdentity],
    /// Templated policies.
    pub templates: &'a [TemplatedPolicy],
}

/// Link to a policy or a role.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Link {
    /// Id. If there is one, the name doesn't count.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
}

/// Right to register a service and its sidecar, and to find all others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceIdentity {
    /// Name of the service.
    pub service_name: String,
    /// Datacenters in which it holds. Empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<String>,
}

/// Right to register a node, and to find all services.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeIdentity {
    /// Name of the node.
    pub node_name: String,
    /// Datacenter in which it holds.
    pub datacenter: String,
}

/// Rules of a built-in template.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TemplatedPolicy {
    /// Name of the template.
    pub template_name: String,
    /// Values for the template.
    #[serde(skip_serializing_if = "Variables::is_empty")]
    pub template_variables: Variables,
    /// Datacenters in which it holds. Empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<String>,
    /// Consul's id of the template.
    #[serde(rename = "TemplateID", skip_serializing)]
    pub template_id: Unread,
}

/// Variables of a template.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Variables {
    /// Name of a service or a node. Consul writes this field in lower case.
    pub name: String,
}

impl Role {
    /// Its policies and identities.
    pub fn links(&self) -> Links<'_> {
        Links {
            policies: &self.policies,
            services: &self.service_identities,
            nodes: &self.node_identities,
            templates: &self.templated_policies,
        }
    }
}

impl Token {
    /// Its policies and identities, without its roles.
    pub fn links(&self) -> Links<'_> {
        Links {
            policies: &self.policies,
            services: &self.service_identities,
            nodes: &self.node_identities,
            templates: &self.templated_policies,
        }
    }
}

impl<'a> Links<'a> {
    /// True if there is no link of any kind.
    pub fn is_empty(self) -> bool {
        self.policies.is_empty() && self.datacenters().next().is_none()
    }

    /// Datacenters of each identity and templated policy, with its field and its position there.
    pub fn datacenters(self) -> impl Iterator<Item = (&'static str, usize, &'a [String])> {
        let services = self.services.iter().map(|link| &link.datacenters[..]).enumerate();
        let nodes = self.nodes.iter().map(|link| std::slice::from_ref(&link.datacenter)).enumerate();
        let templates = self.templates.iter().map(|link| &link.datacenters[..]).enumerate();
        let of = |field| move |(at, datacenters)| (field, at, datacenters);
        let identities = services.map(of("ServiceIdentities")).chain(nodes.map(of("NodeIdentities")));
        identities.chain(templates.map(of("TemplatedPolicies")))
    }

    fn add_ignored_fields(self, datacenter: &str, ignored: &mut Ignored) {
        for (field, at, _) in self.datacenters().filter(|(_, _, named)| excludes(named, datacenter)) {
            ignored.add(&format!("{field}[{at}]"));
        }
    }
}

impl Link {
    /// Link by an id, if the text has that form, and otherwise by a name.
    pub fn to(text: &str) -> Self {
        if is_uuid(text) { Self { id: text.to_owned(), name: String::new() } } else { Self::named(text) }
    }

    /// Link by a name, whatever form that has.
    pub fn named(name: &str) -> Self {
        Self { id: String::new(), name: name.to_owned() }
    }
}

impl Variables {
    /// True if no variable is set.
    pub fn is_empty(&self) -> bool {
        self.name.is_empty()
    }
}

impl Object for Policy {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.name)
    }

    fn add_ignored_fields(&self, datacenter: &str, ignored: &mut Ignored) {
        if excludes(&self.datacenters, datacenter) {
            ignored.add("Rules");
        }
    }
}

impl Object for Role {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.name)
    }

    fn add_ignored_fields(&self, datacenter: &str, ignored: &mut Ignored) {
        self.links().add_ignored_fields(datacenter, ignored);
    }
}

impl Object for Token {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.accessor_id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        None
    }

    fn add_ignored_fields(&self, datacenter: &str, ignored: &mut Ignored) {
        self.links().add_ignored_fields(datacenter, ignored);
    }
}

fn excludes(named: &[String], datacenter: &str) -> bool {
    !named.is_empty() && named.iter().all(|name| name != datacenter)
}

fn unread<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<WallTime>, D::Error> {
    IgnoredAny::deserialize(deserializer).map(|_| None)
}
