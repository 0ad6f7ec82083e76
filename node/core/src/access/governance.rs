//! Governance tables: everything that decisions about access rest on.
//!
//! The *governance revision* is the index of the last change of these tables, and each row has the index of
//! its own last change. So whoever knows the revision of a decision can see whether a row has changed since.

mod auth;
mod authorities;
mod expiry;
mod identities;
mod import;
mod logins;
mod people;
mod root;
mod signers;
mod teams;
mod tokens;
mod update;
mod users;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::{expiry::FormerFloor, teams::Teams};
pub use self::{people::Creator, teams::Amount};
use super::{
    AccessSettings, AuthMethod, Authority, BindingRule, Policy, Revocation, Role, SecretHash, Token, User,
    UserRole,
};
use crate::{
    codec,
    id::{Index, check_name},
    identity::Identities,
    limits,
    outcome::Rejection,
    table::Table,
    tagged::tagged_fields,
    time::WallTime,
    tree::{Stamped, Tree},
};

/// Table of rows by id or name.
pub type GovernanceTable<T> = Table<Arc<str>, Arc<GovernanceRow<T>>>;

/// Row of a governance table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GovernanceRow<T> {
    /// Content of the row.
    pub content: T,
    /// Index at which the row was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl<T> Stamped for GovernanceRow<T> {
    fn index(&self) -> Index {
        self.modify_index
    }
}

/// Settings, credentials and the rows that they refer to.
#[derive(Clone, Debug, Default)]
pub struct Governance {
    pub(super) settings: GovernanceRow<AccessSettings>,
    /// Index of the last change of any row.
    pub(super) revision: Index,
    /// Index of the last removal of a policy, role or user role. A missing row that a credential refers to
    /// may have been removed then.
    pub(super) link_removed: Index,
    /// Index at which the first management token was created.
    bootstrapped: Option<Index>,
    pub(crate) policies: GovernanceTable<Policy>,
    pub(crate) roles: GovernanceTable<Role>,
    /// Names of the policies, and of the roles. Derived from them.
    policy_names: Tree<Arc<str>, ()>,
    role_names: Tree<Arc<str>, ()>,
    pub(crate) tokens: GovernanceTable<Token>,
    /// Accessor ids by the hashes of their secrets. Derived from the tokens.
    by_secret: Tree<(SecretHash, Arc<str>), ()>,
    pub(crate) users: GovernanceTable<User>,
    pub(crate) user_roles: GovernanceTable<UserRole>,
    pub(crate) authorities: GovernanceTable<Authority>,
    pub(crate) revocations: Table<Bytes, Arc<GovernanceRow<Revocation>>>,
    /// Tokens and revocations by the time of their expiry. Derived from both.
    expiring: Tree<(WallTime, Expiring), ()>,
    pub(super) forgotten_before: WallTime,
    pub(super) former_floor: FormerFloor,
    pub(crate) auth_methods: GovernanceTable<AuthMethod>,
    pub(crate) binding_rules: GovernanceTable<BindingRule>,
    /// Accessor ids of the tokens of logins by their auth methods: name and index of the creation. Derived
    /// from the tokens.
    by_method: Tree<(Arc<str>, Index, Arc<str>), ()>,
    /// Removed auth methods whose tokens aren't all dropped yet.
    removed_methods: Vec<(Arc<str>, Index)>,
    /// Number of changes through etcd's API.
    auth_changes: u64,
    /// Auth revision before which all logins of users are void.
    logins_from: u64,
    pub(crate) identities: Identities,
    pub(crate) teams: Teams,
}

tagged_fields! {
    /// Values of the governance tables that are no rows of them, as they are stored.
    pub(crate) GovernanceScalars encoded as GovernanceScalar {
        /// Settings.
        settings: GovernanceRow<AccessSettings> => Settings,
        /// Governance revision.
        revision: Index => Revision,
        /// Index of the last removal of a policy, role or user role.
        link_removed: Index => LinkRemoved,
        /// Time up to which expired credentials are forgotten.
        forgotten_before: WallTime => ForgottenBefore,
        /// Index at which the first management token was created.
        bootstrapped: Option<Index> => Bootstrapped,
        /// Removed auth methods whose tokens aren't all dropped yet: name and index of the creation.
        removed_methods: Vec<(Arc<str>, Index)> => RemovedMethods,
        /// Number of changes through etcd's API.
        auth_changes: u64 => AuthChanges,
        /// Auth revision before which all logins of users are void.
        logins_from: u64 => LoginsFrom,
        /// Floor that a wrong clock had set.
        former_floor: FormerFloor => FormerFloor,
    }
}

