//! Forms in which issuers publish their keys.

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};

use super::{Issuer, Registered, claims};

/// Certificate that `openssl req -x509` has made for the key of the first [`Issuer`].
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBQDCB86ADAgECAhRKam2NqLwb4EnRoLm7JjTD9EYpuTAFBgMrZXAwFjEUMBIG
A1UEAwwLaWRwLmV4YW1wbGUwHhcNMjYxMjI2MDQwNjEyWhcNMjYxMjI3MDQwNjEy
WjAWMRQwEgYDVQQDDAtpZHAuZXhhbXBsZTAqMAUGAytlcAMhAIqI4910CfGV/VLb
LTy6XXLKZwm/HZQSG/N0iAG0D29co1MwUTAdBgNVHQ4EFgQUmtGeDxbu9xTLkMbx
ldvOZulFgPkwHwYDVR0jBBgwFoAUmtGeDxbu9xTLkMbxldvOZulFgPkwDwYDVR0T
AQH/BAUwAwEB/zAFBgMrZXADQQBsDz2Vw656khiRgXU2VcLfOwAoaAStsCgHWwPB
zESLW5RrPgK6YJqgK5l9ES58vXHHtMBzaN4vZ5x7tM9Mr3oE
-----END CERTIFICATE-----
";

/// Key on the curve P-521.
const P_521: &str = "\
-----BEGIN PUBLIC KEY-----
MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQBlvMR74VjpS+cSLOZMt5DHinCsrh0
S6X9tJB3JpqrA5nSfIswl/LswHP/SN460W9+JAoE/eORZ0/JLWCi7l8q+D0BqAq2
hu35zIYycnvWLEPj88MpeyCWTkndua0sexxcolBHBXTAo5uIR3PQz5tEw8funWJ4
tgRCPWchFYhli9eLkws=
-----END PUBLIC KEY-----
";

#[tokio::test]
async fn certificates_and_keys_with_any_line_ends_are_read() {
    let issuer = Issuer::new(1);
    for pem in [issuer.pem(), CERTIFICATE.to_owned()] {
        for line_end in ["\n", "\r\n", " ", ""] {
            let key = pem.replace('\n', line_end);
            let registered = Registered::with_keys(json!({ "JWTValidationPubKeys": [key] })).await;
            assert!(registered.verify(&issuer.sign(&claims())).await.is_ok(), "{key}");
            assert!(registered.verify(&Issuer::new(2).sign(&claims())).await.is_err(), "{key}");
        }
    }
}

#[tokio::test]
async fn a_key_that_would_verify_nothing_is_refused_when_it_is_set() {
    let registered = Registered::start().await;
    let two_in_one = Issuer::new(1).pem() + &Issuer::new(2).pem();
    let mislabelled = Issuer::new(1).pem().replace("PUBLIC KEY", "CERTIFICATE");
    for (key, expected) in [
        (P_521, "JWTValidationPubKeys[1] is on an unsupported curve"),
        (&two_in_one, "error parsing public key JWTValidationPubKeys[1]"),
        (&mislabelled, "error parsing public key JWTValidationPubKeys[1]"),
    ] {
        let config = json!({ "JWTValidationPubKeys": [registered.issuer.pem(), key] });
        let method = json!({ "Name": "new", "Type": "jwt", "Config": config });
        let (status, text) = registered.put("auth-method", &method).await;
        assert!(status == 500 && text.contains(expected), "{status} {text}");
    }
}

#[tokio::test]
async fn a_stored_auth_method_with_such_a_key_still_uses_its_other_keys() {
    let registered = Registered::start().await;
    let keys = json!([P_521, registered.issuer.pem()]);
    let config = json!({ "JWTValidationPubKeys": keys, "BoundAudiences": ["spine"], "ClaimMappings": { "team": "team" } });
    registered.store_unchecked(&config).await;
    registered.verify(&registered.issuer.sign(&claims())).await.unwrap();
}

#[tokio::test]
async fn a_modulus_may_have_padding_and_a_leading_zero() {
    let signed: Value = serde_json::from_str(include_str!("signed_elsewhere.json")).unwrap();
    let (pem, jwt) = (signed[0]["key"].as_str().unwrap(), signed[0]["jwt"].as_str().unwrap());
    let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let der = BASE64_STANDARD.decode(body).unwrap();
    // The key ends with a zero, the 256 bytes of the modulus, and 5 bytes for the exponent.
    let with_zero = &der[der.len() - 262..der.len() - 5];
    for modulus in [with_zero, &with_zero[1..]] {
        for engine in [BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD] {
            let url = "https://idp.example/keys";
            let registered = Registered::with_keys(json!({ "JWKSURL": url })).await;
            let key = json!({ "kty": "RSA", "n": engine.encode(modulus), "e": "AQAB" });
            registered.answer(url, json!({ "keys": [key] }));
            assert!(registered.verify(jwt).await.is_ok(), "{key}");
        }
    }
}
