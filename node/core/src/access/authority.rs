//! Authorities, which sign grants, and the verified content of a grant.
//!
//! The cluster stores only the public keys of authorities, and no row for a grant. So any number of grants
//! costs nothing, and only revocations are stored.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Access, NamePattern, Resource, Rule, RuleSet};
use crate::{
    tagged::tagged_fields,
    time::{Ttl, WallTime},
};

tagged_fields! {
    /// Authority: a key pair of the governance layer that signs grants.
    pub Authority encoded as AuthorityField {
        /// Unique name.
        name: Arc<str> => Name,
        /// Public key, Ed25519.
        key: Bytes => Key,
        /// Authority that registered this one. `None` for the root.
        parent: Option<Arc<str>> => Parent,
        /// Rules that no grant may exceed.
        ceiling: RuleSet => Ceiling,
        /// Longest time from the beginning to the end of a grant. 0 means any time.
        longest_lifetime: Ttl => LongestLifetime,
        /// True if the authority is revoked, with all its grants and all authorities below it.
        is_revoked: bool => IsRevoked,
        /// Ids of the first blocks of the grants that outlive its operator. Since level 9, like the following.
        kept_grants: Vec<Bytes> => KeptGrants,
        /// Rules of its operator at the end of the identity. The kept grants stay within them.
        last_rules: Option<RuleSet> => LastRules,
        /// Creator, or the last one who has replaced its key. The core sets it. Since level 10.
        creator: Option<super::Creator> => Creator,
    }
}

impl Authority {
    /// Name of the first root authority.
    pub const ROOT: &str = "root";

    /// Root authority with this public key. It may grant everything, for any time.
    pub fn root(key: [u8; 32]) -> Self {
        let everything =
            Resource::ALL.map(|resource| Rule { resource, names: NamePattern::ALL, access: Access::Write });
        Self {
            name: Self::ROOT.into(),
            key: Bytes::copy_from_slice(&key),
            ceiling: RuleSet::new(everything).expect("one rule for each resource is within the limits"),
            ..Self::default()
        }
    }
}

/// Revocation of a credential by its id, kept until the credential has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Time at which the revoked credential expires. `None` if it isn't known; then the revocation is kept
    /// for ever.
    pub expires: Option<WallTime>,
}

/// Content of a grant whose signatures are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantClaims {
    /// Subject: the team, pipeline or service that the grant was made for.
    pub subject: Arc<str>,
    /// Name of the authority that signed the first block.
    pub authority: Arc<str>,
    /// Time at which the grant was issued, by the clock of the issuer.
    pub issued: WallTime,
    /// Blocks: the one that the authority signed, and one for each time that a holder narrowed the grant.
    pub blocks: Vec<GrantBlock>,
}

/// Block of a grant. The grant allows what all its blocks allow, while all of them are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantBlock {
    /// Revocation id.
    pub id: Bytes,
    /// Rules.
    pub rules: RuleSet,
    /// Time before which the block isn't valid yet.
    pub not_before: Option<WallTime>,
    /// Time at which the block expires.
    pub expires: Option<WallTime>,
}
