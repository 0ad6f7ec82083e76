//! Owners of request sessions and leases.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CredentialId, Governance, RequestAuthor};
use crate::{id::Index, tree::Stamped};

/// Owner of a request session or a lease. It outlives a credential that is renewed, such as a grant or a JWT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// A server of the cluster.
    Cluster,
    /// All clients without a credential.
    Anonymous,
    /// Token, by its accessor id.
    Token(Arc<str>),
    /// User of etcd, by name.
    User(Arc<str>),
    /// Subject of an authority's grants.
    Grant {
        authority: Option<Arc<str>>,
        subject: Arc<str>,
        /// Ids of the blocks that narrowed the grant.
        narrowings: Vec<Bytes>,
    },
    /// Subject of an auth method, whether it presents its JWT or the token of a login.
    Login { method: Arc<str>, subject: Arc<str> },
}

impl Owner {
    /// Owner of the sessions and leases that an author creates.
    pub(crate) fn of(author: &RequestAuthor, governance: &Governance) -> Self {
        if author.is_cluster {
            return Self::Cluster;
        }
        match author.credentials.split_first() {
            None => Self::Anonymous,
            Some((CredentialId::User(name), _)) => Self::User(name.clone()),
            Some((CredentialId::Token(accessor), _)) => {
                let token = governance.tokens().get(accessor);
                match token.and_then(|token| token.content.origin.as_ref()) {
                    Some(origin) => Self::login(&origin.method, &origin.subject, accessor),
                    None => Self::Token(accessor.clone()),
                }
            }
            Some((CredentialId::Identity { method, accessor }, _)) => {
                // The principal is `METHOD/SUBJECT`.
                let subject = author.principal.get(method.len() + 1..).unwrap_or_default();
                Self::login(method, subject, accessor)
            }
            Some((CredentialId::Grant(_), narrowings)) => {
                let id = |block: &CredentialId| match block {
                    CredentialId::Grant(id) => Some(id.clone()),
                    CredentialId::Token(_) | CredentialId::User(_) | CredentialId::Identity { .. } => None,
                };
                Self::Grant {
                    authority: author.authority.clone(),
                    subject: author.principal.clone(),
                    narrowings: narrowings.iter().filter_map(id).collect(),
                }
            }
        }
    }

    /// Credentials without a subject may be anybody's, so only those with the same rights count as one owner.
    fn login(method: &Arc<str>, subject: &str, accessor: &Arc<str>) -> Self {
        if subject.is_empty() {
            return Self::Token(accessor.clone());
        }
        Self::Login { method: method.clone(), subject: subject.into() }
    }

    /// True if this owner may use what `other` owns. A grant is narrowed in order to be handed to somebody
    /// else, so the narrowed one doesn't act for the wider one, although they have the same subject.
    pub(crate) fn acts_for(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Grant { authority, subject, narrowings },
                Self::Grant {
                    authority: other_authority,
                    subject: other_subject,
                    narrowings: other_narrowings,
                },
            ) => {
                (authority, subject) == (other_authority, other_subject)
                    && other_narrowings.starts_with(narrowings)
            }
            _ => self == other,
        }
    }
}

impl Stamped for Owner {
    fn index(&self) -> Index {
        Index(0)
    }
}
