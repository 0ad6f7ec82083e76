//! `/v1/acl/role` and `/v1/acl/roles`.

use spine_core::access::{self, Governance, GovernanceRow};
use spine_model::objects::{Definition, Role, Stored};
use spine_registry::objects::{GovernanceKind, builtin, shown};

use super::{check_enabled, decode, only_found, read_tables, remove, stored_or_new_id};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Lists the roles, with `?policy` those that are linked to a policy.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let policy = call.params.text("policy");
    let has_policy = |role: &access::Role| {
        let mut policies = role.links.policies.iter();
        policy.is_none_or(|policy| policies.any(|id| id.eq_ignore_ascii_case(policy)))
    };
    let roles = found.value.roles().iter();
    let roles: Vec<_> =
        roles.filter(|(_, row)| has_policy(&row.content)).map(|(_, row)| wire(&found.value, row)).collect();
    Ok(call.json(&roles).with_all(found.headers))
}

/// Reads a role by its id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::bad_request("Missing role ID"))?;
    let found = read_tables(&call).await?;
    let role = builtin::role(&found.value, &id).map(|row| wire(&found.value, row));
    Ok(only_found(&call, role, &Failure::NoAclRow("role")).with_all(found.headers))
}

/// Reads a role by its name.
pub(crate) async fn named(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing role Name"))?;
    let found = read_tables(&call).await?;
    let role = builtin::role_named(&found.value, &name).map(|row| wire(&found.value, row));
    Ok(only_found(&call, role, &Failure::NoAclRow("role")).with_all(found.headers))
}

fn wire(tables: &Governance, row: &GovernanceRow<access::Role>) -> Stored<Role> {
    shown::role(row, |id| builtin::policy(tables, id))
}

/// Creates a role, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let (role, ignored) = decode::<Role>(&call, "Role")?;
    let (id, existence) = stored_or_new_id(&call, &role.id, "Role ID in URL and payload do not match")?;
    super::write(&call, Definition::Role(Role { id, ..role }), existence, ignored).await
}

/// Removes a role. Tokens lose its rules.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing role ID"))?;
    remove(&call, GovernanceKind::Role, &id.to_ascii_lowercase(), "role").await
}
