//! `/v1/acl/role` and `/v1/acl/roles`.

use std::sync::Arc;

use spine_core::{
    GovernanceChange,
    access::{Governance, GovernanceRow, Role},
};

use super::{
    super::{
        call::{Call, HandlerResult},
        error::Failure,
    },
    body::RoleBody,
    builtin, change, check_enabled, check_writer, decode, id_to_set, new_id, only_found, read_tables, stored,
    wire::RoleWire,
};

/// Lists the roles, with `?policy` those that are linked to a policy.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let policy = call.params.text("policy");
    let has_policy = |role: &Role| {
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
    let role = role(&found.value, &id).map(|row| wire(&found.value, row));
    Ok(only_found(&call, role, &Failure::NoAclRow("role")).with_all(found.headers))
}

/// Reads a role by its name.
pub(crate) async fn named(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing role Name"))?;
    let found = read_tables(&call).await?;
    let role = role_named(&found.value, &name).map(|row| wire(&found.value, row));
    Ok(only_found(&call, role, &Failure::NoAclRow("role")).with_all(found.headers))
}

pub(super) fn wire<'a>(tables: &'a Governance, row: &'a GovernanceRow<Role>) -> RoleWire<'a> {
    RoleWire::of(row, |id| builtin::policy(tables, id))
}

/// Finds a role by its id.
pub(super) fn role<'a>(tables: &'a Governance, id: &str) -> Option<&'a Arc<GovernanceRow<Role>>> {
    tables.roles().get(&id.to_ascii_lowercase().into())
}

/// Finds a role by its name.
pub(super) fn role_named<'a>(tables: &'a Governance, name: &str) -> Option<&'a Arc<GovernanceRow<Role>>> {
    let mut roles = tables.roles().iter().map(|(_, row)| row);
    roles.find(|row| *row.content.name == *name)
}

/// Creates a role, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let path = call.name()?;
    let body: RoleBody = decode(&call, "Role")?;
    let id = id_to_set(&path, &body.id, "Role ID in URL and payload do not match")?;
    let is_new = id.is_empty();
    let id = if is_new { new_id(&call) } else { id };
    check_name(&body.name)?;
    let tables = change(&call, |tables| {
        if !is_new && role(tables, &id).is_none() {
            return Err(Failure::Acl(format!("cannot find role {id}")));
        }
        set(tables, &id, &body)
    });
    let tables = tables.await?.0;
    stored(&call, role(&tables, &id).map(|row| wire(&tables, row)))
}

/// Change that stores a role, unless another one has its name.
pub(super) fn set(tables: &Governance, id: &str, body: &RoleBody) -> Result<GovernanceChange, Failure> {
    let name = &body.name;
    if role_named(tables, name).is_some_and(|other| *other.content.id != *id) {
        let text = format!("Invalid Role: A Role with Name {name:?} already exists");
        return Err(Failure::Acl(text));
    }
    let mut role = Role::default();
    role.id = id.into();
    role.name = name.as_str().into();
    role.description = body.description.as_str().into();
    role.links = body.links.links(tables, "role")?;
    Ok(GovernanceChange::SetRole(role))
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    if name.is_empty() {
        return Err(Failure::Acl("Invalid Role: no Name is set".into()));
    }
    if !is_role_name(name) {
        let allowed = "Only alphanumeric characters, '-' and '_' are allowed";
        return Err(Failure::Acl(format!("Invalid Role: invalid Name. {allowed}")));
    }
    Ok(())
}

fn is_role_name(name: &str) -> bool {
    name.len() <= 256 && name.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_'))
}

/// Removes a role. Tokens lose its rules.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing role ID"))?;
    let id = id.to_ascii_lowercase();
    let removed = change(&call, |_| Ok(GovernanceChange::RemoveRole(id.as_str().into())));
    match removed.await? {
        (_, true) => Ok(call.json(&true)),
        (_, false) => Err(Failure::NothingToDelete("role")),
    }
}
