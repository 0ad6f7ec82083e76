//! Links of a role or a token: to policies and roles, and to the rules of identities and templates.

use std::{collections::BTreeSet, sync::Arc};

use spine_core::access::{
    Governance, NodeIdentity, PolicyLinks, PolicyTemplate, ServiceIdentity, TemplatedPolicy,
};
use spine_model::objects::{self as model, Link, Links, Variables};

use super::{ObjectError, builtin, shared};
use crate::login::is_identity_name;

/// Checks links, and finds their policies. `owner` is the kind of the row that has them.
pub(super) fn resolve(
    given: Links<'_>,
    tables: &Governance,
    owner: &str,
) -> Result<PolicyLinks, ObjectError> {
    let mut links = PolicyLinks::default();
    links.policies = ids(
        given.policies,
        "policy",
        |id| Some(builtin::policy(tables, id)?.content.id.clone()),
        |name| Some(builtin::policy_named(tables, name)?.content.id.clone()),
    )?;
    links.services = services(given.services, owner)?;
    links.nodes = nodes(given.nodes, owner)?;
    for link in given.templates {
        let policy =
            templated(&link.template_name, &link.template_variables).map_err(ObjectError::Invalid)?;
        let policy = TemplatedPolicy { datacenters: shared(&link.datacenters), ..policy };
        if !links.templates.contains(&policy) {
            links.templates.push(policy);
        }
    }
    Ok(links)
}

/// Ids of the linked rows, each once. `by_id` and `by_name` find the id of a row.
pub(super) fn ids(
    links: &[Link],
    what: &str,
    by_id: impl Fn(&str) -> Option<Arc<str>>,
    by_name: impl Fn(&str) -> Option<Arc<str>>,
) -> Result<Vec<Arc<str>>, ObjectError> {
    let mut ids = Vec::new();
    for Link { id, name } in links {
        let (found, key, value) =
            if id.is_empty() { (by_name(name), "name", name) } else { (by_id(id), "ID", id) };
        let missing = || ObjectError::Invalid(format!("No such ACL {what} with {key} {value:?}"));
        let id = found.ok_or_else(missing)?;
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Service identities. Those for the same service are joined.
fn services(given: &[model::ServiceIdentity], owner: &str) -> Result<Vec<ServiceIdentity>, ObjectError> {
    let mut services: Vec<ServiceIdentity> = Vec::new();
    for model::ServiceIdentity { service_name: service, datacenters } in given {
        if service.is_empty() {
            return Err(missing("Service", "service name", owner));
        }
        if !is_identity_name(service) {
            return Err(invalid_name(&format!("Service identity {service:?}")));
        }
        let datacenters = BTreeSet::from_iter(shared(datacenters));
        match services.iter_mut().find(|other| *other.service == **service) {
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
                service: service.as_str().into(),
                datacenters: datacenters.into_iter().collect(),
            }),
        }
    }
    Ok(services)
}

fn nodes(given: &[model::NodeIdentity], owner: &str) -> Result<Vec<NodeIdentity>, ObjectError> {
    let mut nodes = Vec::new();
    for model::NodeIdentity { node_name: node, datacenter } in given {
        if node.is_empty() {
            return Err(missing("Node", "node name", owner));
        }
        if datacenter.is_empty() {
            return Err(missing("Node", "datacenter", owner));
        }
        if !is_identity_name(node) {
            return Err(invalid_name("Node identity"));
        }
        let identity = NodeIdentity { node: node.as_str().into(), datacenter: datacenter.as_str().into() };
        if !nodes.contains(&identity) {
            nodes.push(identity);
        }
    }
    Ok(nodes)
}

/// Finds a template by its name.
pub fn template(name: &str) -> Result<PolicyTemplate, String> {
    PolicyTemplate::parse(name).ok_or_else(|| {
        let known = PolicyTemplate::ALL.map(PolicyTemplate::as_str).join(", ");
        format!("Invalid templated policy Name: {name:?}; the names are {known}")
    })
}

/// Templated policy for all data centres. A needless name is an error, because its author expects rights for
/// that name alone.
pub fn templated(template_name: &str, Variables { name }: &Variables) -> Result<TemplatedPolicy, String> {
    let template = template(template_name)?;
    let problem = match (template.needs_name(), name.is_empty()) {
        (true, true) => "name is required",
        (true, false) if !is_identity_name(name) => {
            "invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed"
        }
        (false, false) => "it has no variables",
        _ => return Ok(TemplatedPolicy { template, name: name.as_str().into(), datacenters: Vec::new() }),
    };
    Err(format!("validation error for templated policy {:?}: {problem}", template.as_str()))
}

fn missing(kind: &str, field: &str, owner: &str) -> ObjectError {
    ObjectError::Invalid(format!("{kind} identity is missing the {field} field on this {owner}"))
}

fn invalid_name(what: &str) -> ObjectError {
    let allowed = "Only lowercase alphanumeric characters, '-' and '_' are allowed";
    ObjectError::Invalid(format!("{what} has an invalid name. {allowed}"))
}
