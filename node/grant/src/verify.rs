//! Verification of grants.

use std::sync::Arc;

use bytes::Bytes;
use spine_core::{
    WallTime,
    access::{Authority, Governance, GrantBlock, GrantClaims, Principal, Reason},
};

use crate::{
    contents::{Block, Contents},
    envelope::Envelope,
    key::{KeyId, PublicKey},
    restrictions::Caveats,
};

/// Verified grant: what its holder may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Holder with the rules, the times and the ids of all blocks.
    pub principal: Arc<Principal>,
    /// Conditions for each request.
    pub caveats: Caveats,
    /// Time at which the grant was issued, by the clock of the issuer.
    pub issued: WallTime,
}

/// Grant with valid signatures. They stay valid, so they are checked once. Whether the grant is accepted also
/// depends on the authorities and the revocations. No part of this can be used as a credential.
#[derive(Clone, Debug)]
pub struct SignedGrant {
    /// Key with which the first block was signed.
    signer: Bytes,
    claims: GrantClaims,
    caveats: Caveats,
    issued: WallTime,
}

impl SignedGrant {
    /// Reads a grant and checks its signatures with the public keys of the registered authorities.
    ///
    /// # Errors
    /// [`Reason::Malformed`], [`Reason::UnknownAuthority`], [`Reason::BadSignature`] or
    /// [`Reason::TooManyRules`].
    pub fn check(token: &str, governance: &Governance) -> Result<Self, Reason> {
        let envelope = Envelope::open(token)?;
        let key_id = envelope.key_id().ok_or(Reason::UnknownAuthority)?;
        // Several keys can have the same id, because it is short.
        let mut named = authorities(governance, key_id).peekable();
        named.peek().ok_or(Reason::UnknownAuthority)?;
        let (authority, _) =
            named.find(|(_, key)| envelope.is_signed_by(*key)).ok_or(Reason::BadSignature)?;
        let contents = Contents::of(&envelope)?;
        Ok(Self {
            signer: authority.key.clone(),
            caveats: contents.caveats(),
            issued: contents.issued,
            claims: claims(&contents, authority),
        })
    }

    /// True if the authority still has the key with which the grant was signed. Otherwise the signatures must
    /// be checked again.
    pub fn is_current(&self, governance: &Governance) -> bool {
        let authority = governance.authorities().get(&self.claims.authority);
        authority.is_some_and(|row| row.content.key == self.signer)
    }

    /// Judges the grant by everything but the time.
    ///
    /// # Errors
    /// [`Reason::UnknownAuthority`], [`Reason::AuthorityRevoked`], [`Reason::Revoked`],
    /// [`Reason::IssuedTooEarly`], [`Reason::TooWide`], [`Reason::TooLong`] or [`Reason::TooManyRules`].
    pub fn judge(&self, governance: &Governance) -> Result<Grant, Reason> {
        if !self.is_current(governance) {
            return Err(Reason::UnknownAuthority);
        }
        Ok(Grant {
            principal: Arc::new(governance.grant(&self.claims)?),
            caveats: self.caveats.clone(),
            issued: self.issued,
        })
    }
}

/// Authorities whose keys have an id, with these keys.
fn authorities(governance: &Governance, id: KeyId) -> impl Iterator<Item = (&Authority, PublicKey)> {
    let authorities = governance.authorities().iter().map(|(_, row)| &row.content);
    authorities
        .filter(move |authority| KeyId::of(&authority.key) == Some(id))
        .filter_map(|authority| Some((authority, PublicKey::from_bytes(&authority.key).ok()?)))
}

/// Converts the contents of a grant to the form that the core judges.
fn claims(contents: &Contents, authority: &Authority) -> GrantClaims {
    let signed_rules = contents.signed_rules();
    let block = |block: &Block| GrantBlock {
        id: block.id.clone(),
        // A block without rules takes none away.
        rules: block.restrictions.rules.as_ref().unwrap_or(&signed_rules).clone(),
        // No grant is valid before it was issued.
        not_before: block.restrictions.not_before.max(Some(contents.issued)),
        expires: block.restrictions.expires,
    };
    GrantClaims {
        subject: contents.subject.clone(),
        authority: authority.name.clone(),
        issued: contents.issued,
        blocks: contents.blocks.iter().map(block).collect(),
    }
}
