//! Changes of users and roles through etcd's API, and the validity of logins.

use std::sync::Arc;

use super::Governance;
use crate::{
    access::{AuthChange, Mode, Principal, ROOT, Reason, RoleChange, User, UserChange, UserLogin, UserRole},
    etcd::EtcdRejection,
    id::Index,
    outcome::Rejection,
};

impl Governance {
    /// Auth revision: it begins at 1 and counts the changes through etcd's API.
    pub fn auth_revision(&self) -> u64 {
        self.auth_changes + 1
    }

    /// Principal of a login.
    ///
    /// # Errors
    /// [`Reason::Revoked`] if the user or its password was replaced since, and [`Reason::NoRule`] for the
    /// certificate of an unknown user.
    pub fn login(&self, login: &UserLogin) -> Result<Principal, Reason> {
        self.check_login(login)?;
        self.user(&login.user)
    }

    /// Checks that the user of a login exists, and that the login isn't void.
    pub(in crate::access) fn check_login(&self, login: &UserLogin) -> Result<(), Reason> {
        let user = self.users.get(&login.user);
        let valid_from = user.map(|user| user.content.password_since.max(self.logins_from));
        match (login.verified_at, valid_from) {
            (None, None) => Err(Reason::NoRule),
            (Some(_), None) => Err(Reason::Revoked),
            (Some(verified_at), Some(valid_from)) if verified_at < valid_from => Err(Reason::Revoked),
            (_, Some(_)) => Ok(()),
        }
    }

    pub(super) fn change_auth(&mut self, index: Index, change: &AuthChange) -> Result<(), Rejection> {
        let mut settings = self.settings.content.clone();
        match change {
            AuthChange::Enable => {
                let root = self.users.get(&ROOT.into()).ok_or(EtcdRejection::NoRootUser)?;
                if !root.content.roles.contains(&ROOT.into()) {
                    return Err(EtcdRejection::NoRootRole.into());
                }
                settings.mode = Mode::All;
                settings.dry_run = false;
                self.set_settings(index, settings);
            }
            AuthChange::Disable if settings.mode == Mode::Open => {}
            AuthChange::Disable => {
                settings.mode = Mode::Open;
                settings.public_discovery = false;
                settings.dry_run = false;
                self.set_settings(index, settings);
                self.logins_from = self.auth_revision() + 1;
            }
            AuthChange::User(name, change) => self.change_user(index, name, change)?,
            AuthChange::Role(name, change) => self.change_role(index, name, change)?,
        }
        self.auth_changes += u64::from(self.revision == index);
        Ok(())
    }

    /// True if a user or role is `root`, and without it nobody might be able to administer the cluster.
    fn is_protected(&self, name: &str) -> bool {
        name == ROOT && self.settings.content.mode != Mode::Open
    }

    fn change_user(&mut self, index: Index, name: &Arc<str>, change: &UserChange) -> Result<(), Rejection> {
        let mut user = match (self.users.get(name), change) {
            (Some(_), UserChange::Add(_)) => Err(EtcdRejection::UserExists),
            (None, UserChange::Add(_)) if name.is_empty() => Err(EtcdRejection::UserNameEmpty),
            (None, UserChange::Add(_)) => Ok(User::default()),
            (None, _) => Err(EtcdRejection::UserNotFound),
            (Some(row), _) => Ok(row.content.clone()),
        }?;
        match change {
            UserChange::Add(password) => {
                user.name = name.clone();
                user.password.clone_from(password);
                user.password_since = self.auth_revision() + 1;
            }
            UserChange::SetPassword(password) => {
                user.password = user.password.and(Some(password.clone()));
                user.password_since = self.auth_revision() + 1;
            }
            UserChange::Delete if self.is_protected(name) => {
                return Err(EtcdRejection::InvalidAuthManagement.into());
            }
            UserChange::Delete => {
                self.remove_user(index, name);
                return Ok(());
            }
            UserChange::Grant(role) if **role != *ROOT && !self.user_roles.contains(role) => {
                return Err(EtcdRejection::RoleNotFound.into());
            }
            UserChange::Grant(role) if user.roles.contains(role) => return Ok(()),
            UserChange::Grant(role) => {
                user.roles.push(role.clone());
                user.roles.sort_unstable();
            }
            UserChange::Revoke(role) if self.is_protected(name) && self.is_protected(role) => {
                return Err(EtcdRejection::InvalidAuthManagement.into());
            }
            UserChange::Revoke(role) => {
                let position = user.roles.iter().position(|granted| granted == role);
                user.roles.remove(position.ok_or(EtcdRejection::RoleNotGranted)?);
            }
        }
        self.set_user(index, user)
    }

    fn change_role(&mut self, index: Index, name: &Arc<str>, change: &RoleChange) -> Result<(), Rejection> {
        let mut role = match (self.user_roles.get(name), change) {
            (_, RoleChange::Delete) if self.is_protected(name) => Err(EtcdRejection::InvalidAuthManagement),
            (_, RoleChange::Grant(granted)) if granted.keys.is_empty() => {
                Err(EtcdRejection::InvalidAuthManagement)
            }
            (Some(_), RoleChange::Add) => Err(EtcdRejection::RoleExists),
            (None, RoleChange::Add) if name.is_empty() => Err(EtcdRejection::RoleNameEmpty),
            (None, RoleChange::Add) => Ok(UserRole::default()),
            (None, _) => Err(EtcdRejection::RoleNotFound),
            (Some(row), _) => Ok(row.content.clone()),
        }?;
        match change {
            RoleChange::Add => role.name = name.clone(),
            RoleChange::Delete => {
                self.remove_user_role(index, name);
                return Ok(());
            }
            RoleChange::Grant(granted) => {
                role.permissions.retain(|permission| permission.keys != granted.keys);
                let position = role.permissions.partition_point(|permission| permission.keys < granted.keys);
                role.permissions.insert(position, granted.clone());
            }
            RoleChange::Revoke(keys) => {
                let position = role.permissions.iter().position(|permission| permission.keys == *keys);
                role.permissions.remove(position.ok_or(EtcdRejection::PermissionNotGranted)?);
            }
        }
        // etcd's tools create the role `root`. Its row takes nothing from its rights.
        self.store_user_role(index, role)
    }
}
