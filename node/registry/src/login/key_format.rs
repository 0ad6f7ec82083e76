//! Formats of public keys: JWK and PEM.

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde::Deserialize;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};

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
    let (rest, key) = match label {
        "RSA PUBLIC KEY" => return Some(PublicKey::RsaDer(der)),
        "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&der).ok()?,
        "CERTIFICATE" => {
            X509Certificate::from_der(&der).map(|(rest, it)| (rest, it.tbs_certificate.subject_pki)).ok()?
        }
        _ => return None,
    };
    let bits = key.subject_public_key;
    let bits = (rest.is_empty() && bits.unused_bits == 0).then(|| bits.data.into_owned())?;
    match key.algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.1" => Some(PublicKey::RsaDer(bits)),
        "1.2.840.10045.2.1" => Some(PublicKey::Ecdsa(bits)),
        "1.3.101.112" => Some(PublicKey::Ed25519(bits)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PublicKeyData};

    use super::*;

    fn read(label: &str, der: &[u8]) -> Option<PublicKey> {
        from_pem(&format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", BASE64_STANDARD.encode(der)))
    }

    #[test]
    fn a_key_is_read_alone_or_from_a_certificate_unless_it_is_cut_or_followed_by_more() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::default().self_signed(&key).unwrap().der().to_vec();
        for (label, der) in [("PUBLIC KEY", key.subject_public_key_info()), ("CERTIFICATE", certificate)] {
            assert!(matches!(read(label, &der), Some(PublicKey::Ecdsa(point)) if point == key.der_bytes()));
            assert!(read(label, &der[..der.len() - 1]).is_none(), "{label}");
            assert!(read(label, &[&der[..], &[0]].concat()).is_none(), "{label}");
        }
    }
}
