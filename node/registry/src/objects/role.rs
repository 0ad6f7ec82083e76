//! Rules for writing roles.

use spine_core::{
    GovernanceChange,
    access::{Governance, Role},
};
use spine_model::objects as model;

use super::{ObjectError, builtin::role_named, links};

/// Change that stores a role, unless another one has its name.
pub(super) fn set(
    tables: &Governance,
    id: &str,
    given: &model::Role,
) -> Result<GovernanceChange, ObjectError> {
    let name = &given.name;
    if role_named(tables, name).is_some_and(|other| *other.content.id != *id) {
        let text = format!("Invalid Role: A Role with Name {name:?} already exists");
        return Err(ObjectError::Invalid(text));
    }
    let mut role = Role::default();
    role.id = id.into();
    role.name = name.as_str().into();
    role.description = given.description.as_str().into();
    role.links = links::resolve(given.links(), tables, "role")?;
    Ok(GovernanceChange::SetRole(role))
}

pub(super) fn check_name(name: &str) -> Result<(), ObjectError> {
    if name.is_empty() {
        return Err(ObjectError::Invalid("Invalid Role: no Name is set".into()));
    }
    if !is_role_name(name) {
        let allowed = "Only alphanumeric characters, '-' and '_' are allowed";
        return Err(ObjectError::Invalid(format!("Invalid Role: invalid Name. {allowed}")));
    }
    Ok(())
}

fn is_role_name(name: &str) -> bool {
    name.len() <= 256 && name.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_'))
}
