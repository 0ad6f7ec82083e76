//! Access rules that an item gives by itself, and those of them that Consul ignores.

use spine_consul::decode_rules;
use spine_core::access::{PolicyTemplate, Resource, Rule};

use super::item::{Item, Kind, list, text};

/// Rules of a policy, or of the identities and templated policies of a role or a token. A text that can't be
/// read has none: the cluster refuses it.
pub(super) fn of(item: &Item) -> Vec<Rule> {
    let body = &item.body;
    if item.id.kind == Kind::POLICY {
        return decode_rules(text(&body["Rules"])).unwrap_or_default();
    }
    let services =
        list(&body["ServiceIdentities"]).iter().map(|link| (PolicyTemplate::Service, &link["ServiceName"]));
    let nodes = list(&body["NodeIdentities"]).iter().map(|link| (PolicyTemplate::Node, &link["NodeName"]));
    let templates = list(&body["TemplatedPolicies"]).iter().filter_map(|link| {
        Some((PolicyTemplate::parse(text(&link["TemplateName"]))?, &link["TemplateVariables"]["Name"]))
    });
    let all = services.chain(nodes).chain(templates);
    all.flat_map(|(template, name)| template.rules(&text(name).into())).collect()
}

/// Refuses a policy with a rule that takes effect in Spine, and has none in this release of Consul.
pub(super) fn refuse_ignored(item: &mut Item, release: Option<(u32, u32)>) {
    if item.id.kind == Kind::POLICY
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
