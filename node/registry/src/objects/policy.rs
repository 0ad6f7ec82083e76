//! Rules for writing and removing policies.

use spine_core::{
    GovernanceChange,
    access::{BUILTIN_POLICIES, Governance, Policy, RuleSet},
};
use spine_model::{objects as model, rules};

use super::{ObjectError, builtin, shared};

/// Converts a definition, and parses its rules.
pub(super) fn parsed(given: model::Policy) -> Result<Policy, ObjectError> {
    if given.name.is_empty() {
        return Err(ObjectError::Invalid("Invalid Policy: no Name is set".into()));
    }
    if !is_policy_name(&given.name) {
        let allowed = "Only alphanumeric characters, a single '/', '-' and '_' are allowed";
        return Err(ObjectError::Invalid(format!("Invalid Policy: invalid Name. {allowed}")));
    }
    let mut policy = Policy::default();
    policy.id = given.id.into();
    policy.name = given.name.into();
    policy.description = given.description.into();
    policy.text = given.rules.unwrap_or_default().into();
    policy.rules = RuleSet::new(rules::parse(&policy.text)?)?;
    policy.datacenters = shared(&given.datacenters);
    Ok(policy)
}

/// Change that stores a policy, unless another one has its name.
pub(super) fn set(tables: &Governance, policy: Policy) -> Result<GovernanceChange, ObjectError> {
    let name = &policy.name;
    if builtin::policy_named(tables, name).is_some_and(|other| other.content.id != policy.id) {
        let text = format!("Invalid Policy: A Policy with Name {name:?} already exists");
        return Err(ObjectError::Invalid(text));
    }
    Ok(GovernanceChange::SetPolicy(policy))
}

/// Change that removes a policy, unless it is a built-in one.
pub(super) fn removal(id: &str) -> Result<GovernanceChange, ObjectError> {
    for (builtin, name) in BUILTIN_POLICIES {
        if id == builtin {
            let text = format!("Delete operation not permitted on the builtin {name} policy");
            return Err(ObjectError::Invalid(text));
        }
    }
    Ok(GovernanceChange::RemovePolicy(id.into()))
}

/// True if a policy can have this name. Consul's built-in policies begin with `builtin/`.
fn is_policy_name(name: &str) -> bool {
    let (first, second) = name.split_once('/').unwrap_or((name, ""));
    let is_valid = |part: &str| part.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_'));
    name.len() <= 128
        && !first.is_empty()
        && is_valid(first)
        && is_valid(second)
        && !name.starts_with("builtin/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_policies_are_those_of_consul() {
        for name in ["a", "web-read_1", "team/web", "team/", &"x".repeat(128)] {
            assert!(is_policy_name(name), "{name}");
        }
        for name in ["", "/a", "a/b/c", "a b", "é", "builtin/x", &"x".repeat(129)] {
            assert!(!is_policy_name(name), "{name}");
        }
    }
}
