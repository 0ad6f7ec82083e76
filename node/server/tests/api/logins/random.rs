//! Random JWTs: nothing panics, and no change of a JWT makes another valid one.
//!
//! `PROPTEST_CASES=1000000` runs a million cases of each.

use proptest::{collection::vec, prelude::*, sample::Index};
use serde_json::{Value, json};
use spine_core::access::{Principal, Reason};
use spine_registry::{Registry, access::ExternalIdentities};

use super::{Registered, claims};

/// Registry with an auth method, and the runtime that started it.
struct Verifier {
    registered: Registered,
    _runtime: tokio::runtime::Runtime,
}

impl Verifier {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { registered: runtime.block_on(Registered::start()), _runtime: runtime }
    }

    fn identify(&self, jwt: &str) -> Result<std::sync::Arc<Principal>, Reason> {
        let state = self.registered.local.hub().newest();
        let _ = self.registered.identities.needs_keys(state.governance(), jwt);
        self.registered.identities.identify(state.governance(), jwt)
    }
}

fn config() -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::default() }
}

/// Part of a text that is replaced: its place, its length, and the new text.
fn change() -> impl Strategy<Value = (Index, usize, String)> {
    let text = prop_oneof![
        4 => "[A-Za-z0-9_.-]{0,3}",
        1 => any::<String>(),
        1 => Just("e30".to_owned()),
    ];
    (any::<Index>(), 0..4_usize, text)
}

#[test]
fn a_changed_jwt_is_refused() {
    let verifier = Verifier::start();
    let valid = verifier.registered.issuer.sign(&claims());
    assert!(verifier.identify(&valid).is_ok());
    proptest!(config(), |(changes in vec(change(), 1..4))| {
        let mut text: Vec<char> = valid.chars().collect();
        for (at, length, new) in changes {
            let at = at.index(text.len() + 1);
            text.splice(at..text.len().min(at + length), new.chars());
        }
        let text: String = text.into_iter().collect();
        prop_assert_eq!(verifier.identify(&text).is_ok(), text == valid, "{}", text);
    });
}

/// Any JSON that isn't deep.
fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Into::into),
        any::<i64>().prop_map(Into::into),
        any::<f64>().prop_map(Into::into),
        (1_699_990_000..1_700_010_000_i64).prop_map(Into::into),
        "[a-z]{0,8}".prop_map(Into::into),
        any::<String>().prop_map(Into::into),
        Just("spine".into()),
    ];
    leaf.prop_recursive(2, 8, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Into::into),
            vec(("[a-z]{0,3}", inner), 0..4).prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

#[test]
fn any_signed_claims_are_judged() {
    let verifier = Verifier::start();
    let names = ["iss", "aud", "sub", "iat", "nbf", "exp", "team", "groups", "other"];
    proptest!(config(), |(changes in vec((prop::sample::select(names.to_vec()), json()), 0..4))| {
        let mut claims = claims();
        for (name, value) in changes {
            claims[name] = value;
        }
        if let Ok(principal) = verifier.identify(&verifier.registered.issuer.sign(&claims)) {
            let audience = &claims["aud"];
            let is_for_spine = |value: &Value| value == "spine";
            prop_assert!(
                is_for_spine(audience) || audience.as_array().is_some_and(|list| list.iter().any(is_for_spine)),
                "{}", claims
            );
            prop_assert_eq!(&claims["iss"], "https://idp.example");
            prop_assert!(principal.expires.is_some());
        }
    });
}

#[test]
fn any_signed_header_is_judged() {
    let verifier = Verifier::start();
    let names = ["alg", "kid", "crit", "typ", "jwk"];
    proptest!(config(), |(changes in vec((prop::sample::select(names.to_vec()), json()), 0..3))| {
        let mut header = json!({ "alg": "EdDSA" });
        for (name, value) in changes {
            header[name] = value;
        }
        if verifier.identify(&verifier.registered.issuer.sign_with(&header, &claims())).is_ok() {
            prop_assert!(header["alg"] == "EdDSA" && header["crit"].is_null(), "{}", header);
        }
    });
}
