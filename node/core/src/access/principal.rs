//! Principals: the holders of credentials.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{RequestAuthor, RuleSet};
use crate::{command::Dialect, time::WallTime};

/// Holder of a credential, with everything that its credential allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Name in audit records and messages: the accessor id of a token, the name of a user, the subject of a
    /// grant, or the auth method and the subject of a JWT.
    pub id: Arc<str>,
    /// Ids of the credential, never a secret. A grant has one for each of its blocks, a request without a
    /// credential none.
    pub credentials: Vec<CredentialId>,
    /// Authority that signed the grant. `None` for other credentials.
    pub authority: Option<Arc<str>>,
    /// Rules of the credential.
    pub rules: Arc<RuleSet>,
    /// Time before which the credential isn't valid yet.
    pub not_before: Option<WallTime>,
    /// Time at which the credential expires.
    pub expires: Option<WallTime>,
}

impl Principal {
    /// True for the principal of requests without a credential.
    pub fn is_anonymous(&self) -> bool {
        self.credentials.is_empty()
    }

    /// Author for the log entry of a request.
    pub fn author(&self, dialect: Dialect, peer: Option<Arc<str>>) -> RequestAuthor {
        RequestAuthor {
            principal: self.id.clone(),
            credentials: self.credentials.clone(),
            authority: self.authority.clone(),
            expires: self.expires,
            dialect,
            peer,
            ..RequestAuthor::default()
        }
    }
}

/// Id by which a credential, or a part of one, is found and revoked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CredentialId {
    /// Token of Consul's ACL, by its accessor id.
    Token(Arc<str>),
    /// User of etcd, by name.
    User(Arc<str>),
    /// Block of a grant, by its revocation id.
    Grant(Bytes),
    /// Credential of another system that was presented itself, such as a JWT.
    Identity {
        /// Auth method that accepts it.
        method: Arc<str>,
        /// Accessor id that a token of its subject with the same rights has.
        accessor: Arc<str>,
    },
}
