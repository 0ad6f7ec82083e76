//! Issuer of JWTs, and the functions of the server process for logins.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use spine_api::login::{LoginHost, LoginRequest};
use spine_core::WallTime;

/// Beginning of an Ed25519 public key in DER format. The 32 bytes of the key follow.
const DER_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// Key pair that signs JWTs. The same number gives the same key, so tokens can be in scripts.
pub(crate) struct Issuer {
    key: Ed25519KeyPair,
    id: String,
}

impl Issuer {
    pub(crate) fn new(number: u8) -> Self {
        Self {
            key: Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap(),
            id: format!("key-{number}"),
        }
    }

    /// Public key in PEM format.
    pub(crate) fn pem(&self) -> String {
        let der = [&DER_PREFIX[..], self.key.public_key().as_ref()].concat();
        format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
            BASE64_STANDARD.encode(der)
        )
    }

    /// Public key as an element of a JWKS document.
    pub(crate) fn jwk(&self) -> Value {
        let x = BASE64_URL_SAFE_NO_PAD.encode(self.key.public_key().as_ref());
        json!({ "kty": "OKP", "crv": "Ed25519", "x": x, "kid": self.id, "use": "sig", "alg": "EdDSA" })
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        self.sign_with(&json!({ "alg": "EdDSA", "typ": "JWT", "kid": self.id }), claims)
    }

    /// Signs a JWT with any header.
    pub(super) fn sign_with(&self, header: &Value, claims: &Value) -> String {
        jwt(header, claims, |message| self.key.sign(message).as_ref().to_vec())
    }
}

/// JWT with any header and signature.
pub(crate) fn jwt(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let encode = |part: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(part);
    let message = format!(
        "{}.{}",
        encode(header.to_string().as_bytes()),
        encode(claims.to_string().as_bytes())
    );
    let signature = encode(&sign(message.as_bytes()));
    format!("{message}.{signature}")
}

/// URL, bearer token and body of a request.
type SentRequest = (String, Option<Arc<str>>, Option<Bytes>);

/// Functions of the server process. Requests are answered from memory.
#[derive(Default)]
pub(crate) struct TestLoginHost {
    /// Responses by URL.
    pub(crate) responses: Mutex<HashMap<String, Result<Value, String>>>,
    /// Requests that were sent.
    pub(crate) requests: Mutex<Vec<SentRequest>>,
    pub(crate) kubernetes_token: Mutex<Option<Arc<str>>>,
    /// No response arrives while a test holds this lock.
    pub(crate) delay: tokio::sync::Mutex<()>,
    drawn: AtomicU64,
}

#[async_trait]
impl LoginHost for TestLoginHost {
    async fn send(&self, request: LoginRequest) -> Result<Bytes, String> {
        let url = request.url.to_string();
        self.requests
            .lock()
            .push((url.clone(), request.bearer, request.body));
        drop(self.delay.lock().await);
        let response = self.responses.lock().get(&url).cloned();
        response
            .unwrap_or_else(|| Err("connection refused".into()))
            .map(|value| value.to_string().into())
    }

    fn kubernetes_token(&self) -> Result<Option<Arc<str>>, String> {
        Ok(self.kubernetes_token.lock().clone())
    }

    fn wall(&self) -> WallTime {
        WallTime(1_700_000_000_000)
    }

    fn random_bits(&self) -> u128 {
        // Differs from the numbers of the Consul API's host.
        u128::from(self.drawn.fetch_add(1, Ordering::Relaxed) + 0xa000_0001) << 96
    }
}
