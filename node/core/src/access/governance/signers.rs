//! Signers of grants: what they can grant, and their own revocations.
//!
//! The id of a grant doesn't say who has signed it. So the id of a signer's revocation begins with the key of its
//! authority, and ends only grants of that key. The signer proves itself by a grant with the subject
//! [`Authority::REVOKER`], one block and no right. No holder of another grant can make that.

use std::sync::Arc;

use bytes::Bytes;

use super::Governance;
use crate::{
    access::{Access, Authority, GrantBlock, GrantClaims, Principal, Reason, RequestAuthor, RuleSet},
    command::GrantRevocation,
    kv::KeyRange,
    limits,
    outcome::Rejection,
    time::WallTime,
};

/// Beginning of the ids of signers' revocations.
const OF_SIGNER: &[u8] = b"signer:";
/// Greatest length of a block's id in such a revocation.
const BLOCK_ID_BYTES_MAX: usize = 64;

impl Principal {
    /// True for the grant by which a signer proves that it has its key.
    pub fn is_signers_proof(&self) -> bool {
        let has_no_right = || self.rules.rules().iter().all(|rule| rule.access == Access::Deny);
        *self.id == *Authority::REVOKER
            && self.authority.is_some()
            && self.credentials.len() == 1
            && has_no_right()
    }
}

impl Authority {
    /// Subject of the grant with which a signer revokes others.
    pub const REVOKER: &str = "spine/revoker";
}

impl GrantRevocation {
    /// Id by which the holder of a key revokes a block of its own grants.
    pub fn signers_id(public_key: &[u8], block: &[u8]) -> Bytes {
        [OF_SIGNER, public_key, block].concat().into()
    }

    /// True if it has an id of [`signers_id`](Self::signers_id).
    pub(crate) fn has_signers_id(&self) -> bool {
        self.ids.iter().any(|id| id.starts_with(OF_SIGNER))
    }
}

impl Governance {
    /// True if a block of this authority's grant is revoked, by an administrator or by its signer.
    pub fn is_block_revoked(&self, authority: Option<&Arc<str>>, block: &Bytes) -> bool {
        let signer = authority.and_then(|name| self.authorities.get(name));
        self.is_revoked(block)
            || signer
                .is_some_and(|row| self.is_revoked(&GrantRevocation::signers_id(&row.content.key, block)))
    }

    /// Beginning of the ids that an author may revoke as a signer. `None` if it hasn't shown that it is one.
    fn revocable_by(&self, author: &RequestAuthor) -> Option<Bytes> {
        let authority = author.authority.as_ref().filter(|_| *author.principal == *Authority::REVOKER)?;
        Some(GrantRevocation::signers_id(&self.authorities.get(authority)?.content.key, &[]))
    }

    /// True if the author revokes only grants that it has signed, and only until they expire.
    pub(crate) fn is_by_signer(&self, revocation: &GrantRevocation, author: &RequestAuthor) -> bool {
        let own = self.revocable_by(author).filter(|_| revocation.expires.is_some());
        let is_own = |id: &Bytes, own: &[u8]| {
            id.strip_prefix(own).is_some_and(|block| block.len() <= BLOCK_ID_BYTES_MAX)
        };
        own.is_some_and(|own| revocation.ids.iter().all(|id| is_own(id, &own)))
    }

    /// Refuses a signer with too many revocations.
    pub(crate) fn check_signers_room(&self, author: &RequestAuthor) -> Result<(), Rejection> {
        let Some(own) = self.revocable_by(author) else { return Ok(()) };
        let KeyRange { start, end } = KeyRange::prefix(own);
        if self.revocations.count(start..end.unwrap_or_default()) > limits::SIGNER_REVOCATIONS_MAX {
            return Err(Rejection::too_many("revocations of one signer", limits::SIGNER_REVOCATIONS_MAX));
        }
        Ok(())
    }

    /// Holder of the widest grant that an authority can sign now, or that has outlived its operator.
    ///
    /// # Errors
    /// As for [`grant`](Self::grant).
    pub fn widest_grant(&self, name: &Arc<str>) -> Result<Principal, Reason> {
        let chain = self.authority_chain(name);
        let own = &chain.first().ok_or(Reason::UnknownAuthority)?.content;
        let mut ceilings = chain.iter().map(|row| &row.content.ceiling);
        let rules =
            ceilings.try_fold(own.ceiling.clone(), RuleSet::within).map_err(|_| Reason::TooManyRules)?;
        // No revocation can have so long an id.
        let kept = own.kept_grants.iter().find(|id| !self.is_block_revoked(Some(name), id));
        let id = kept.cloned().unwrap_or_else(|| vec![0; limits::NAME_BYTES_MAX + 1].into());
        // The last moment of all is within every lifetime, and after every floor.
        let last = WallTime(u64::MAX);
        let block = GrantBlock { id, rules, not_before: Some(last), expires: Some(last) };
        let claims =
            GrantClaims { subject: "".into(), authority: name.clone(), issued: last, blocks: vec![block] };
        self.grant(&claims).map(|principal| Principal { not_before: None, ..principal })
    }
}
