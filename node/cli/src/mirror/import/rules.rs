//! Access rules that an item gives by itself, and those of them that Consul ignores.

use spine_core::access::{PolicyTemplate, Resource, Rule};
use spine_model::{objects::Definition, rules::decode_rules};

use super::item::Item;
use crate::items::Kind;

/// Rules of a policy, or of the identities and templated policies of a role or a token. A text that can't be
/// read has none: the cluster refuses it.
pub(super) fn of(item: &Item) -> Vec<Rule> {
    if let Some(Definition::Policy(policy)) = &item.object {
        return policy.rules.as_deref().and_then(decode_rules).unwrap_or_default();
    }
    let Some(links) = item.links() else { return Vec::new() };
    let services = links.services.iter().map(|link| (PolicyTemplate::Service, &link.service_name));
    let nodes = links.nodes.iter().map(|link| (PolicyTemplate::Node, &link.node_name));
    let templates = links.templates.iter();
    let templates = templates.filter_map(|link| {
        Some((PolicyTemplate::parse(&link.template_name)?, &link.template_variables.name))
    });
    let all = services.chain(nodes).chain(templates);
    all.flat_map(|(template, name)| template.rules(&name.as_str().into())).collect()
}

/// Refuses a policy with a rule that takes effect in Spine, and has none in this release of Consul.
pub(super) fn refuse_ignored(item: &mut Item, release: Option<(u32, u32)>) {
    if item.id.kind == Kind::Policy
        && let Some(reason) = of(item).iter().find_map(|rule| why_ignored(rule.resource, release))
    {
        item.refuse(reason);
    }
}

fn why_ignored(resource: Resource, release: Option<(u32, u32)>) -> Option<String> {
    let word = resource.as_str();
    let since @ (major, minor) = match resource {
        Resource::Service
        | Resource::Node
        | Resource::Key
        | Resource::Session
        | Resource::Event
        | Resource::Query
        | Resource::Agent
        | Resource::Intention
        | Resource::Operator
        | Resource::Governance
        | Resource::Keyring => return None,
        Resource::Mesh => (1, 11),
        Resource::Peering => (1, 13),
        Resource::Secret | Resource::Config => {
            return Some(format!("Consul ignores its rule for `{word}`, and Spine wouldn't"));
        }
    };
    let reason = format!("Consul before {major}.{minor} ignores its rule for `{word}`, and Spine wouldn't");
    match release {
        Some(release) => (release < since).then_some(reason),
        None => {
            Some(format!("{reason}: import with a token that may read the agent, which tells its release"))
        }
    }
}
