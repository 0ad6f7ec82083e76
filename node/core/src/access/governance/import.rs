//! Authentication of a cluster that begins with the users of an etcd.

use super::Governance;
use crate::{access::AuthChange, id::Index, outcome::Rejection};

/// Value of `bootstrapped` in a cluster that has never had a management token, but has an administrator. No
/// request has this index.
const CLOSED_BY_IMPORT: Index = Index(0);

impl Governance {
    /// True if the cluster has never had a management token.
    pub fn lacks_first_token(&self) -> bool {
        self.bootstrapped.is_none_or(|index| index == CLOSED_BY_IMPORT)
    }

    /// Takes over the auth revision, by which JWTs from before a change of users or roles are refused.
    pub(crate) fn import_auth_revision(&mut self, revision: u64) {
        self.auth_changes = revision.saturating_sub(1);
    }

    /// Switches to the mode `all`. No stranger could become an administrator of etcd, so the first management
    /// token needs a reset, which only a server gives.
    pub(crate) fn import_enabled_auth(&mut self, index: Index) -> Result<(), Rejection> {
        self.change_auth(index, &AuthChange::Enable)?;
        self.bootstrapped = Some(CLOSED_BY_IMPORT);
        Ok(())
    }
}
