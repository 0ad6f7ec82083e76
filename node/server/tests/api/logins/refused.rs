//! Table of JWTs that aren't accepted.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::hmac;
use serde::Deserialize;
use serde_json::{Value, json};
use spine_fixtures::issuer::jwt;
use spine_registry::{
    Registry,
    access::{ExternalIdentities, IdentityError},
    limits,
};

use super::{Issuer, Registered, claims, with};

impl Registered {
    /// Checks that a JWT is refused with a reason, by a login over HTTP as well.
    async fn must_refuse(&self, name: &str, token: &str, expected: &str) {
        let error = self.verify(token).await.expect_err(name).to_string();
        assert!(error.contains(expected), "{name}: {error}");
        let (status, text) = self.log_in(token).await.expect_err(name);
        assert_eq!(status, 403, "{name}: {text}");
        assert!(!text.contains(token), "{name}: the response quotes the token");
    }
}

#[tokio::test]
async fn claims_that_the_auth_method_does_not_accept_are_refused() {
    let registered = Registered::start().await;
    let long = "x".repeat(limits::JWT_BYTES_MAX);
    for (name, value, expected) in [
        ("iss", json!("https://other.example"), "its issuer isn't the one"),
        ("iss", Value::Null, "its issuer isn't the one"),
        ("aud", json!(["other"]), "its audience isn't one"),
        ("aud", Value::Null, "its audience isn't one"),
        ("exp", json!(1_699_999_939), "has expired"),
        ("exp", json!("never"), "the claim \"exp\" isn't a time"),
        ("nbf", json!(1_700_000_061), "isn't valid yet"),
        ("iat", json!(1_700_000_061), "isn't valid yet"),
        ("team", Value::Null, "invalid BindName"),
        ("team", json!("Photo"), "invalid BindName"),
        ("team", json!({}), "the claim \"team\" is no text"),
        ("other", json!(long), "bytes, at most"),
    ] {
        let token = registered.issuer.sign(&with(name, value));
        registered.must_refuse(name, &token, expected).await;
    }
}

/// Otherwise a token for somebody else would be accepted.
#[tokio::test]
async fn an_audience_is_only_accepted_by_an_auth_method_that_names_it() {
    let registered = Registered::start().await;
    let keys = json!({ "JWTValidationPubKeys": [registered.issuer.pem()] });
    let method = json!({ "Name": "any", "Type": "jwt", "Config": keys });
    registered.must_put("auth-method", &method).await;
    let rule = json!({ "AuthMethod": "any", "BindType": "service", "BindName": "web" });
    registered.must_put("binding-rule", &rule).await;
    let log_in = async |claims: Value| {
        let (state, token) = (registered.local.hub().newest(), registered.issuer.sign(&claims));
        registered.identities.log_in(state.governance(), "any", &token).await
    };
    let refused = log_in(claims()).await.unwrap_err().to_string();
    assert!(refused.contains("the auth method has no BoundAudiences"), "{refused}");
    log_in(with("aud", Value::Null)).await.unwrap();
}

#[tokio::test]
async fn forged_and_damaged_tokens_are_refused() {
    let registered = Registered::start().await;
    let valid = registered.issuer.sign(&claims());
    assert!(registered.verify(&valid).await.is_ok());

    // The public key is no secret, so it must not serve as one.
    let key = hmac::Key::new(hmac::HMAC_SHA256, registered.issuer.pem().as_bytes());
    let by_hmac =
        jwt(&json!({ "alg": "HS256" }), &claims(), |message| hmac::sign(&key, message).as_ref().to_vec());
    let unsigned = jwt(&json!({ "alg": "none" }), &claims(), |_| Vec::new());
    let extended = json!({ "alg": "EdDSA", "crit": ["exp"], "exp": 1 });
    let extended = jwt(&extended, &claims(), |_| vec![0; 64]);
    let mut changed: Vec<&str> = valid.split('.').collect();
    let richer = BASE64_URL_SAFE_NO_PAD.encode(with("team", "payments").to_string());
    changed[1] = &richer;
    let unknown = "no key of its issuer has signed it";
    for (name, token, expected) in [
        ("an unknown key", &*Issuer::new(2).sign(&claims()), unknown),
        ("changed claims", &*changed.join("."), unknown),
        ("cut", &valid[..valid.len() - 10], unknown),
        ("none", &*unsigned, "doesn't allow the algorithm \"none\""),
        ("HMAC", &*by_hmac, "doesn't allow the algorithm \"HS256\""),
        ("an extension", &*extended, "an extension that isn't supported"),
        ("one part", "eyJhbGciOiJFZERTQSJ9", "it hasn't three parts"),
    ] {
        registered.must_refuse(name, token, expected).await;
    }
}

