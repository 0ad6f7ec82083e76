//! Check of an authorization when its entry is applied.
//!
//! The leader authorized the request at a governance revision. Other entries may have been applied since. The
//! request is refused as stale if one of them changed a row on which the decision rested, or if the command
//! now needs names for which it wasn't authorized. Then the leader authorizes it afresh. So no write takes
//! effect after the revocation of its credential was acknowledged.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    ANONYMOUS, Authorization, CredentialId, Governance, Need, PolicyLinks, ROOT, RequestAuthor,
    consul::is_builtin_policy,
};
use crate::id::Index;

/// Change since a request was authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stale {
    /// The settings changed.
    Settings,
    /// The credential changed, or a row to which it refers.
    Credential,
    /// The command needs more than it was authorized for.
    Needs,
}

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Settings => "the settings changed",
            Self::Credential => "the credential changed",
            Self::Needs => "the request needs other rights now",
        })
    }
}

impl Governance {
    /// Checks that an authorization still holds. Reads neither a clock nor a secret. `needs` gives the needs
    /// of the command in the present state, and is called only if they count.
    ///
    /// # Errors
    /// The first change because of which the request must be authorized afresh.
    pub fn check_authorization(
        &self,
        authorization: &Authorization,
        needs: impl FnOnce() -> Vec<Need>,
    ) -> Result<(), Stale> {
        self.check_needs(authorization, needs)
    }

    /// The same for needs that may be borrowed.
    pub(crate) fn check_needs<N: AsRef<[Need]>>(
        &self,
        authorization: &Authorization,
        needs: impl FnOnce() -> N,
    ) -> Result<(), Stale> {
        let Authorization { author, ranges, governance_revision } = authorization;
        let settings = self.settings();
        if author.is_cluster || !settings.content.is_enforced() {
            return Ok(());
        }
        if settings.modify_index > *governance_revision {
            return Err(Stale::Settings);
        }
        let is_forgotten = author.expires.is_some_and(|expires| expires <= self.forgotten_before());
        let has_changed =
            self.revision() > *governance_revision && self.has_changed(author, *governance_revision);
        if is_forgotten || has_changed {
            return Err(Stale::Credential);
        }
        let is_covered = |need: &Need| {
            !settings.content.mode.requires(need) || ranges.iter().any(|range| range.covers(need))
        };
        if needs().as_ref().iter().all(is_covered) { Ok(()) } else { Err(Stale::Needs) }
    }

    /// True if a row that belongs to the author's credential has changed since a revision.
    fn has_changed(&self, author: &RequestAuthor, since: Index) -> bool {
        let changed = self.credentials_changed(&author.credentials, author.authority.as_ref());
        changed.is_none_or(|changed| changed > since)
    }

    /// Index of the last change of the rows that belong to a credential: what it may do is the same since
    /// then. `None` if one of them is gone or revoked. The settings aren't included.
    pub fn credentials_changed(
        &self,
        credentials: &[CredentialId],
        authority: Option<&Arc<str>>,
    ) -> Option<Index> {
        let mut changed = Index(0);
        if credentials.is_empty() {
            // The anonymous token has a row only if policies were linked to it.
            changed = self.token_changed(&ANONYMOUS.into()).unwrap_or_default();
        }
        for id in credentials {
            changed = changed.max(match id {
                CredentialId::Token(accessor) => self.token_changed(accessor)?,
                CredentialId::User(name) => self.user_changed(name)?,
                CredentialId::Grant(id) if self.is_block_revoked(authority, id) => return None,
                CredentialId::Grant(_) => Index(0),
                CredentialId::Identity { method, .. } => self.identity_changed(method)?,
            });
        }
        if let Some(name) = authority {
            let chain = self.authority_chain(name);
            changed = changed.max(chain.iter().map(|row| row.modify_index).max()?);
            for operator in self.operators_of(&chain) {
                changed = changed.max(self.token_changed(&operator.token)?);
            }
        }
        Some(changed)
    }

    fn token_changed(&self, accessor: &Arc<str>) -> Option<Index> {
        let token = self.tokens().get(accessor)?;
        if !self.has_origin(&token.content) {
            return None;
        }
        let roles = token.content.roles.iter().chain(&token.content.team).map(|id| {
            self.roles().get(id).map_or(self.link_removed, |role| {
                role.modify_index.max(self.links_changed(&role.content.links))
            })
        });
        let own = [token.modify_index, self.links_changed(&token.content.links)];
        roles.chain(own).max()
    }

    /// Index of the last change of anything that may decide about the holder of another system's credential.
    /// Its rights are worked out anew from the binding rules, so all policies and roles count.
    fn identity_changed(&self, method: &Arc<str>) -> Option<Index> {
        let links = [self.policies().newest(..), self.roles().newest(..)];
        let method = self.method_changed(method)?;
        links.into_iter().flatten().chain([method]).max()
    }

    fn links_changed(&self, links: &PolicyLinks) -> Index {
        let stored = links.policies.iter().filter(|id| !is_builtin_policy(id));
        let changed = stored.map(|id| {
            let policy = self.policies().get(id);
            policy.map_or(self.link_removed, |policy| policy.modify_index)
        });
        changed.max().unwrap_or_default()
    }

    fn user_changed(&self, name: &Arc<str>) -> Option<Index> {
        let user = self.users().get(name)?;
        let stored = user.content.roles.iter().filter(|role| ***role != *ROOT);
        let roles = stored.map(|role| {
            let role = self.user_roles().get(role);
            role.map_or(self.link_removed, |role| role.modify_index)
        });
        roles.chain([user.modify_index]).max()
    }
}
