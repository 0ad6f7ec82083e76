//! Users and roles of etcd.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, NamePattern, Resource, Rule};
use crate::{id::Index, kv::KeyRange, tagged::tagged_fields, tree::Stamped};

/// Name of the role that allows everything. It needs no row.
pub const ROOT: &str = "root";

tagged_fields! {
    /// User.
    pub User encoded as UserField {
        /// Unique name.
        name: Arc<str> => Name,
        /// Salted hash of the password. `None` if the user has none and identifies by a certificate.
        password: Option<Arc<str>> => Password,
        /// Names of roles.
        roles: Vec<Arc<str>> => Roles,
        /// Auth revision at which the user was created or got its password. Earlier logins are void.
        password_since: u64 => PasswordSince,
    }
}

tagged_fields! {
    /// Role of users.
    pub UserRole encoded as UserRoleField {
        /// Unique name.
        name: Arc<str> => Name,
        /// Permissions, each for another interval.
        permissions: Vec<Permission> => Permissions,
    }
}

/// User that has proved its identity to a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserLogin {
    /// Name of the user.
    pub user: Arc<str>,
    /// [Auth revision](super::Governance::auth_revision) at which its password was verified. `None` for a
    /// certificate.
    pub verified_at: Option<u64>,
}

impl Stamped for UserLogin {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Change of users and roles, as etcd's API asks for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthChange {
    /// Switch to the mode `all`. The user `root` must have the role `root`.
    Enable,
    /// Switch to the mode `open`, and end all logins.
    Disable,
    /// Change the user with this name.
    User(Arc<str>, UserChange),
    /// Change the role with this name.
    Role(Arc<str>, RoleChange),
}

/// Change of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserChange {
    /// Create the user, with the hash of its password if it has one.
    Add(Option<Arc<str>>),
    /// Remove the user.
    Delete,
    /// Replace the hash of its password, and end its logins. A user without a password gets none.
    SetPassword(Arc<str>),
    /// Give it a role.
    Grant(Arc<str>),
    /// Take a role from it.
    Revoke(Arc<str>),
}

/// Change of a role of users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleChange {
    /// Create the role.
    Add,
    /// Remove the role.
    Delete,
    /// Add a permission, or replace the one for the same interval.
    Grant(Permission),
    /// Remove the permission for an interval.
    Revoke(KeyRange),
}

/// Permission for an interval of keys. The permissions of a user add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    /// Kind of permission.
    pub kind: PermissionKind,
    /// Keys, as bytes.
    pub keys: KeyRange,
}

/// Kind of a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermissionKind {
    /// Read and list keys.
    Read,
    /// Write keys. It doesn't include reading.
    Write,
    /// Read, list and write keys.
    ReadWrite,
}

impl Permission {
    /// Rule with the same meaning.
    pub fn rule(&self) -> Rule {
        Rule {
            resource: Resource::Key,
            names: NamePattern::Range(self.keys.clone()),
            access: match self.kind {
                PermissionKind::Read => Access::List,
                PermissionKind::Write => Access::WriteOnly,
                PermissionKind::ReadWrite => Access::Write,
            },
        }
    }
}
