//! Texts of grants.

use std::fmt;

use base64::{
    Engine,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

/// Base64 for URLs. Padding is accepted, because other tools write it, but not written.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Text of a grant, as clients send it. It is a secret, because whoever has it has the rights of the grant.
/// `Debug` doesn't show it.
#[derive(Clone)]
pub struct GrantToken(String);

impl GrantToken {
    /// Returns the text. Don't log it.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn encode(bytes: &[u8]) -> Self {
        Self(BASE64.encode(bytes))
    }
}

/// Accepts any text. Whether it is a grant is found out when it is read.
impl From<String> for GrantToken {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for GrantToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantToken(…)")
    }
}

/// Decodes the text of a grant. `None` if it isn't base64.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}