/// Row that is dropped some time after it has expired.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Expiring {
    /// Token, by accessor id.
    Token(Arc<str>),
    /// Revocation, by id.
    Revocation(Bytes),
}

impl Governance {
    /// Governance revision: the index of the last change.
    pub fn revision(&self) -> Index {
        self.revision
    }

    /// Identities and invitations.
    pub fn identities(&self) -> &Identities {
        &self.identities
    }

    /// Settings of the authorizer.
    pub fn settings(&self) -> &GovernanceRow<AccessSettings> {
        &self.settings
    }

    /// Changes the settings. Settings that are in force already change nothing, so no request becomes stale.
    pub fn set_settings(&mut self, index: Index, settings: AccessSettings) {
        let before = &self.settings;
        let is_new = before.modify_index == Index(0);
        if !is_new && before.content == settings {
            return;
        }
        self.settings = GovernanceRow {
            content: settings,
            create_index: if is_new { index } else { before.create_index },
            modify_index: index,
        };
        self.revision = index;
    }

    /// Index at which the first management token was created. `None` if there was none yet, and anybody may
    /// create it.
    pub fn bootstrapped(&self) -> Option<Index> {
        self.bootstrapped
    }

    pub(crate) fn scalars(&self) -> GovernanceScalars {
        GovernanceScalars {
            settings: self.settings.clone(),
            revision: self.revision,
            link_removed: self.link_removed,
            forgotten_before: self.forgotten_before,
            bootstrapped: self.bootstrapped,
            removed_methods: self.removed_methods.clone(),
            auth_changes: self.auth_changes,
            logins_from: self.logins_from,
            former_floor: self.former_floor,
        }
    }

    pub(crate) fn load_scalars(&mut self, scalars: GovernanceScalars) {
        self.settings = scalars.settings;
        self.revision = scalars.revision;
        self.link_removed = scalars.link_removed;
        self.forgotten_before = scalars.forgotten_before;
        self.bootstrapped = scalars.bootstrapped;
        self.removed_methods = scalars.removed_methods;
        self.auth_changes = scalars.auth_changes;
        self.logins_from = scalars.logins_from;
        self.former_floor = scalars.former_floor;
    }
}

/// Stores a row with its index.
///
/// # Errors
/// The row is too large, or it is new and the table has reached `limit`.
fn put<T: Clone + Serialize>(
    table: &mut GovernanceTable<T>,
    index: Index,
    key: &Arc<str>,
    content: T,
    (what, limit): (&str, usize),
) -> Result<(), Rejection> {
    let before = table.get(key);
    if before.is_none() && table.len() >= limit {
        return Err(Rejection::too_many(what, limit));
    }
    let size = codec::encoded_len(&content);
    if size > limits::GOVERNANCE_ROW_BYTES_MAX as u64 {
        return Err(Rejection::TooLarge {
            what: format!("row of the {what}").into(),
            size,
            limit: limits::GOVERNANCE_ROW_BYTES_MAX as u64,
        });
    }
    let create_index = before.map_or(index, |row| row.create_index);
    table.put(key.clone(), Arc::new(GovernanceRow { content, create_index, modify_index: index }));
    Ok(())
}

/// Checks the ids or names to which a row refers.
fn check_links<'a>(
    what: &str,
    links: &'a [Arc<str>],
    exists: impl Fn(&'a Arc<str>) -> bool,
) -> Result<(), Rejection> {
    check_count(what, links.len())?;
    match links.iter().find(|link| !exists(link)) {
        Some(link) => Err(Rejection::invalid(format!("{what}: there is no {link:?}"))),
        None => Ok(()),
    }
}

fn check_count(what: &str, count: usize) -> Result<(), Rejection> {
    if count > limits::ACCESS_LINKS_MAX {
        return Err(Rejection::too_many(what, limits::ACCESS_LINKS_MAX));
    }
    Ok(())
}
