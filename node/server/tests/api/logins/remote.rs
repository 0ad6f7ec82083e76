//! Keys that are fetched from an issuer, and service accounts of Kubernetes.

use std::time::Duration;

use serde_json::{Value, json};
use spine_consul::NOTATION;
use spine_core::access::Reason;
use spine_registry::{
    Registry,
    access::{ExternalIdentities, IdentityError},
    limits,
    login::methods_for_any_audience,
};

use super::{Issuer, Registered, claims, with};

const JWKS: &str = "https://idp.example/keys";

async fn with_jwks() -> Registered {
    let config = json!({ "JWKSURL": JWKS, "BoundIssuer": "https://idp.example" });
    Registered::with_keys(config).await
}

impl Registered {
    pub(super) fn answer(&self, url: &str, response: Value) {
        self.host.responses.lock().insert(url.to_owned(), Ok(response));
    }

    fn count_requests(&self) -> usize {
        self.host.requests.lock().len()
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_fetched_once_and_again_when_they_change() {
    let registered = with_jwks().await;
    let (old, new) = (Issuer::new(1), Issuer::new(2));
    registered.answer(JWKS, json!({ "keys": [old.jwk(), { "kty": "unknown" }] }));
    for _ in 0..3 {
        registered.verify(&old.sign(&claims())).await.unwrap();
    }
    assert_eq!(registered.count_requests(), 1);

    // An unknown key id makes the server ask again, but not for each token.
    registered.answer(JWKS, json!({ "keys": [new.jwk()] }));
    tokio::time::advance(Duration::from_secs(11)).await;
    registered.verify(&new.sign(&claims())).await.unwrap();
    for number in 3..10 {
        assert!(registered.verify(&Issuer::new(number).sign(&claims())).await.is_err());
    }
    assert_eq!(registered.count_requests(), 2);
    assert!(registered.verify(&old.sign(&claims())).await.is_err(), "the old key is withdrawn");
}

#[tokio::test]
async fn a_fetch_continues_when_its_request_is_cancelled() {
    let registered = with_jwks().await;
    registered.answer(JWKS, json!({ "keys": [registered.issuer.jwk()] }));
    let token = registered.issuer.sign(&claims());
    let delay = registered.host.delay.lock().await;
    let mut cancelled = Box::pin(registered.verify(&token));
    assert!(futures::poll!(&mut cancelled).is_pending());
    drop((cancelled, delay));
    registered.verify(&token).await.unwrap();
    assert_eq!(registered.count_requests(), 1);
}

#[tokio::test]
async fn a_token_without_a_key_id_is_tried_with_all_fetched_keys() {
    let registered = with_jwks().await;
    let numbers = (1..=u8::try_from(limits::ISSUER_KEYS_MAX).unwrap()).rev();
    let keys: Vec<_> = numbers.map(|number| Issuer::new(number).jwk()).collect();
    registered.answer(JWKS, json!({ "keys": keys }));
    let without_id = registered.issuer.sign_with(&json!({ "alg": "EdDSA" }), &claims());
    registered.verify(&without_id).await.unwrap();
}

#[tokio::test]
async fn a_key_for_encryption_verifies_no_token() {
    let registered = with_jwks().await;
    let mut key = registered.issuer.jwk();
    key["use"] = "enc".into();
    registered.answer(JWKS, json!({ "keys": [key] }));
    let refused = registered.verify(&registered.issuer.sign(&claims())).await;
    assert!(matches!(refused, Err(IdentityError::Unacceptable(_))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_fails_makes_a_login_fail_and_not_a_token_invalid() {
    let registered = with_jwks().await;
    let token = registered.issuer.sign(&claims());
    let error = registered.verify(&token).await.unwrap_err();
    assert!(
        matches!(&error, IdentityError::Unavailable(text) if text.contains("connection refused")),
        "{error}"
    );
    assert_eq!(registered.log_in(&token).await.unwrap_err().0, 500, "clients try again");
    assert_eq!(registered.write("app/a", &token).await, Err(Reason::KeysUnavailable));
    assert_eq!(registered.count_requests(), 1, "the issuer isn't asked all the time");

    registered.answer(JWKS, json!({ "keys": [registered.issuer.jwk()] }));
    tokio::time::advance(Duration::from_secs(11)).await;
    assert_eq!(registered.write("app/a", &token).await, Ok(()));
    // Known keys are used for an hour while the issuer can't be reached.
    registered.host.responses.lock().clear();
    tokio::time::advance(Duration::from_mins(50)).await;
    registered.verify(&token).await.unwrap();
    tokio::time::advance(Duration::from_mins(11)).await;
    assert!(matches!(registered.verify(&token).await, Err(IdentityError::Unavailable(_))));
}

#[tokio::test]
async fn an_oidc_provider_names_keys_on_its_own_server_only() {
    let registered = Registered::with_keys(json!({ "OIDCDiscoveryURL": "https://idp.example" })).await;
    let token = registered.issuer.sign(&claims());
    let configuration = "https://idp.example/.well-known/openid-configuration";
    registered.answer(JWKS, json!({ "keys": [registered.issuer.jwk()] }));
    registered.answer(configuration, json!({ "issuer": "https://idp.example", "jwks_uri": JWKS }));
    registered.verify(&token).await.unwrap();

    for (issuer, keys, expected) in [
        ("https://idp.example", "https://elsewhere.example/keys", "its keys are on another server"),
        ("https://other.example", JWKS, "the provider says that it is"),
    ] {
        let registered = Registered::with_keys(json!({ "OIDCDiscoveryURL": "https://idp.example" })).await;
        registered.answer(configuration, json!({ "issuer": issuer, "jwks_uri": keys }));
        let error = registered.verify(&token).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(registered.count_requests(), 1, "nothing else is contacted");
    }
}

#[tokio::test]
async fn discovery_needs_audiences_unless_the_auth_method_is_stored_already() {
    let registered = Registered::with_keys(json!({ "OIDCDiscoveryURL": "https://idp.example" })).await;
    registered.answer(JWKS, json!({ "keys": [registered.issuer.jwk()] }));
    registered.answer(
        "https://idp.example/.well-known/openid-configuration",
        json!({ "issuer": "https://idp.example", "jwks_uri": JWKS }),
    );
    let for_others = registered.issuer.sign(&with("aud", "storage.example"));
    let named = || methods_for_any_audience(registered.local.hub().newest().governance(), NOTATION);
    assert!(registered.verify(&for_others).await.is_err());
    assert_eq!(named(), [""; 0]);

    let config = json!({ "OIDCDiscoveryURL": "https://idp.example", "ClaimMappings": { "team": "team" } });
    for name in ["new", "idp"] {
        let method = json!({ "Name": name, "Type": "jwt", "Config": config });
        let (status, text) = registered.put("auth-method", &method).await;
        assert!(status == 500 && text.contains("'BoundAudiences' must be set"), "{status} {text}");
    }

    registered.store_unchecked(&config).await;
    registered.verify(&for_others).await.unwrap();
    assert_eq!(named(), ["idp"]);
}

#[tokio::test]
async fn only_its_own_kubernetes_gets_the_token_of_the_server() {
    for (issuer, named_by_it, bearer) in [
        ("https://kubernetes.default.svc.cluster.local", "https://10.0.0.1:6443", Some("own")),
        ("http://kubernetes.default.svc", "http://kubernetes.default.svc", None),
        ("https://kubernetes.default.svc.example", "https://kubernetes.default.svc.example", None),
    ] {
        let registered = Registered::with_keys(json!({ "OIDCDiscoveryURL": issuer })).await;
        *registered.host.kubernetes_token.lock() = Some("own".into());
        registered.answer(
            &format!("{issuer}/.well-known/openid-configuration"),
            json!({ "issuer": issuer, "jwks_uri": format!("{named_by_it}/openid/v1/jwks") }),
        );
        let keys = json!({ "keys": [registered.issuer.jwk()] });
        registered.answer(&format!("{issuer}/openid/v1/jwks"), keys);
        registered.verify(&registered.issuer.sign(&with("iss", issuer))).await.unwrap();
        let requests = registered.host.requests.lock();
        let sent: Vec<_> = requests.iter().map(|(_, bearer, _)| bearer.as_deref()).collect();
        assert_eq!(sent, [bearer; 2], "{issuer}");
    }
}

#[tokio::test]
async fn keys_are_fetched_in_the_background_for_a_limited_number_of_credentials() {
    let registered = with_jwks().await;
    registered.answer(JWKS, json!({ "keys": [registered.issuer.jwk()] }));
    let state = registered.local.hub().newest();
    let token = registered.issuer.sign(&claims());
    let access = registered.local.access();
    for _ in 0..2 * limits::PREPARED_MAX {
        access.begin_to_prepare(&state, &token);
    }
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    assert!(tasks <= limits::PREPARED_MAX, "{tasks}");
    while registered.identities.needs_keys(state.governance(), &token) {
        tokio::task::yield_now().await;
    }
    assert_eq!(registered.count_requests(), 1);
}

#[tokio::test]
async fn kubernetes_verifies_its_service_accounts() {
    let registered = Registered::start().await;
    let method = |config: Value| json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
    let ca = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
    let with_secret =
        method(json!({ "Host": "https://k8s.example", "CACert": ca, "ServiceAccountJWT": "secret" }));
    let (status, text) = registered.put("auth-method", &with_secret).await;
    assert!(
        status == 501 && text.contains("--kubernetes-token-file") && !text.contains("secret\""),
        "{text}"
    );
    registered.must_put("auth-method", &method(json!({ "Host": "https://k8s.example", "CACert": ca }))).await;
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}",
                       "Selector": "serviceaccount.namespace == shop" });
    registered.must_put("binding-rule", &rule).await;

    let log_in = || async {
        let state = registered.local.hub().newest();
        registered.identities.log_in(state.governance(), "k8s", "the.pod's.token").await
    };
    let error = log_in().await.unwrap_err();
    assert!(
        matches!(&error, IdentityError::Unavailable(text) if text.contains("--kubernetes-token-file")),
        "{error}"
    );
    *registered.host.kubernetes_token.lock() = Some("reviewer".into());

    let review = "https://k8s.example/apis/authentication.k8s.io/v1/tokenreviews";
    let status = |name: &str, authenticated: bool| json!({ "status": { "authenticated": authenticated, "user": { "username": name, "uid": "7" } } });
    for (name, authenticated) in [
        ("system:serviceaccount:shop:web", false),
        ("system:node:n1", true),
        ("system:serviceaccount:shop", true),
        ("system:serviceaccount:a:b:c", true),
    ] {
        registered.answer(review, status(name, authenticated));
        let refused = log_in().await;
        assert!(matches!(refused, Err(IdentityError::Unacceptable(_))), "{name}: {refused:?}");
    }
    registered.answer(review, status("system:serviceaccount:shop:web", true));
    let account = "https://k8s.example/api/v1/namespaces/shop/serviceaccounts/web";
    registered.answer(account, json!({ "metadata": {} }));
    assert_eq!(&*log_in().await.unwrap().links.services[0].service, "web");
    let annotations = json!({ "consul.hashicorp.com/service-name": "shop-web" });
    registered.answer(account, json!({ "metadata": { "annotations": annotations } }));
    assert_eq!(&*log_in().await.unwrap().links.services[0].service, "shop-web");
    let requests = registered.host.requests.lock();
    assert!(requests.iter().all(|(_, bearer, _)| bearer.as_deref() == Some("reviewer")));
}

#[tokio::test]
async fn kubernetes_must_confirm_a_bound_audience() {
    let registered = Registered::start().await;
    *registered.host.kubernetes_token.lock() = Some("reviewer".into());
    let config = json!({ "Host": "k8s.example", "CACert": "-----BEGIN CERTIFICATE-----",
                         "BoundAudiences": ["spine", "registry"] });
    let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": config });
    registered.must_put("auth-method", &method).await;
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "web" });
    registered.must_put("binding-rule", &rule).await;
    registered.answer("https://k8s.example/api/v1/namespaces/shop/serviceaccounts/web", json!({}));

