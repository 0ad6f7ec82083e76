//! Formats of public keys: JWK and PEM.

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde::Deserialize;
use spki::{
    SubjectPublicKeyInfoRef,
    der::{Decode, Tag, Tagged, asn1::AnyRef},
};

use crate::jwt::PublicKey;

/// Key of a JWKS document. Which fields it has depends on its kind.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Jwk {
    kty: String,
    pub(super) kid: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl Jwk {
    /// The key, unless it is of an unknown kind or for encryption.
    pub(super) fn public_key(&self) -> Option<PublicKey> {
        // RFC 7518 forbids padding and leading zeros, but some issuers send them.
        let part = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
        let number = |text: &str| Some(part(text)?.into_iter().skip_while(|byte| *byte == 0).collect());
        if self.usage.as_deref().is_some_and(|usage| usage != "sig") {
            return None;
        }
        match (self.kty.as_str(), self.crv.as_str()) {
            ("RSA", _) => Some(PublicKey::Rsa { n: number(&self.n)?, e: number(&self.e)? }),
            ("EC", "P-256" | "P-384") => {
                // An uncompressed point begins with 4.
                let point = [vec![4], part(&self.x)?, part(&self.y)?];
                Some(PublicKey::Ecdsa(point.concat()))
            }
            ("OKP", "Ed25519") => Some(PublicKey::Ed25519(part(&self.x)?)),
            _ => None,
        }
    }
}

/// Reads a public key, or the key of a certificate, in PEM format. Nothing else of a certificate is
/// validated.
pub(super) fn from_pem(text: &str) -> Option<PublicKey> {
    // PEM libraries insist on lines of 64 characters, which keys in JSON and YAML files often lack.
    let (_, text) = text.split_once("-----BEGIN ")?;
    let (label, text) = text.split_once("-----")?;
    let (body, rest) = text.split_once(&format!("-----END {label}-----"))?;
    // A second key would be ignored without notice.
    if !rest.trim().is_empty() {
        return None;
    }
    let der = BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?;
    let key = match label {
        "RSA PUBLIC KEY" => return Some(PublicKey::RsaDer(der)),
        "PUBLIC KEY" => SubjectPublicKeyInfoRef::from_der(&der).ok()?,
        "CERTIFICATE" => key_of_certificate(&der)?,
        _ => return None,
    };
    let bits = key.subject_public_key.as_bytes()?.to_vec();
    match key.algorithm.oid.to_string().as_str() {
        "1.2.840.113549.1.1.1" => Some(PublicKey::RsaDer(bits)),
        "1.2.840.10045.2.1" => Some(PublicKey::Ecdsa(bits)),
        "1.3.101.112" => Some(PublicKey::Ed25519(bits)),
        _ => None,
    }
}

/// Key of an X.509 certificate (RFC 5280, 4.1).
fn key_of_certificate(der: &[u8]) -> Option<SubjectPublicKeyInfoRef<'_>> {
    let certificate = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    let signed: Vec<AnyRef<'_>> = certificate.first()?.decode_as().ok()?;
    // The sequences are the algorithm of the signature, the issuer, the validity, the subject and the key.
    let mut sequences = signed.into_iter().filter(|field| field.tag() == Tag::Sequence);
    sequences.nth(4)?.decode_as().ok()
}
