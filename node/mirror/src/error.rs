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
    #[error("{}", refusal(*.status, .text))]
    Refused {
        /// Status of the response.
        status: StatusCode,
        /// Beginning of the message in its body.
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

/// Advice for refusals of etcd and Consul, by a part of their message in lower case. The first match counts.
const ADVICE: [(&str, &str); 9] = [
    (
        "user name is empty",
        "etcd has authentication enabled, so set ETCDCTL_USER or --old-user to NAME:PASSWORD",
    ),
    ("invalid user id or password", "check the name and the password in ETCDCTL_USER or --old-user"),
    ("authentication is not enabled", "unset ETCDCTL_USER, and leave out --old-user"),
    ("commonname of client", "use a client certificate without a common name, and set ETCDCTL_USER"),
    (
        "etcdserver: permission denied",
        "give the user in ETCDCTL_USER or --old-user the right to read and write the mirrored keys",
    ),
    ("database space exceeded", "compact and defragment etcd, then run `etcdctl alarm disarm`"),
    ("acl not found", "set CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE to a token that exists"),
    ("permission denied", "give the token in CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE that right"),
    ("http request to an https server", "begin its address with https://"),
];

/// Describes a refusal, and says what to do about it.
fn refusal(status: StatusCode, text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let known = ADVICE.iter().find(|(part, _)| lower.contains(part));
    let advice = match (known, status.as_u16()) {
        (Some((_, advice)), _) => *advice,
        (None, 401 | 403) => "check the mirror's credential for it",
        (None, 300..=399 | 404 | 405) => "check its kind and URL",
        (None, 429) => "raise its limits for the mirror",
        (None, _) => "check its health and its log",
    };
    let colon = if text.is_empty() { "" } else { ": " };
    format!("the old registry answers {status}{colon}{text}; {advice}")
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        if let Some(sentence) = spine_net::explain_tls(&error) {
            return Self::Unusable(format!("{error}: {sentence}"));
        }
        // The error names the URL, and its last source says what went wrong.
        let cause = std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
        Self::Unusable(cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Unusable(format!("its answer isn't the expected JSON ({error}); check its kind and URL"))
    }
}
