//! Authentication of a cluster that is administered by etcd's users, or begins with those of an etcd.

use super::Governance;
use crate::{
    access::{AuthChange, Mode, ROOT},
    id::Index,
    outcome::Rejection,
};

impl Governance {
    /// Reset that the first management token needs in a cluster that has an administrator already. Only a
    /// server gives resets, and no request has this index.
    pub const FIRST_RESET: Index = Index(0);

    /// True if the cluster has never had a management token.
    pub fn lacks_first_token(&self) -> bool {
        self.bootstrapped.is_none_or(|index| index == Self::FIRST_RESET)
    }

    /// Makes the first management token need a reset if the user `root` administers the cluster. No stranger
    /// can become an administrator of an etcd with authentication either.
    pub(crate) fn close_bootstrap_for_root(&mut self) {
        let root = self.users.get(&ROOT.into()).filter(|user| user.content.roles.contains(&ROOT.into()));
        if root.is_some() && self.settings.content.mode != Mode::Open {
            self.bootstrapped.get_or_insert(Self::FIRST_RESET);
        }
    }

    /// Takes over the auth revision, by which JWTs from before a change of users or roles are refused.
    pub(crate) fn import_auth_revision(&mut self, revision: u64) {
        self.auth_changes = revision.saturating_sub(1);
    }

    /// Switches to the mode `all`. The bootstrap is closed in the state itself, because a new cluster serves
    /// clients before its feature level is raised.
    pub(crate) fn import_enabled_auth(&mut self, index: Index) -> Result<(), Rejection> {
        self.change_auth(index, &AuthChange::Enable)?;
        self.close_bootstrap_for_root();
        Ok(())
    }
}
