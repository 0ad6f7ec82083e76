//! Rules and needs, as clients write them.

use bytes::Bytes;
use spine_core::access::{Access, NamePattern, Need, Resource, Rule, RuleSet};
use spine_proto::v1;

use crate::decode::{Decoded, invalid};

/// Rules of a request.
pub(super) fn rule_set(rules: Vec<v1::AccessRule>) -> Decoded<RuleSet> {
    let rules: Result<Vec<_>, _> = rules.into_iter().map(rule).collect();
    Ok(RuleSet::new(rules?)?)
}

fn rule(wire: v1::AccessRule) -> Decoded<Rule> {
    let Some(access) = Access::parse(&wire.access) else {
        return invalid("the access is read, list, write, write-only or deny");
    };
    let resource = resource(&wire.resource, &wire.name)?;
    let names = if wire.is_prefix { NamePattern::Prefix(wire.name) } else { NamePattern::Exact(wire.name) };
    Ok(Rule { resource, names, access })
}

/// Access that a client asks about.
pub(super) fn need(wire: v1::ExplainRequest) -> Decoded<Need> {
    let access = match Access::parse(&wire.access) {
        Some(access @ (Access::Read | Access::List | Access::Write)) => access,
        Some(Access::Deny | Access::WriteOnly) | None => return invalid("the access is read, list or write"),
    };
    let resource = resource(&wire.resource, &wire.name)?;
    if wire.is_prefix && resource.has_names() {
        let prefix = NamePattern::Prefix(wire.name);
        return Ok(Need {
            resource,
            names: if resource.ignores_case() { prefix.folded() } else { prefix },
            access,
        });
    }
    Ok(Need::one(access, resource, wire.name))
}

fn resource(word: &str, name: &Bytes) -> Decoded<Resource> {
    let Some(resource) = Resource::parse(word) else {
        let known = Resource::ALL.map(Resource::as_str).join(", ");
        return invalid(format!("the resource is one of {known}"));
    };
    if !resource.has_names() && !name.is_empty() {
        return invalid(format!("{word} has no names"));
    }
    Ok(resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(access: &str, resource: &str, name: &str, is_prefix: bool) -> v1::AccessRule {
        v1::AccessRule {
            access: access.to_owned(),
            resource: resource.to_owned(),
            name: name.to_owned().into(),
            is_prefix,
        }
    }

    #[test]
    fn rules_are_read_as_written() {
        for (rule, expected) in [
            (wire("write", "service", "photo", false), "write service \"photo\""),
            (wire("read", "key", "app/", true), "read key prefix \"app/\""),
            (wire("write", "governance", "", true), "write governance"),
        ] {
            let rules = rule_set(vec![rule]).unwrap();
            assert_eq!(rules.rules()[0].to_string(), expected);
        }
        for rule in [
            wire("append", "service", "photo", false),
            wire("write", "services", "photo", false),
            wire("write", "operator", "photo", false),
        ] {
            assert!(rule_set(vec![rule.clone()]).is_err(), "{rule:?}");
        }
    }
}
