//! `/v1/acl/policy` and `/v1/acl/policies`.

use spine_model::objects::{Definition, Policy};
use spine_registry::objects::{GovernanceKind, builtin, check_missing_id, shown};

use super::{check_enabled, decode, only_found, read_tables, remove, stored_or_new_id};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Lists the policies, without their rules.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let policies = builtin::policies(&found.value);
    let policies: Vec<_> = policies.map(|row| shown::policy_without_rules(row)).collect();
    Ok(call.json(&policies).with_all(found.headers))
}

/// Reads a policy by its id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::bad_request("Missing policy ID"))?;
    let found = read_tables(&call).await?;
    let policy = builtin::policy(&found.value, &id).map(|row| shown::policy(row));
    if policy.is_none() {
        check_missing_id("policy", &id)?;
    }
    Ok(only_found(&call, policy, &Failure::NoAclRow("policy")).with_all(found.headers))
}

/// Reads a policy by its name.
pub(crate) async fn named(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing policy Name"))?;
    let found = read_tables(&call).await?;
    let policy = builtin::policy_named(&found.value, &name).map(|row| shown::policy(row));
    Ok(only_found(&call, policy, &Failure::NoAclRow("policy")).with_all(found.headers))
}

/// Creates a policy, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let (policy, ignored) = decode::<Policy>(&call, "Policy")?;
    if call.rest.is_empty() && !policy.id.is_empty() {
        return Err(Failure::bad_request("Cannot specify the ID when creating a new policy"));
    }
    let (id, existence) = stored_or_new_id(&call, &policy.id, "Policy ID in URL and payload do not match")?;
    super::write(&call, Definition::Policy(Policy { id, ..policy }), existence, ignored).await
}

/// Removes a policy. Tokens and roles lose its rules.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing policy ID"))?;
    remove(&call, GovernanceKind::Policy, &id.to_ascii_lowercase(), "policy").await
}
