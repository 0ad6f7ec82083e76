//! Authorization of a request, as entry format 2 holds it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, CredentialId, NamePattern, Need, Resource, steps::compare};
use crate::{command::Dialect, id::Index, kv::KeyRange, tagged::tagged_fields, time::WallTime};

/// Author of a request, and what the leader relied on when it authorized the request. Part of each request
/// and of each renewal in entry format 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorization {
    /// Author of the request.
    pub author: RequestAuthor,
    /// Names for which the request was authorized. A command that needs more is refused as stale when it is
    /// applied.
    pub ranges: Vec<AuthorizedRange>,
    /// Governance revision at which the request was authorized: the index of the last change of the
    /// governance tables.
    pub governance_revision: Index,
}

impl Authorization {
    /// Authorization of a request that a server of the cluster made itself.
    pub fn internal() -> Self {
        RequestAuthor::new(Dialect::Internal, None).into()
    }
}

/// Authorization that relies on no rights. It is enough while the registry is open.
impl From<RequestAuthor> for Authorization {
    fn from(author: RequestAuthor) -> Self {
        Self { author, ..Self::default() }
    }
}

impl RequestAuthor {
    /// Author without a credential.
    pub fn new(dialect: Dialect, peer: Option<Arc<str>>) -> Self {
        Self { dialect, peer, is_cluster: dialect.is_cluster(), ..Self::default() }
    }
}

tagged_fields! {
    /// Author of a request. By default it is a client without a credential.
    pub RequestAuthor encoded as AuthorField {
        /// Name of the principal. Empty for a client without a credential.
        principal: Arc<str> => Principal,
        /// All ids of the credential, never a secret.
        credentials: Vec<CredentialId> => Credentials,
        /// Authority that signed the grant.
        authority: Option<Arc<str>> => Authority,
        /// Time at which the credential expires. A revocation is forgotten after this time.
        expires: Option<WallTime> => Expires,
        /// API through which the request came.
        dialect: Dialect => Dialect,
        /// Network address of the client.
        peer: Option<Arc<str>> => Peer,
        /// True if a server of the cluster made the request itself. Such a request needs no rights.
        is_cluster: bool => IsCluster,
        /// Name for people at the time of the request. Only audit records have it, since level 11.
        name: Arc<str> => Name,
    }
}

/// Interval of names to which an access was allowed. It contains the names that the request needed, and its
/// neighbours under the same rule. So a command that needs another of these names when it is applied isn't
/// refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuthorizedRange {
    /// Kind of item.
    pub resource: Resource,
    /// Allowed access.
    pub access: Access,
    /// Names, as bytes. Names of services and nodes are in lower case.
    pub names: KeyRange,
}

impl AuthorizedRange {
    /// Sorts intervals and joins those that overlap or touch.
    pub(super) fn merged(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = (next.resource, next.access) == (kept.resource, kept.access)
                && kept.names.end.as_ref().is_none_or(|end| next.names.start <= *end);
            if touches && let Some(end) = &kept.names.end {
                let reaches_further = next.names.end.as_ref().is_none_or(|next| next > end);
                if reaches_further {
                    kept.names.end = next.names.end.take();
                }
            }
            touches
        });
        ranges
    }

    /// True if the interval includes everything that a need requires.
    pub fn covers(&self, need: &Need) -> bool {
        let has_access = match need.access {
            Access::Read => matches!(self.access, Access::Read | Access::List),
            Access::Deny | Access::List | Access::Write | Access::WriteOnly => self.access == need.access,
        };
        has_access && self.resource == need.resource && self.contains(&need.names)
    }

    fn contains(&self, names: &NamePattern) -> bool {
        let ignores_case = self.resource.ignores_case();
        let begins = compare(&self.names.start, names.first(), ignores_case).is_le();
        // The first name after the interval must also be after all needed names.
        begins
            && self.names.end.as_ref().is_none_or(|end| {
                compare(end, names.first(), ignores_case).is_gt() && !names.reaches(end, ignores_case)
            })
    }
}
