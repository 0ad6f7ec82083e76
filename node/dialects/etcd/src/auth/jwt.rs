//! JWTs of users. The configured key and method sign and verify all of them, whatever a token's header says.

use std::{fmt, sync::Arc};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{self as ring_signature, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair},
};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use spine_core::access::SecretHash;
use spine_registry::{
    access::hash_secret,
    jwt::{Algorithm, PublicKey, UnverifiedJwt},
};

/// Content of a token, with etcd's names.
#[derive(Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) username: Arc<str>,
    /// Auth revision at which it was issued.
    pub(super) revision: u64,
    /// Unix time of its expiry, in seconds.
    pub(super) exp: u64,
}

/// Private key with its method.
pub(super) struct JwtKey {
    method: String,
    signer: Signer,
    /// Tells keys apart.
    fingerprint: SecretHash,
}

enum Signer {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl JwtKey {
    /// Reads a key in PEM form, or the secret of an HMAC.
    pub(super) fn new(method: &str, file: &[u8]) -> Result<Self, String> {
        use ring_signature as s;

        let key = PrivateKeyDer::from_pem_slice(file);
        let der = key.as_ref().map_or(&[][..], PrivateKeyDer::secret_der);
        let hmac = |hash| (!file.trim_ascii().is_empty()).then(|| Signer::Hmac(hmac::Key::new(hash, file)));
        let rsa = |padding: &'static dyn RsaEncoding| {
            let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
            Some(Signer::Rsa(pair.ok()?, padding))
        };
        let ecdsa = |curve| {
            let pair = EcdsaKeyPair::from_pkcs8(curve, der, &SystemRandom::new());
            Some(Signer::Ecdsa(pair.ok()?))
        };
        let signer = match method {
            "HS256" => hmac(hmac::HMAC_SHA256),
            "HS384" => hmac(hmac::HMAC_SHA384),
            "HS512" => hmac(hmac::HMAC_SHA512),
            "RS256" => rsa(&s::RSA_PKCS1_SHA256),
            "RS384" => rsa(&s::RSA_PKCS1_SHA384),
            "RS512" => rsa(&s::RSA_PKCS1_SHA512),
            "PS256" => rsa(&s::RSA_PSS_SHA256),
            "PS384" => rsa(&s::RSA_PSS_SHA384),
            "PS512" => rsa(&s::RSA_PSS_SHA512),
            "ES256" => ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING),
            "EdDSA" => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok().map(Signer::Ed25519),
            _ => {
                return Err(format!("the method {method:?} is not supported; use ES256, RS256 or EdDSA"));
            }
        };
        let unusable =
            || format!("priv-key holds no key for {method} in PKCS #8; `openssl pkey` converts one");
        Ok(Self {
            method: method.to_owned(),
            signer: signer.ok_or_else(unusable)?,
            fingerprint: hash_secret(&BASE64.encode(file)),
        })
    }

    pub(super) fn sign(&self, claims: &Claims) -> String {
        const RANDOM: &str = "the system has random numbers";
        let header = BASE64.encode(format!(r#"{{"alg":"{}","typ":"JWT"}}"#, self.method));
        let claims = BASE64.encode(serde_json::to_vec(claims).expect("they are text and numbers"));
        let text = format!("{header}.{claims}");
        let message = text.as_bytes();
        let signature = match &self.signer {
            Signer::Hmac(key) => BASE64.encode(hmac::sign(key, message)),
            Signer::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &SystemRandom::new(), message, &mut signature).expect(RANDOM);
                BASE64.encode(signature)
            }
            Signer::Ecdsa(pair) => BASE64.encode(pair.sign(&SystemRandom::new(), message).expect(RANDOM)),
            Signer::Ed25519(pair) => BASE64.encode(pair.sign(message)),
        };
        format!("{text}.{signature}")
    }

    /// Claims of a token that this key has signed.
    pub(super) fn verify(&self, token: &str) -> Option<Claims> {
        let jwt = UnverifiedJwt::split(token).ok()?;
        let message = jwt.message.as_bytes();
        let signature = jwt.signature().ok()?;
        let has_signed = |key: PublicKey| {
            Algorithm::named(&self.method)
                .is_some_and(|algorithm| key.has_signed(algorithm, message, &signature))
        };
        let is_signed = match &self.signer {
            Signer::Hmac(key) => hmac::verify(key, message, &signature).is_ok(),
            Signer::Rsa(pair, _) => has_signed(PublicKey::RsaDer(pair.public_key().as_ref().into())),
            Signer::Ecdsa(pair) => has_signed(PublicKey::Ecdsa(pair.public_key().as_ref().into())),
            Signer::Ed25519(pair) => has_signed(PublicKey::Ed25519(pair.public_key().as_ref().into())),
        };
        if is_signed { jwt.claims().ok() } else { None }
    }
}

impl PartialEq for JwtKey {
    fn eq(&self, other: &Self) -> bool {
        (&self.method, self.fingerprint) == (&other.method, other.fingerprint)
    }
}

impl Eq for JwtKey {}

impl fmt::Debug for JwtKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JwtKey").field(&self.method).finish_non_exhaustive()
    }
}