#[tokio::test]
async fn times_may_differ_by_the_leeway() {
    let registered = Registered::start().await;
    for claims in [
        with("exp", 1_699_999_941),
        with("nbf", 1_700_000_060),
        with("exp", Value::Null),
        with("exp", 1_700_000_000.5),
    ] {
        let token = registered.issuer.sign(&claims);
        assert!(registered.verify(&token).await.is_ok(), "{claims}");
    }
}

/// Tokens that another implementation has signed, with all kinds of keys.
#[tokio::test]
async fn signatures_of_others_are_verified() {
    #[derive(Deserialize)]
    struct Signed {
        algorithm: String,
        key: String,
        jwt: String,
    }

    let signed: Vec<Signed> = serde_json::from_str(include_str!("signed_elsewhere.json")).unwrap();
    for Signed { algorithm, key, jwt } in &signed {
        let config = json!({ "JWTValidationPubKeys": [key], "JWTSupportedAlgs": [algorithm] });
        let registered = Registered::with_keys(config).await;
        let holder = registered.verify(jwt).await.unwrap_or_else(|error| panic!("{algorithm}: {error}"));
        assert_eq!(&*holder.origin.subject, "deploy");

        let others = signed.iter().filter(|other| other.jwt != *jwt);
        for other in others {
            let refused = registered.verify(&other.jwt).await;
            assert!(
                matches!(refused, Err(IdentityError::Unacceptable(_))),
                "{algorithm}: {}",
                other.algorithm
            );
        }
    }
}

#[tokio::test]
async fn an_auth_method_has_a_limited_number_of_keys() {
    let registered = Registered::start().await;
    let method = |count: usize| {
        let keys = vec![registered.issuer.pem(); count];
        json!({ "Name": "many", "Type": "jwt", "Config": { "JWTValidationPubKeys": keys } })
    };
    registered.must_put("auth-method", &method(limits::JWT_KEYS_TRIED_MAX)).await;
    for (limit, expected) in [
        (limits::JWT_KEYS_TRIED_MAX, "more than 8 keys for one algorithm"),
        (limits::ISSUER_KEYS_MAX, "at most 64 are allowed"),
    ] {
        let (status, text) = registered.put("auth-method", &method(limit + 1)).await;
        assert!(status == 500 && text.contains(expected), "{status} {text}");
    }
}

#[tokio::test]
async fn a_stored_auth_method_keeps_all_its_keys() {
    let registered = Registered::start().await;
    let mut keys = vec![Issuer::new(2).pem(); limits::ISSUER_KEYS_MAX - 1];
    keys.push(registered.issuer.pem());
    let config = json!({ "JWTValidationPubKeys": keys, "BoundAudiences": ["spine"], "ClaimMappings": { "team": "team" } });
    registered.store_unchecked(&config).await;
    registered.verify(&registered.issuer.sign(&claims())).await.unwrap();
}

#[tokio::test]
async fn claims_are_checked_before_the_signature() {
    let registered = Registered::start().await;
    let expired = Issuer::new(2).sign(&with("exp", 1));
    registered.must_refuse("expired", &expired, "has expired").await;
}
