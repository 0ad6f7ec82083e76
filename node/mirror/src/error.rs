//! Errors of the mirror.

use reqwest::StatusCode;

/// Result of the mirror's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Error of the mirror.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Spine refused a request, or can't be reached.
    #[error(transparent)]
    Spine(#[from] spine_client::Error),
    /// The old registry refused a request.
    #[error("the old registry answers {status}: {text}")]
    Refused {
        /// Status of the response.
        status: StatusCode,
        /// Beginning of its body.
        text: String,
    },
    /// The old registry can't be reached, or its answer can't be used.
    #[error("can't use the old registry: {0}")]
    Unusable(String),
    /// The request doesn't fit the present state.
    #[error("{0}")]
    Conflict(String),
    /// A setting is invalid.
    #[error("{0}")]
    Usage(String),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        // The error names the URL, and its last source says what went wrong.
        let cause = std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
        Self::Unusable(cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Unusable(format!(
            "its answer isn't the expected JSON ({error}); check its kind and URL"
        ))
    }
}