    for (confirmed, is_accepted) in [(vec![], false), (vec!["vault"], false), (vec!["registry"], true)] {
        let user = json!({ "username": "system:serviceaccount:shop:web" });
        let review = json!({ "status": { "authenticated": true, "user": user, "audiences": confirmed } });
        registered.answer("https://k8s.example/apis/authentication.k8s.io/v1/tokenreviews", review);
        let state = registered.local.hub().newest();
        let login = registered.identities.log_in(state.governance(), "k8s", "the.pod's.token").await;
        assert_eq!(login.is_ok(), is_accepted, "{confirmed:?}: {login:?}");
    }
    let requests = registered.host.requests.lock();
    let review: Value = serde_json::from_slice(requests[0].2.as_ref().unwrap()).unwrap();
    assert_eq!(review["spec"]["audiences"], json!(["spine", "registry"]));
}

#[tokio::test]
async fn a_selector_that_does_not_parse_is_refused_when_it_is_set() {
    let registered = Registered::start().await;
    for (selector, name, expected) in [
        ("value.team ==", "x", "Selector is invalid"),
        ("team == photo", "x", "Selector is invalid"),
        ("value.team == 'a", "x", "Selector is invalid"),
        ("", "${value.other}", "unknown variable \"value.other\""),
        ("", "${value.team", "a '}' is missing"),
        ("", "Photo", "invalid BindName"),
        ("", "", "no BindName is set"),
    ] {
        let rule =
            json!({ "AuthMethod": "idp", "BindType": "service", "BindName": name, "Selector": selector });
        let (status, text) = registered.put("binding-rule", &rule).await;
        assert!(status == 500 && text.contains(expected), "{selector:?} {name:?}: {status} {text}");
    }
    // The JWT lacks the group, so that only the other rule applies.
    let holder = registered.verify(&registered.issuer.sign(&with("groups", Value::Null))).await.unwrap();
    assert!(holder.roles.is_empty() && holder.links.services.len() == 1);
}
