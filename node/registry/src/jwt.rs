//! Format and signature of JWTs, for logins and for the tokens of etcd's users. Each of the two checks its
//! own claims.
//!
//! There are only algorithms with public keys. So a token can't be signed by HMAC with a public key as its
//! secret, whatever its header says. etcd's API checks its HMACs itself, with a secret that only the servers
//! have.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};
use serde::de::DeserializeOwned;

use crate::access::IdentityError;

/// JWT that is split into its parts. Nothing is verified. No error quotes the token.
pub struct UnverifiedJwt<'a> {
    /// Header and claims as they were signed.
    pub message: &'a str,
    header: &'a str,
    claims: &'a str,
    signature: &'a str,
}

impl<'a> UnverifiedJwt<'a> {
    /// Splits a token at its dots.
    pub fn split(token: &'a str) -> Result<Self, IdentityError> {
        let missing = || IdentityError::Malformed("it hasn't three parts".into());
        let (message, signature) = token.rsplit_once('.').ok_or_else(missing)?;
        let (header, claims) = message.split_once('.').ok_or_else(missing)?;
        Ok(Self { message, header, claims, signature })
    }

    pub(crate) fn header<T: DeserializeOwned>(&self) -> Result<T, IdentityError> {
        decode_json(self.header)
    }

    /// Decodes the claims.
    pub fn claims<T: DeserializeOwned>(&self) -> Result<T, IdentityError> {
        decode_json(self.claims)
    }

    /// Decodes the signature.
    pub fn signature(&self) -> Result<Vec<u8>, IdentityError> {
        decode(self.signature)
    }
}

fn decode(part: &str) -> Result<Vec<u8>, IdentityError> {
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(part);
    decoded.map_err(|_| IdentityError::Malformed("a part isn't base64".into()))
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Result<T, IdentityError> {
    serde_json::from_slice(&decode(part)?)
        .map_err(|_| IdentityError::Malformed("a part isn't the JSON object of a JWT".into()))
}

/// Algorithm of a signature, with its name in the header of a JWT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Algorithm(&'static str);

/// All algorithms. They are accepted unless an auth method names some.
pub(crate) const ALGORITHMS: [Algorithm; 9] = [
    Algorithm("RS256"),
    Algorithm("RS384"),
    Algorithm("RS512"),
    Algorithm("PS256"),
    Algorithm("PS384"),
    Algorithm("PS512"),
    Algorithm("ES256"),
    Algorithm("ES384"),
    Algorithm("EdDSA"),
];

/// Public key.
#[derive(Clone, Debug)]
pub enum PublicKey {
    /// RSA key in the format of PKCS #1.
    RsaDer(Vec<u8>),
    /// RSA key as two numbers.
    Rsa {
        /// Modulus.
        n: Vec<u8>,
        /// Exponent.
        e: Vec<u8>,
    },
    /// Point on the curve P-256 or P-384, uncompressed.
    Ecdsa(Vec<u8>),
    /// Ed25519 key.
    Ed25519(Vec<u8>),
}

impl Algorithm {
    /// Algorithm with this name. `None` for `none`, for HMACs and for unknown names.
    pub fn named(name: &str) -> Option<Self> {
        ALGORITHMS.into_iter().find(|algorithm| algorithm.0 == name)
    }

    fn rsa(self) -> Option<&'static RsaParameters> {
        Some(match self.0 {
            "RS256" => &RSA_PKCS1_2048_8192_SHA256,
            "RS384" => &RSA_PKCS1_2048_8192_SHA384,
            "RS512" => &RSA_PKCS1_2048_8192_SHA512,
            "PS256" => &RSA_PSS_2048_8192_SHA256,
            "PS384" => &RSA_PSS_2048_8192_SHA384,
            "PS512" => &RSA_PSS_2048_8192_SHA512,
            _ => return None,
        })
    }

    fn ecdsa(self) -> Option<&'static dyn VerificationAlgorithm> {
        match self.0 {
            "ES256" => Some(&ECDSA_P256_SHA256_FIXED),
            "ES384" => Some(&ECDSA_P384_SHA384_FIXED),
            _ => None,
        }
    }
}

impl PublicKey {
    /// False for a key on another curve than P-256 and P-384.
    pub(crate) fn is_supported(&self) -> bool {
        match self {
            // One byte for the form, and two coordinates of 32 or 48 bytes.
            Self::Ecdsa(point) => matches!(point.len(), 65 | 97),
            Self::RsaDer(_) | Self::Rsa { .. } | Self::Ed25519(_) => true,
        }
    }

    /// True if the key is of the algorithm's kind, and on its curve.
    pub(crate) fn fits(&self, algorithm: Algorithm) -> bool {
        match self {
            Self::RsaDer(_) | Self::Rsa { .. } => algorithm.rsa().is_some(),
            Self::Ecdsa(point) => matches!((algorithm.0, point.len()), ("ES256", 65) | ("ES384", 97)),
            Self::Ed25519(_) => algorithm.0 == "EdDSA",
        }
    }

    /// True if the key has signed a message. A key of another kind than the algorithm's never has.
    pub fn has_signed(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let verified = match self {
            Self::RsaDer(key) => algorithm
                .rsa()
                .map(|parameters| UnparsedPublicKey::new(parameters, key).verify(message, signature)),
            Self::Rsa { n, e } => algorithm
                .rsa()
                .map(|parameters| RsaPublicKeyComponents { n, e }.verify(parameters, message, signature)),
            Self::Ecdsa(key) => {
                algorithm.ecdsa().map(|curve| UnparsedPublicKey::new(curve, key).verify(message, signature))
            }
            Self::Ed25519(key) => (algorithm.0 == "EdDSA")
                .then(|| UnparsedPublicKey::new(&ED25519, key).verify(message, signature)),
        };
        verified.is_some_and(|verified| verified.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_algorithm_works_without_a_public_key() {
        for name in ["HS256", "HS384", "HS512", "none", ""] {
            assert_eq!(Algorithm::named(name), None, "{name}");
        }
    }
}
