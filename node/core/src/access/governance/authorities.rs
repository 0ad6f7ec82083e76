//! Authorities and revocations of grants.

use std::sync::Arc;

use bytes::Bytes;

use super::{Expiring, Governance, GovernanceRow, GovernanceTable, check_name, put};
use crate::{
    access::{Authority, Revocation},
    id::Index,
    limits,
    outcome::Rejection,
    table::Table,
    time::Ttl,
};

/// Size of an Ed25519 public key, in bytes.
const PUBLIC_KEY_BYTES: usize = 32;

impl Governance {
    /// Authorities by name, with the revoked ones.
    pub fn authorities(&self) -> &GovernanceTable<Authority> {
        &self.authorities
    }

    /// Authority and those above it up to the root. Empty if it isn't registered.
    pub fn authority_chain(&self, name: &Arc<str>) -> Vec<&Arc<GovernanceRow<Authority>>> {
        let first = self.authorities.get(name);
        let chain = std::iter::successors(first, |row| self.authorities.get(row.content.parent.as_ref()?));
        chain.take(limits::AUTHORITY_CHAIN_MAX).collect()
    }

    /// Registers an authority, or changes its key, ceiling and longest lifetime.
    ///
    /// # Errors
    /// A limit is exceeded, the authority would be wider than the one above it, one of the chain is revoked,
    /// there is another root, or another authority has the key.
    pub fn set_authority(&mut self, index: Index, authority: Authority) -> Result<(), Rejection> {
        check_name("authority name", &authority.name)?;
        if authority.key.len() != PUBLIC_KEY_BYTES {
            return Err(Rejection::invalid("the public key of an authority has 32 bytes"));
        }
        if let Some(before) = self.authorities.get(&authority.name)
            && (before.content.is_revoked || before.content.parent != authority.parent)
        {
            return Err(Rejection::invalid(
                "an authority can't be restored after its revocation, or moved below another one",
            ));
        }
        self.check_key(&authority)?;
        match &authority.parent {
            Some(parent) => self.check_below(&authority, parent)?,
            None => self.check_only_root(&authority.name)?,
        }
        let name = authority.name.clone();
        put(&mut self.authorities, index, &name, authority, ("authorities", limits::GOVERNANCE_ROWS_MAX))?;
        self.revision = index;
        Ok(())
    }

    /// Revokes an authority, with all its grants and everything below it. Its row stays, so that its name
    /// can't be used again. Returns false if it doesn't exist.
    pub fn revoke_authority(&mut self, index: Index, name: &Arc<str>) -> bool {
        let Some(row) = self.authorities.get(name) else {
            return false;
        };
        let mut row = row.clone();
        let changed = Arc::make_mut(&mut row);
        changed.content.is_revoked = true;
        changed.modify_index = index;
        self.authorities.put(name.clone(), row);
        self.revision = index;
        true
    }

    /// Revokes a grant by the revocation id of one of its blocks, with all grants that were narrowed from
    /// this block.
    ///
    /// # Errors
    /// The id is too long, or there are too many revocations.
    pub fn revoke_grant(&mut self, index: Index, id: Bytes, revocation: Revocation) -> Result<(), Rejection> {
        if id.len() > limits::NAME_BYTES_MAX {
            return Err(Rejection::invalid("the revocation ID is too long"));
        }
        if let Some(before) = self.revocations.get(&id) {
            // The later expiry counts, and no expiry is the latest.
            let earlier = |old, new| matches!((old, new), (Some(old), Some(new)) if old < new);
            let old = before.content.expires;
            let new = revocation.expires;
            if old.is_none() || (new.is_some() && !earlier(old, new)) {
                return Ok(());
            }
            self.drop_revocation(&id);
        } else if self.revocations.len() >= limits::REVOCATIONS_MAX {
            return Err(Rejection::too_many("revocations", limits::REVOCATIONS_MAX));
        }
        let row = GovernanceRow { content: revocation, create_index: index, modify_index: index };
        self.load_revocation(id, Arc::new(row));
        self.revision = index;
        Ok(())
    }

    /// Revocations of grants, by revocation id.
    pub fn revocations(&self) -> &Table<Bytes, Arc<GovernanceRow<Revocation>>> {
        &self.revocations
    }

    /// Loads a revocation from a snapshot.
    pub(crate) fn load_revocation(&mut self, id: Bytes, row: Arc<GovernanceRow<Revocation>>) {
        if let Some(expires) = row.content.expires {
            self.expiring.insert((expires, Expiring::Revocation(id.clone())), ());
        }
        self.revocations.put(id, row);
    }

    /// True if a block of a grant is revoked.
    pub fn is_revoked(&self, id: &Bytes) -> bool {
        self.revocations.contains(id)
    }

    pub(super) fn drop_revocation(&mut self, id: &Bytes) {
        let row = self.revocations.remove(id);
        if let Some(expires) = row.and_then(|row| row.content.expires) {
            self.expiring.remove(&(expires, Expiring::Revocation(id.clone())));
        }
    }

    /// Checks that no other authority has the key, revoked ones included. Otherwise a revocation could be
    /// undone by another name, and it wouldn't be clear whose limits hold for a grant.
    pub(super) fn check_key(&self, authority: &Authority) -> Result<(), Rejection> {
        let mut others = self.authorities.iter().filter(|(name, _)| **name != authority.name);
        match others.find(|(_, row)| row.content.key == authority.key) {
            Some((other, _)) => Err(Rejection::invalid(format!("the key belongs to authority {other:?}"))),
            None => Ok(()),
        }
    }

    /// Checks that an authority stays within the one above it.
    fn check_below(&self, authority: &Authority, parent: &Arc<str>) -> Result<(), Rejection> {
        let chain = self.authority_chain(parent);
        let Some(above) = chain.first().map(|row| &row.content) else {
            return Err(Rejection::invalid(format!("there is no authority {parent:?}")));
        };
        if chain.len() >= limits::AUTHORITY_CHAIN_MAX {
            return Err(Rejection::too_many(
                "authorities from the root to this one",
                limits::AUTHORITY_CHAIN_MAX,
            ));
        }
        if chain.iter().any(|row| row.content.is_revoked) {
            return Err(Rejection::invalid(format!("authority {parent:?} is revoked")));
        }
        if let Some(rule) = authority.ceiling.excess_in_entry(&above.ceiling) {
            return Err(Rejection::invalid(format!(
                "the ceiling exceeds that of authority {parent:?}: {rule}"
            )));
        }
        let own = authority.longest_lifetime;
        let limit = above.longest_lifetime;
        if limit > Ttl(0) && (own == Ttl(0) || own > limit) {
            return Err(Rejection::invalid(format!(
                "the longest lifetime exceeds that of authority {parent:?}: {limit}"
            )));
        }
        Ok(())
    }

    fn check_only_root(&self, name: &Arc<str>) -> Result<(), Rejection> {
        let mut others = self.authorities.iter().filter(|(other, _)| *other != name);
        match others.find(|(_, row)| self.is_root(&row.content)) {
            Some((root, _)) => Err(Rejection::invalid(format!("authority {root:?} is the root"))),
            None => Ok(()),
        }
    }
}
