//! Users and roles of an etcd. Nobody gets a right that etcd didn't give.

use std::{collections::BTreeMap, sync::Arc};

use super::{EtcdImport, FIRST_INDEX, remarks::quoted};
use crate::{
    access::{Permission, PermissionKind, ROOT, User, UserRole},
    limits,
};

impl EtcdImport {
    /// Adds a role.
    pub fn add_role(&mut self, name: &[u8], permissions: Vec<Permission>) {
        let Some(checked) = self.name_of("role", name) else { return };
        // etcd may list an interval twice. Its permissions add up, and a revocation removes all of them.
        let mut kinds = BTreeMap::new();
        for Permission { kind, keys } in permissions {
            // etcd 3.4 stores such intervals. It takes an empty start for the end of all keys.
            if keys.is_empty() || keys.start.is_empty() {
                self.warnings.add(|| {
                    let (role, start) = (quoted(name), quoted(&keys.start));
                    format!("role {role} loses its permission from {start}, which covers no key in etcd")
                });
                continue;
            }
            let merged = kinds.entry(keys).or_insert(kind);
            if *merged != kind {
                *merged = PermissionKind::ReadWrite;
            }
        }
        let permissions = kinds.into_iter().map(|(keys, kind)| Permission { kind, keys }).collect();
        let role = UserRole { name: checked, permissions };
        if let Err(rejection) = self.state.governance.store_user_role(FIRST_INDEX, role) {
            self.obstacles.add(|| format!("role {}: {rejection}", quoted(name)));
        }
    }

    /// Adds a user, after all roles. `password` is the hash, if the user may log in with a password.
    pub fn add_user(&mut self, name: &[u8], password: Option<Arc<str>>, mut roles: Vec<Arc<str>>) {
        let Some(checked) = self.name_of("user", name) else { return };
        let governance = &mut self.state.governance;
        roles.sort_unstable();
        roles.dedup();
        roles.retain(|role| {
            let exists = **role == *ROOT || governance.user_roles().contains(role);
            if !exists {
                let missing = quoted(role.as_bytes());
                self.warnings.add(|| format!("user {} loses the missing role {missing}", quoted(name)));
            }
            exists
        });
        let user = User { name: checked.clone(), password, roles, password_since: 0 };
        if let Err(rejection) = governance.set_user(FIRST_INDEX, user) {
            self.obstacles.add(|| format!("user {}: {rejection}", quoted(name)));
        } else if governance.user(&checked).is_err() {
            let (count, bytes) = (limits::RULES_MAX, limits::RULES_BYTES_MAX);
            self.obstacles.add(|| {
                format!(
                    "the roles of user {} have more than {count} permissions or {bytes} bytes",
                    quoted(name)
                )
            });
        }
    }

    /// Sets etcd's auth revision, and the mode `all` if authentication is enabled. Called after all users.
    pub fn set_auth(&mut self, is_enabled: bool, revision: u64) {
        let governance = &mut self.state.governance;
        if is_enabled && let Err(rejection) = governance.import_enabled_auth(FIRST_INDEX) {
            self.obstacles.add(|| format!("authentication is enabled, but: {rejection}"));
        }
        if revision > limits::IMPORTED_REVISION_MAX {
            let limit = limits::IMPORTED_REVISION_MAX;
            self.obstacles.add(|| format!("the auth revision {revision} is greater than {limit}"));
        }
        governance.import_auth_revision(revision);
    }

    fn name_of(&mut self, what: &str, name: &[u8]) -> Option<Arc<str>> {
        let text = str::from_utf8(name).ok();
        if text.is_none() {
            self.obstacles.add(|| format!("the name of {what} {} is not UTF-8", quoted(name)));
        }
        text.map(Arc::from)
    }
}
