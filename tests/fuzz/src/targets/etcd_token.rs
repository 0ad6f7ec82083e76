//! JWTs of etcd's users. The parts of the input are a header, claims, and a forged signature as text.

use std::sync::LazyLock;

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64},
};
use ring::hmac;
use serde_json::{Value, json};

use crate::{
    etcd_jwt::JwtKey,
    input::{joined, parts},
    issuer::Issuer,
};

/// Key of [`Issuer`] 1, and the secret of the HMAC.
const SECRET: [u8; 32] = [1; 32];
/// Beginning of an Ed25519 key in the format of PKCS #8. The 32 bytes of the key follow.
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

static ISSUER: LazyLock<Issuer> = LazyLock::new(|| Issuer::new(1));

/// One key for each of the two ways to verify: with a secret, and with a public key.
static KEYS: LazyLock<[JwtKey; 2]> = LazyLock::new(|| {
    let der = BASE64_STANDARD.encode([PKCS8_PREFIX, &SECRET].concat());
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
    [JwtKey::new("HS256", &SECRET).unwrap(), JwtKey::new("EdDSA", pem.as_bytes()).unwrap()]
});

pub(crate) fn run(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    assert!(KEYS.iter().all(|key| key.verify(&text).is_none()), "a token that nobody has signed");
    let [header, claims, forged] = parts(input)[..] else { return false };
    let message = |claims: &[u8]| format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let (signed, changed) = (message(claims), message(&[claims, b" "].concat()));
    let signatures = [
        BASE64.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &SECRET), signed.as_bytes())),
        BASE64.encode(ISSUER.signature(signed.as_bytes())),
    ];

    let forged = String::from_utf8_lossy(forged);
    let [by_secret, by_public_key] = [0, 1].map(|own| {
        let verify = |message: &str, signature: &str| verified(&KEYS[own], &format!("{message}.{signature}"));
        assert!(forged == signatures[own] || verify(&signed, &forged).is_none(), "a forged signature");
        assert_eq!(verify(&signed, &signatures[1 - own]), None, "the signature of another method");
        assert_eq!(verify(&changed, &signatures[own]), None, "changed claims");
        verify(&signed, &signatures[own])
    });
    assert_eq!(by_secret, by_public_key, "the header has no say");
    let Some(accepted) = by_secret else { return false };

    // Unknown claims are skipped, so some that `Value` can't hold are accepted.
    if let Ok(Value::Object(sent)) = serde_json::from_slice(claims) {
        assert_eq!(accepted, json!([sent["username"], sent["revision"], sent["exp"]]));
    }
    true
}

/// User, revision and expiry of a token that the key accepts.
fn verified(key: &JwtKey, token: &str) -> Option<Value> {
    key.verify(token).map(|claims| json!([claims.username, claims.revision, claims.exp]))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![
        joined([r#"{"alg":"HS256","typ":"JWT"}"#, r#"{"username":"ada","revision":7,"exp":1700000300}"#, ""]),
        joined([
            r#"{"alg":"none"}"#,
            r#"{"exp":0,"revision":0,"username":"\u00e4","roles":["root"]}"#,
            &BASE64.encode([0; 64]),
        ]),
    ]
}
