//! Reasons for which an object isn't read or written.

use spine_core::{NameError, Rejection};
use spine_model::rules::RulesError;

use crate::{access::IdentityError, registry::Error};

/// Reason for which an object isn't read or written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The cluster requires no credentials, and so has no governance objects.
    #[error(
        "the cluster is in the mode open, in which it has no policies, roles, tokens and logins; \
         spine governance mode all --keep-discovery enables them"
    )]
    Disabled,
    /// A field has a value that no cluster takes.
    #[error("{0}")]
    Malformed(String),
    /// The object breaks a rule, or doesn't fit the others.
    #[error("{0}")]
    Invalid(String),
    /// The token to copy doesn't exist.
    #[error("token does not exist")]
    NoToken,
    /// The token of a prepared query doesn't exist.
    #[error("ACL not found: the Token of the prepared query")]
    NoQueryToken,
    /// The prepared query to replace doesn't exist.
    #[error("Query not found")]
    NoQuery,
    /// The registry refused the request, or didn't complete it.
    #[error(transparent)]
    Registry(#[from] Error),
}

impl ObjectError {
    pub(super) fn unsupported(what: &str) -> Self {
        Error::Unsupported(what.into()).into()
    }
}

impl From<Rejection> for ObjectError {
    fn from(rejection: Rejection) -> Self {
        Self::Registry(rejection.into())
    }
}

impl From<NameError> for ObjectError {
    fn from(error: NameError) -> Self {
        Rejection::from(error).into()
    }
}

impl From<RulesError> for ObjectError {
    fn from(error: RulesError) -> Self {
        Self::Invalid(format!("Failed to parse ACL rules: {error}"))
    }
}

/// Converts the error of a configuration. No credential is verified when an object is written.
impl From<IdentityError> for ObjectError {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Unsupported(what) => Self::unsupported(&what),
            IdentityError::Configuration(text) | IdentityError::Unavailable(text) => Self::Invalid(text),
            other => Self::Invalid(other.to_string()),
        }
    }
}

/// Converts to an error that every API has a code for.
impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Registry(error) => error,
            ObjectError::Disabled => Self::Unsafe(error.to_string().into()),
            ObjectError::Malformed(_)
            | ObjectError::Invalid(_)
            | ObjectError::NoToken
            | ObjectError::NoQueryToken
            | ObjectError::NoQuery => Rejection::Invalid(error.to_string().into()).into(),
        }
    }
}

impl From<ObjectError> for tonic::Status {
    fn from(error: ObjectError) -> Self {
        Error::from(error).into()
    }
}
