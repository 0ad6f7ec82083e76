//! Credentials of other systems, such as JWTs.
//!
//! Verifying one needs the keys of its issuer, which come over the network. So the two steps are apart:
//! [`ExternalIdentities::prepare`] waits for the keys where a request arrives, and
//! [`ExternalIdentities::identify`] decides without waiting where the leader makes entries.

use std::sync::Arc;

use async_trait::async_trait;
use spine_core::{
    WallTime,
    access::{AuthMethod, BindingRule, BoundIdentity, Governance, Principal, Reason},
};

/// Verifies credentials of other systems by the auth methods and binding rules.
#[async_trait]
pub trait ExternalIdentities: Send + Sync {
    /// Fetches the keys that a credential needs, if this server doesn't have them. Returns at once for tokens
    /// and grants.
    async fn prepare(&self, governance: &Governance, credential: &str);

    /// True if [`prepare`](Self::prepare) would fetch keys for a credential.
    fn needs_keys(&self, governance: &Governance, credential: &str) -> bool;

    /// Holder of a credential that a request presents. Never waits.
    fn identify(&self, governance: &Governance, credential: &str) -> Result<Arc<Principal>, Reason>;

    /// Holder of the credential of a login through an auth method.
    async fn log_in(
        &self,
        governance: &Governance,
        method: &str,
        credential: &str,
    ) -> Result<BoundIdentity, IdentityError>;

    /// The verifier of a server, which also knows logins with a browser. `None` for other implementations.
    #[cfg(feature = "dialects")]
    fn of_server(&self) -> Option<&crate::login::Identities> {
        None
    }

    /// Secret for a new token: 122 random bits.
    fn new_secret(&self) -> String;

    /// Wall-clock time, for the expiry of a new token.
    fn now(&self) -> WallTime;

    /// Checks the configuration of an auth method, without asking the system that it names.
    fn check_method(&self, method: &AuthMethod) -> Result<(), IdentityError>;

    /// Checks the selector and the name of a binding rule of an auth method.
    fn check_rule(&self, method: &AuthMethod, rule: &BindingRule) -> Result<(), IdentityError>;
}

/// Reason why a credential of another system isn't accepted. No text contains the credential.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// There is no auth method with this name.
    #[error("auth method {0:?} not found")]
    NoMethod(Arc<str>),
    /// No auth method accepts credentials of this issuer.
    #[error("no auth method is for the issuer {0:?}")]
    UnknownIssuer(String),
    /// The credential can't be decoded.
    #[error("the JWT can't be decoded: {0}")]
    Malformed(String),
    /// The signature, or the content, isn't one that the auth method accepts.
    #[error("the JWT isn't accepted: {0}")]
    Unacceptable(String),
    /// The credential has expired.
    #[error("the JWT has expired")]
    Expired,
    /// The credential isn't valid yet.
    #[error("the JWT isn't valid yet")]
    NotYetValid,
    /// No binding rule gives the holder a right.
    #[error("no binding rule of auth method {0:?} gives the holder a right")]
    NoRight(Arc<str>),
    /// The rights of the holder can't be worked out.
    #[error("{0}")]
    TooManyRules(String),
    /// The system that could verify the credential doesn't answer as expected. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The configuration of the auth method or of the binding rule is invalid.
    #[error("{0}")]
    Configuration(String),
    /// This release doesn't support the configuration.
    #[error("{0}")]
    Unsupported(String),
}

impl IdentityError {
    /// Reason for a request that presents the credential itself.
    pub fn reason(&self) -> Reason {
        match self {
            Self::NoMethod(_) | Self::UnknownIssuer(_) => Reason::UnknownIssuer,
            Self::Malformed(_) => Reason::Malformed,
            Self::Unacceptable(_) | Self::Configuration(_) | Self::Unsupported(_) => Reason::UnacceptableJwt,
            Self::Expired => Reason::Expired,
            Self::NotYetValid => Reason::NotYetValid,
            Self::NoRight(_) => Reason::NoBindingRule,
            Self::TooManyRules(_) => Reason::TooManyRules,
            Self::Unavailable(_) => Reason::KeysUnavailable,
        }
    }
}
