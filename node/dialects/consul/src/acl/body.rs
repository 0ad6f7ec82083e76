//! Bodies of the requests, and their links to other rows.
//!
//! The types have no `Debug`, because some contain secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::Deserialize;
use spine_core::access::{Governance, NodeIdentity, PolicyLinks, ServiceIdentity};
use spine_registry::login::is_identity_name;

use super::{
    super::{duration::GoDuration, error::Failure},
    builtin,
    template::{TemplatedBody, Variables},
};

/// Body of `acl/bootstrap`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct BootstrapBody {
    pub(super) bootstrapsecret: String,
}

/// Body of `acl/policy`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PolicyBody {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) description: String,
    pub(super) rules: String,
    pub(super) datacenters: Vec<Arc<str>>,
}

/// Body of `acl/role`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RoleBody {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) description: String,
    #[serde(flatten)]
    pub(super) links: LinksBody,
}

/// Body of `acl/token`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokenBody {
    pub(super) accessorid: String,
    pub(super) secretid: String,
    pub(super) description: String,
    #[serde(flatten)]
    pub(super) links: LinksBody,
    pub(super) roles: Vec<LinkBody>,
    pub(super) local: bool,
    pub(super) authmethod: String,
    pub(super) expirationtime: String,
    pub(super) expirationttl: GoDuration,
}

/// Body of `acl/auth-method`. Its configuration is read from the body as it was sent.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuthMethodBody {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) displayname: String,
    pub(super) description: String,
    pub(super) maxtokenttl: GoDuration,
    pub(super) tokenlocality: String,
}

/// Body of `acl/binding-rule`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct BindingRuleBody {
    pub(super) id: String,
    pub(super) description: String,
    pub(super) authmethod: String,
    pub(super) selector: String,
    pub(super) bindtype: String,
    pub(super) bindname: String,
    pub(super) bindvars: Variables,
}

/// Body of `acl/login`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LoginBody {
    pub(super) authmethod: String,
    pub(super) bearertoken: String,
    meta: BTreeMap<String, String>,
}

impl LoginBody {
    /// Description of the token, in Consul's words.
    pub(super) fn token_description(&self) -> String {
        let text = "token created via login";
        if self.meta.is_empty() {
            return text.into();
        }
        let meta = serde_json::to_string(&self.meta).expect("a map of texts has a JSON form");
        format!("{text}: {meta}")
    }
}

/// Policies and identities of a token or a role.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LinksBody {
    policies: Vec<LinkBody>,
    serviceidentities: Vec<ServiceBody>,
    nodeidentities: Vec<NodeBody>,
    templatedpolicies: Vec<TemplatedBody>,
}

/// Link to a policy or a role. If it has an id, the name has no effect.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LinkBody {
    id: String,
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceBody {
    servicename: Arc<str>,
    datacenters: Vec<Arc<str>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeBody {
    nodename: Arc<str>,
    datacenter: Arc<str>,
}

impl LinkBody {
    /// Ids of the linked rows, each once. `by_id` and `by_name` find the id of a row.
    pub(super) fn ids(
        links: &[Self],
        what: &str,
        by_id: impl Fn(&str) -> Option<Arc<str>>,
        by_name: impl Fn(&str) -> Option<Arc<str>>,
    ) -> Result<Vec<Arc<str>>, Failure> {
        let mut ids = Vec::new();
        for Self { id, name } in links {
            let (found, key, value) =
                if id.is_empty() { (by_name(name), "name", name) } else { (by_id(id), "ID", id) };
            let missing = || Failure::Acl(format!("No such ACL {what} with {key} {value:?}"));
            let id = found.ok_or_else(missing)?;
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        Ok(ids)
    }
}

impl LinksBody {
    /// Converts the links. `owner` is the kind of the row that has them.
    pub(super) fn links(&self, tables: &Governance, owner: &str) -> Result<PolicyLinks, Failure> {
        let mut links = PolicyLinks::default();
        links.policies = LinkBody::ids(
            &self.policies,
            "policy",
            |id| Some(builtin::policy(tables, id)?.content.id.clone()),
            |name| Some(builtin::policy_named(tables, name)?.content.id.clone()),
        )?;
        links.services = self.services(owner)?;
        links.nodes = self.nodes(owner)?;
        for body in &self.templatedpolicies {
            let policy = body.policy()?;
            if !links.templates.contains(&policy) {
                links.templates.push(policy);
            }
        }
        Ok(links)
    }

    /// Service identities. Those for the same service are joined.
    fn services(&self, owner: &str) -> Result<Vec<ServiceIdentity>, Failure> {
        let mut services: Vec<ServiceIdentity> = Vec::new();
        for ServiceBody { servicename: service, datacenters } in &self.serviceidentities {
            if service.is_empty() {
                return Err(missing("Service", "service name", owner));
            }
            if !is_identity_name(service) {
                return Err(invalid_name(&format!("Service identity {service:?}")));
            }
            let datacenters: BTreeSet<_> = datacenters.iter().cloned().collect();
            match services.iter_mut().find(|other| other.service == *service) {
                // No datacenter means all of them.
                Some(other) if other.datacenters.is_empty() || datacenters.is_empty() => {
                    other.datacenters.clear();
                }
                Some(other) => {
                    let joined = datacenters.into_iter().chain(other.datacenters.drain(..));
                    let joined: BTreeSet<_> = joined.collect();
                    other.datacenters = joined.into_iter().collect();
                }
                None => services.push(ServiceIdentity {
                    service: service.clone(),
                    datacenters: datacenters.into_iter().collect(),
                }),
            }
        }
        Ok(services)
    }

    fn nodes(&self, owner: &str) -> Result<Vec<NodeIdentity>, Failure> {
        let mut nodes = Vec::new();
        for NodeBody { nodename: node, datacenter } in &self.nodeidentities {
            if node.is_empty() {
                return Err(missing("Node", "node name", owner));
            }
            if datacenter.is_empty() {
                return Err(missing("Node", "datacenter", owner));
            }
            if !is_identity_name(node) {
                return Err(invalid_name("Node identity"));
            }
            let identity = NodeIdentity { node: node.clone(), datacenter: datacenter.clone() };
            if !nodes.contains(&identity) {
                nodes.push(identity);
            }
        }
        Ok(nodes)
    }
}

fn missing(kind: &str, field: &str, owner: &str) -> Failure {
    Failure::Acl(format!("{kind} identity is missing the {field} field on this {owner}"))
}

fn invalid_name(what: &str) -> Failure {
    let allowed = "Only lowercase alphanumeric characters, '-' and '_' are allowed";
    Failure::Acl(format!("{what} has an invalid name. {allowed}"))
}
