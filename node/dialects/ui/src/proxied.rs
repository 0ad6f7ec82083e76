//! Requests that `spine ui` passes on. It holds the credential, and serves the pages below a secret path.

use http::{HeaderMap, HeaderName};

/// Header with the part of the path that stands before `/ui`. The response repeats it, to show that it was understood.
pub const PREFIX_HEADER: HeaderName = HeaderName::from_static("x-spine-ui-prefix");
/// Header with the credential. It is that of Consul's API, by which agents and the limits of a client know the sender.
pub const CREDENTIAL_HEADER: HeaderName = HeaderName::from_static("x-consul-token");

/// Prefix of a request. It has only letters and digits, because it becomes part of links and redirects.
pub(crate) fn prefix(headers: &HeaderMap) -> Option<&str> {
    let prefix = headers.get(PREFIX_HEADER)?.to_str().ok()?;
    ((1..=64).contains(&prefix.len()) && prefix.bytes().all(|byte| byte.is_ascii_alphanumeric()))
        .then_some(prefix)
}
