//! Access rules of a policy. The input is their text.

use bytes::Bytes;
use spine_core::access::{Access, NamePattern, Need, Resource, Rule, RuleSet};
use spine_model::syntax::{self, Member, Node};

use crate::seeds;

pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    let Some(rules) = spine_consul::decode_rules(text) else { return false };
    // Only definition files have interpolations.
    if !text.contains("${")
        && let Ok(tree) = syntax::parse_any(text)
    {
        let written = rules.iter().filter(|rule| rule.resource != Resource::Intention);
        assert_eq!(written.map(described).collect::<Vec<_>>(), rules_in(&tree));
    }
    let Ok(set) = RuleSet::new(rules.clone()) else { return true };
    for Rule { resource, names, access } in rules {
        let (NamePattern::Exact(name) | NamePattern::Prefix(name)) = &names else { panic!("{names:?}") };
        for needed in [Access::Read, Access::Write] {
            let allowed = set.allows(needed, resource, name);
            assert_eq!(set.evaluate(&Need::one(needed, resource, name.clone())).allowed, allowed);
            // No other rule takes precedence over this one.
            assert!(!(allowed && access == Access::Deny && matches!(names, NamePattern::Exact(_))));
        }
    }
    true
}

/// Keyword, name and access of a rule.
type Described = (String, Bytes, Access);

fn described(rule: &Rule) -> Described {
    let word = if rule.resource == Resource::Governance { "acl" } else { rule.resource.as_str() };
    match &rule.names {
        NamePattern::Prefix(name) if rule.resource.has_names() => {
            (format!("{word}_prefix"), name.clone(), rule.access)
        }
        NamePattern::Prefix(name) | NamePattern::Exact(name) => (word.to_owned(), name.clone(), rule.access),
        NamePattern::Range(range) => panic!("{range:?}"),
    }
}

/// Rules in a valid text, as the parser of definition files has read it.
fn rules_in(tree: &Node) -> Vec<Described> {
    fn members(node: &Node) -> Vec<&Member> {
        node.objects().unwrap_or_default().into_iter().flat_map(|object| &object.members).collect()
    }
    let access = |node: &Node| Access::parse(&node.to_value().as_str()?.trim().to_ascii_lowercase());
    let mut rules = Vec::new();
    for resource in members(tree) {
        let mut add = |name: &str, value| {
            let keyword = resource.key.to_ascii_lowercase();
            rules.extend(access(value).map(|access| (keyword, name.to_owned().into(), access)));
        };
        add("", &resource.value);
        for name in members(&resource.value) {
            let policies =
                members(&name.value).into_iter().filter(|it| it.key.eq_ignore_ascii_case("policy"));
            policies.for_each(|policy| add(&name.key, &policy.value));
        }
    }
    rules
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let scripts = seeds::text("node/dialects/consul/tests/scripts/acl", "");
    let texts = scripts.split("\"Rules\":").skip(1).filter_map(|rest| {
        serde_json::Deserializer::from_str(rest).into_iter::<String>().next()?.ok().map(Vec::from)
    });
    let rare = b"key = [{ \"\\u00e9\" = [{ policy = <<E\nlist\nE\n }] }], mesh: \"\" /* a */".to_vec();
    let manual =
        ["hcl", "json"].map(|language| seeds::code_blocks(language, "docs/reference", "policies.md"));
    texts.chain(manual.concat()).chain([rare]).collect()
}
