//! `/v1/acl/policy` and `/v1/acl/policies`.

use spine_core::{
    GovernanceChange,
    access::{BUILTIN_POLICIES, Governance, Policy, RuleSet},
};

use super::{
    super::{
        call::{Call, HandlerResult},
        error::Failure,
        shape,
    },
    body::PolicyBody,
    builtin, change, check_enabled, check_writer, decode, id_to_set, new_id, only_found, read_tables, rules,
    stored,
    wire::PolicyWire,
};

/// Length of the rules above which they are parsed on another thread. These take about 0.1 ms.
const SHORT_RULES_BYTES: usize = 4 << 10;

/// Lists the policies, without their rules.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let policies = builtin::policies(&found.value);
    let policies: Vec<_> = policies.map(|row| PolicyWire::listed(row)).collect();
    Ok(call.json(&policies).with_all(found.headers))
}

/// Reads a policy by its id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::bad_request("Missing policy ID"))?;
    let found = read_tables(&call).await?;
    let policy = builtin::policy(&found.value, &id).map(|row| PolicyWire::of(row));
    if policy.is_none() {
        super::check_missing_id("policy", &id)?;
    }
    Ok(only_found(&call, policy, &Failure::NoAclRow("policy")).with_all(found.headers))
}

/// Reads a policy by its name.
pub(crate) async fn named(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing policy Name"))?;
    let found = read_tables(&call).await?;
    let policy = builtin::policy_named(&found.value, &name).map(|row| PolicyWire::of(row));
    Ok(only_found(&call, policy, &Failure::NoAclRow("policy")).with_all(found.headers))
}

/// Creates a policy, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let path = call.name()?;
    let body: PolicyBody = decode(&call, "Policy")?;
    let is_new = path.is_empty();
    if is_new && !body.id.is_empty() {
        let text = "Cannot specify the ID when creating a new policy";
        return Err(Failure::bad_request(text));
    }
    let id = if is_new {
        new_id(&call)
    } else {
        id_to_set(&path, &body.id, "Policy ID in URL and payload do not match")?
    };
    if body.rules.is_empty() {
        check_no_stray_field(&call.body)?;
    }
    let policy = parsed(&call, id.clone(), body).await?;
    let tables = change(&call, |tables| {
        if !is_new && builtin::policy(tables, &id).is_none() {
            return Err(Failure::Acl(format!("cannot find policy {id}")));
        }
        set(tables, policy.clone())
    });
    let tables = tables.await?.0;
    stored(&call, builtin::policy(&tables, &id).map(|row| PolicyWire::of(row)))
}

/// Refuses a body without rules that has an unknown field with content: that may be the rules. Otherwise
/// unknown fields are ignored, as in Consul.
fn check_no_stray_field(body: &[u8]) -> Result<(), Failure> {
    let invalid = |text| Failure::bad_request(format!("Policy decoding failed: {text}"));
    shape::POLICY.check_no_stray_field("", shape::parse(body)?).map_err(invalid)
}

/// Converts a body, and parses its rules.
pub(super) async fn parsed(call: &Call, id: String, body: PolicyBody) -> Result<Policy, Failure> {
    if body.rules.len() > SHORT_RULES_BYTES {
        call.dialect.answers.make(Box::new(move || policy(&id, body))).await
    } else {
        policy(&id, body)
    }
}

/// Change that stores a policy, unless another one has its name.
pub(super) fn set(tables: &Governance, policy: Policy) -> Result<GovernanceChange, Failure> {
    let name = &policy.name;
    if builtin::policy_named(tables, name).is_some_and(|other| other.content.id != policy.id) {
        let text = format!("Invalid Policy: A Policy with Name {name:?} already exists");
        return Err(Failure::Acl(text));
    }
    Ok(GovernanceChange::SetPolicy(policy))
}

fn policy(id: &str, body: PolicyBody) -> Result<Policy, Failure> {
    if body.name.is_empty() {
        return Err(Failure::Acl("Invalid Policy: no Name is set".into()));
    }
    if !is_policy_name(&body.name) {
        let allowed = "Only alphanumeric characters, a single '/', '-' and '_' are allowed";
        return Err(Failure::Acl(format!("Invalid Policy: invalid Name. {allowed}")));
    }
    let mut policy = Policy::default();
    policy.id = id.into();
    policy.name = body.name.into();
    policy.description = body.description.into();
    policy.rules = RuleSet::new(rules::parse(&body.rules)?)?;
    policy.text = body.rules.into();
    policy.datacenters = body.datacenters;
    Ok(policy)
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

/// Removes a policy. Tokens and roles lose its rules.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing policy ID"))?;
    let removal = removal(&id.to_ascii_lowercase())?;
    match change(&call, |_| Ok(removal.clone())).await? {
        (_, true) => Ok(call.json(&true)),
        (_, false) => Err(Failure::NothingToDelete("policy")),
    }
}

/// Change that removes a policy, unless it is a built-in one.
pub(super) fn removal(id: &str) -> Result<GovernanceChange, Failure> {
    for (builtin, name) in BUILTIN_POLICIES {
        if id == builtin {
            let text = format!("Delete operation not permitted on the builtin {name} policy");
            return Err(Failure::Acl(text));
        }
    }
    Ok(GovernanceChange::RemovePolicy(id.into()))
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
