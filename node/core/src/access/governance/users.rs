//! Users and roles of etcd.

use std::sync::Arc;

use super::{Governance, GovernanceTable, check_links, check_name, put};
use crate::{
    access::{ROOT, User, UserRole},
    id::Index,
    limits,
    outcome::Rejection,
};

impl Governance {
    /// Users by name.
    pub fn users(&self) -> &GovernanceTable<User> {
        &self.users
    }

    /// Roles of users by name. The built-in role `root` needn't be among them.
    pub fn user_roles(&self) -> &GovernanceTable<UserRole> {
        &self.user_roles
    }

    /// Creates or replaces a user.
    ///
    /// # Errors
    /// A limit is exceeded, or a role doesn't exist.
    pub(crate) fn set_user(&mut self, index: Index, user: User) -> Result<(), Rejection> {
        check_name("user name", &user.name)?;
        check_links("user roles", &user.roles, |name| **name == *ROOT || self.user_roles.contains(name))?;
        let name = user.name.clone();
        put(&mut self.users, index, &name, user, ("users", limits::GOVERNANCE_ROWS_MAX))?;
        self.revision = index;
        Ok(())
    }

    /// Removes a user. Returns false if it doesn't exist.
    pub(crate) fn remove_user(&mut self, index: Index, name: &Arc<str>) -> bool {
        let found = self.users.remove(name).is_some();
        if found {
            self.revision = index;
        }
        found
    }

    /// Creates or replaces a role of users.
    ///
    /// # Errors
    /// A limit is exceeded, an interval of keys is empty, or the role is the built-in one.
    pub(crate) fn set_user_role(&mut self, index: Index, role: UserRole) -> Result<(), Rejection> {
        if *role.name == *ROOT {
            return Err(Rejection::invalid("the built-in role can't be changed"));
        }
        self.store_user_role(index, role)
    }

    pub(crate) fn store_user_role(&mut self, index: Index, role: UserRole) -> Result<(), Rejection> {
        check_name("role name", &role.name)?;
        if role.permissions.len() > limits::RULES_MAX {
            return Err(Rejection::too_many("permissions of one role", limits::RULES_MAX));
        }
        if role.permissions.iter().any(|permission| permission.keys.is_empty()) {
            return Err(Rejection::invalid("a permission is for an interval without keys"));
        }
        let name = role.name.clone();
        put(&mut self.user_roles, index, &name, role, ("user roles", limits::GOVERNANCE_ROWS_MAX))?;
        self.revision = index;
        Ok(())
    }

    /// Removes a role, also from its users. Otherwise they would have a later role of the same name. Returns
    /// false if it doesn't exist.
    pub(crate) fn remove_user_role(&mut self, index: Index, name: &Arc<str>) -> bool {
        let found = self.user_roles.remove(name).is_some();
        if !self.record_link_removal(index, found) {
            return false;
        }
        let holders: Vec<_> = self
            .users
            .iter()
            .filter(|(_, row)| row.content.roles.contains(name))
            .map(|(user, row)| (user.clone(), row.clone()))
            .collect();
        for (user, mut row) in holders {
            let changed = Arc::make_mut(&mut row);
            changed.content.roles.retain(|role| role != name);
            changed.modify_index = index;
            self.users.put(user, row);
        }
        true
    }
}
