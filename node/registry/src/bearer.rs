//! The credential in the header `authorization`, as clients of gRPC send it.

use crate::registry::Credential;

/// Reads `authorization: Bearer TOKEN`, or the token alone.
pub fn credential_of(headers: &http::HeaderMap) -> Option<Credential> {
    let line = headers.get("authorization")?.to_str().ok()?.trim();
    let token = match line.split_once(' ') {
        None => line,
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        Some(_) => return None,
    };
    (!token.is_empty()).then(|| Credential::Secret(token.into()))
}
