//! Root authority of the cluster, and its replacement.

use std::sync::Arc;

use super::{Governance, GovernanceRow};
use crate::access::Authority;

impl Governance {
    /// Root authority, unless it is revoked.
    pub fn root_authority(&self) -> Option<&Arc<GovernanceRow<Authority>>> {
        let mut authorities = self.authorities.iter().map(|(_, row)| row);
        authorities.find(|row| self.is_root(&row.content))
    }

    /// True for the root. The authority of an operator has no parent either if there was no root.
    pub(super) fn is_root(&self, authority: &Authority) -> bool {
        authority.parent.is_none()
            && !authority.is_revoked
            && self.identities.with_authority(&authority.name).is_none()
    }

    /// Root authority with another public key. It keeps its name, its ceiling and the authorities below it.
    /// If there is no root, or it is revoked, this is a new one, which may grant everything.
    pub fn root_with_key(&self, key: [u8; 32]) -> Authority {
        let new = Authority::root(key);
        if let Some(row) = self.root_authority() {
            return Authority { key: new.key, ..row.content.clone() };
        }
        // The name of a revoked authority can't be used again.
        let numbered = (2..).map(|number| Arc::from(format!("{}-{number}", Authority::ROOT)));
        let mut names = std::iter::once(new.name.clone()).chain(numbered);
        let name = names.find(|name| !self.authorities.contains(name));
        Authority { name: name.expect("the table has an end, and the numbers have none"), ..new }
    }
}
