//! Key pairs of authorities: Ed25519, as PEM texts.

use std::fmt;

use biscuit_auth::{Algorithm, PrivateKey};

/// Signing key of an authority. It is a secret that no server has. `Debug` shows only the id of its public
/// key.
pub struct SigningKey(PrivateKey);

/// Public key of an authority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey([u8; 32]);

/// First four bytes of a public key. A grant names its authority by them. They needn't be unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u32);

impl KeyId {
    /// Id of a key, given its bytes. `None` if there are fewer than four. The key isn't checked, which costs
    /// far more.
    pub(crate) fn of(key: &[u8]) -> Option<Self> {
        key.first_chunk().map(|first| Self(u32::from_be_bytes(*first)))
    }
}

/// Error for a text or bytes that are no Ed25519 key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is no Ed25519 key")]
pub struct MalformedKey;

impl SigningKey {
    /// Generates a key with the random numbers of the operating system.
    pub fn generate() -> Self {
        Self(PrivateKey::new_with_algorithm(Algorithm::Ed25519))
    }

    /// Parses a private key in PKCS #8 form. Other lines may stand before it, as in a recovery file.
    pub fn from_pem(text: &str) -> Result<Self, MalformedKey> {
        let text = text.find("-----BEGIN").map_or(text, |start| &text[start..]);
        let key = PrivateKey::from_pem_with_algorithm(text, Algorithm::Ed25519);
        key.map(Self).map_err(|_| MalformedKey)
    }

    /// Returns the private key in PKCS #8 form.
    pub fn to_pem(&self) -> String {
        self.0.to_pem().expect("a valid key has a PEM text").to_string()
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        let bytes = self.0.public().to_bytes();
        PublicKey(bytes.try_into().expect("an Ed25519 key has 32 bytes"))
    }

    pub(crate) fn private(&self) -> &PrivateKey {
        &self.0
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public().id())
    }
}

impl PublicKey {
    /// Checks the bytes of a key.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedKey> {
        let key = Self(bytes.try_into().map_err(|_| MalformedKey)?);
        key.decoded().map(|_| key).ok_or(MalformedKey)
    }

    /// Parses a public key in SPKI form.
    pub fn from_pem(text: &str) -> Result<Self, MalformedKey> {
        let key = biscuit_auth::PublicKey::from_pem_with_algorithm(text, Algorithm::Ed25519);
        Self::from_bytes(&key.map_err(|_| MalformedKey)?.to_bytes())
    }

    /// Returns the key's bytes.
    pub const fn to_bytes(self) -> [u8; 32] {
        self.0
    }

    /// Returns the first four bytes, by which a grant names the key.
    pub const fn id(self) -> KeyId {
        let [a, b, c, d, ..] = self.0;
        KeyId(u32::from_be_bytes([a, b, c, d]))
    }

    /// Converts the key for the check of a signature. `None` if the bytes are no key.
    pub(crate) fn decoded(self) -> Option<biscuit_auth::PublicKey> {
        biscuit_auth::PublicKey::from_bytes(&self.0, Algorithm::Ed25519).ok()
    }
}

/// Formats the key in hexadecimal.
impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

/// Formats the id in hexadecimal.
impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}
