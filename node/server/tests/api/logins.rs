//! Logins with credentials of other systems: which are accepted, and what their holders may do.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

mod key_formats;
mod missing_claims;
mod random;
mod refused;
mod remote;
mod unverified_addresses;

use std::sync::Arc;

use axum::{Router, body::Body};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_consul::{NOTATION, router};
use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceDone, GovernanceUpdate, Guard, Outcome, Put, Rejection,
    Repeat, Ttl,
    access::{BoundIdentity, Login, Mode, Reason, Token},
};
use spine_fixtures::{
    consul::settings,
    governed::Governed,
    issuer::{Issuer, TestLoginHost},
};
use spine_registry::{
    Context, Error, Registry,
    access::{ExternalIdentities, IdentityError, hash_secret},
    local::Local,
    login::Identities,
    registry::Credential,
};
use tower::ServiceExt;

/// Governed registry with the auth method `idp`, whose binding rules give the team of a JWT its service and a
/// role.
pub(crate) struct Registered {
    local: Arc<Local>,
    router: Router,
    identities: Arc<Identities>,
    host: Arc<TestLoginHost>,
    issuer: Issuer,
    management: String,
}

impl Registered {
    async fn start() -> Self {
        let issuer = Issuer::new(1);
        Self::with_keys(
            json!({ "JWTValidationPubKeys": [issuer.pem()], "BoundIssuer": "https://idp.example" }),
        )
        .await
    }

    /// Registers the auth method with these fields for its keys.
    async fn with_keys(mut config: Value) -> Self {
        let governed = Governed::start(Mode::Writes, false).await;
        // The clock of the registry agrees with the one that judges JWTs.
        governed.local.advance(Ttl(1_700_000_000_000));
        let host = Arc::new(TestLoginHost::default());
        let identities = Arc::new(Identities::new("dc1".into(), host.clone(), NOTATION));
        governed.local.access().accept_identities(identities.clone());
        let mut registered = Self {
            router: router(governed.local.clone(), settings()),
            local: governed.local.clone(),
            identities,
            host,
            issuer: Issuer::new(1),
            management: String::new(),
        };
        let token = registered.put("bootstrap", &Value::Null).await.1;
        let token: Value = serde_json::from_str(&token).unwrap();
        token["SecretID"].as_str().unwrap().clone_into(&mut registered.management);
        let rules = r#"key_prefix "app/" { policy = "write" }"#;
        registered.must_put("policy", &json!({ "Name": "app", "Rules": rules })).await;
        registered.must_put("role", &json!({ "Name": "photo-team", "Policies": [{ "Name": "app" }] })).await;
        let fields = json!({
            "BoundAudiences": ["spine"],
            "ClaimMappings": { "team": "team" },
            "ListClaimMappings": { "groups": "groups" },
        });
        config.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let method = json!({ "Name": "idp", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config });
        registered.must_put("auth-method", &method).await;
        for rule in [
            json!({ "AuthMethod": "idp", "BindType": "service", "BindName": "${value.team}" }),
            json!({ "AuthMethod": "idp", "BindType": "role", "BindName": "${value.team}-team",
                    "Selector": "deployers in list.groups" }),
        ] {
            registered.must_put("binding-rule", &rule).await;
        }
        registered
    }

    async fn put(&self, path: &str, body: &Value) -> (StatusCode, String) {
        self.send(Method::PUT, path, body, &self.management).await
    }

    async fn must_put(&self, path: &str, body: &Value) {
        let (status, text) = self.put(path, body).await;
        assert_eq!(status, StatusCode::OK, "{path}: {text}");
    }

    /// Stores a binding rule as an earlier release did, whose selector may be refused today.
    async fn store_rule(&self, rule: &Value) {
        let mut plain = rule.clone();
        plain["Selector"] = "".into();
        let (_, created) = self.put("binding-rule", &plain).await;
        let id = serde_json::from_str::<Value>(&created).unwrap()["ID"].as_str().unwrap().into();
        let mut stored =
            self.local.hub().newest().governance().binding_rules().get(&id).unwrap().content.clone();
        stored.selector = rule["Selector"].as_str().unwrap_or_default().into();
        let update = GovernanceUpdate::always(GovernanceChange::SetBindingRule(stored));
        let cx = Context::new(Dialect::Internal);
        self.local.propose(&cx, Command::Governance(Box::new(update))).await.unwrap().result.unwrap();
        // It can be written again.
        self.must_put(&format!("binding-rule/{id}"), rule).await;
    }

    async fn send(&self, method: Method, path: &str, body: &Value, token: &str) -> (StatusCode, String) {
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
        let request =
            Request::builder().method(method).uri(format!("/v1/acl/{path}")).header("x-consul-token", token);
        let response = self.router.clone().oneshot(request.body(body).unwrap()).await.unwrap();
        let status = response.status();
        let text = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(text.to_vec()).unwrap())
    }

    /// Logs in with a JWT, and returns the token.
    async fn log_in(&self, jwt: &str) -> Result<Value, (StatusCode, String)> {
        let body = json!({ "AuthMethod": "idp", "BearerToken": jwt });
        match self.send(Method::POST, "login", &body, "").await {
            (StatusCode::OK, text) => Ok(serde_json::from_str(&text).unwrap()),
            refused => Err(refused),
        }
    }

    /// Verifies a JWT as a login does.
    async fn verify(&self, jwt: &str) -> Result<BoundIdentity, IdentityError> {
        let state = self.local.hub().newest();
        self.identities.log_in(state.governance(), "idp", jwt).await
    }

    /// Applies a further login of a holder.
    async fn repeat(&self, holder: &BoundIdentity, secret: &str) {
        let mut token = Token::default();
        (token.accessor, token.secret) = (holder.accessor.clone(), hash_secret(secret));
        (token.links, token.roles) = (holder.links.clone(), holder.roles.clone());
        token.origin = Some(holder.origin.clone());
        let login =
            GovernanceChange::LogIn(Box::new(Login { token, decided_at: self.local.hub().newest().index() }));
        let command = Command::Governance(Box::new(GovernanceUpdate::always(login)));
        let applied = self.local.propose(&Context::new(Dialect::Internal), command).await;
        assert_eq!(applied.unwrap().result, Ok(Outcome::Governance(GovernanceDone::Stored)));
    }

    /// Replaces the configuration of the auth method without the checks of the API, as an old log or a
    /// snapshot does.
    async fn store_unchecked(&self, config: &Value) {
        let state = self.local.hub().newest();
        let mut method = state.governance().auth_methods().get(&"idp".into()).unwrap().content.clone();
        method.config = config.to_string().into();
        let update = GovernanceUpdate::always(GovernanceChange::SetAuthMethod(method));
        let cx = Context::new(Dialect::Internal);
        let applied = self.local.propose(&cx, Command::Governance(Box::new(update))).await;
        applied.unwrap().result.unwrap();
    }

    /// Writes a key with a credential.
    async fn write(&self, key: &str, credential: &str) -> Result<(), Reason> {
        let put = Command::Put(Put {
            key: key.to_owned().into(),
            value: "x".into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        });
        let cx = Context {
            credential: Some(Credential::Secret(credential.into())),
            ..Context::new(Dialect::Native)
        };
        match self.local.propose(&cx, put).await {
            Ok(applied) => {
                applied.result.unwrap();
                Ok(())
            }
            Err(Error::Refused(Rejection::Forbidden(refusal))) => Err(refusal.reason),
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Claims that the auth method accepts.
fn claims() -> Value {
    json!({
        "iss": "https://idp.example", "aud": "spine", "sub": "deploy", "iat": 1_700_000_000, "exp": 1_700_003_600,
        "team": "photo", "groups": ["deployers"],
    })
}

/// The claims with one changed.
fn with(name: &str, value: impl Into<Value>) -> Value {
    let mut claims = claims();
    claims[name] = value.into();
    claims
}

#[tokio::test]
async fn a_login_gives_the_rights_of_the_binding_rules_until_the_logout() {
    let registered = Registered::start().await;
    let token = registered.log_in(&registered.issuer.sign(&claims())).await.unwrap();
    assert_eq!(token["ServiceIdentities"], json!([{ "ServiceName": "photo" }]));
    assert_eq!(token["Roles"][0]["Name"], "photo-team");
    assert_eq!(token["AuthMethod"], "idp");
    let secret = token["SecretID"].as_str().unwrap();
    assert_eq!(registered.write("app/a", secret).await, Ok(()));
    assert_eq!(registered.write("other", secret).await, Err(Reason::NoRule));

    let (status, text) = registered.send(Method::POST, "logout", &Value::Null, secret).await;
    assert_eq!((status, text.as_str()), (StatusCode::OK, "true"));
    assert_eq!(registered.write("app/a", secret).await, Err(Reason::UnknownCredential));
}

#[tokio::test]
async fn many_logins_leave_one_token_for_each_subject() {
    let registered = Registered::start().await;
    let before = registered.local.hub().newest().governance().tokens().len();
    let mut first = String::new();
    for subject in 0..100 {
        let jwt = registered.issuer.sign(&with("sub", format!("job-{subject}")));
        let token = registered.log_in(&jwt).await.unwrap();
        if subject == 0 {
            first = token["SecretID"].as_str().unwrap().to_owned();
        }
        // The other logins begin behind the decoding of the request, so that the test doesn't take a minute.
        let holder = registered.verify(&jwt).await.unwrap();
        for login in 1..100 {
            registered.repeat(&holder, &format!("{subject}-{login}")).await;
        }
    }
    let state = registered.local.hub().newest();
    let tokens = state.governance().tokens();
    assert_eq!(tokens.len() - before, 100);
    let logins = tokens.iter().map(|(_, row)| row.content.logins.len());
    assert_eq!(logins.sum::<usize>(), 10_000);
    for secret in [&*first, "99-99"] {
        assert_eq!(registered.write("app/a", secret).await, Ok(()), "{secret}");
    }
}

#[tokio::test]
async fn a_jwt_is_a_credential_itself() {
    let registered = Registered::start().await;
    let jwt = registered.issuer.sign(&claims());
    assert_eq!(registered.write("app/a", &jwt).await, Ok(()));
    assert_eq!(registered.write("other", &jwt).await, Err(Reason::NoRule));
    let cases = [
        (with("exp", 1_699_990_000), Reason::Expired),
        (with("nbf", 1_700_001_000), Reason::NotYetValid),
        (with("iss", "https://other.example"), Reason::UnknownIssuer),
        (with("aud", "other"), Reason::UnacceptableJwt),
        (with("team", ""), Reason::UnacceptableJwt),
    ];
    for (claims, expected) in cases {
        let jwt = registered.issuer.sign(&claims);
        assert_eq!(registered.write("app/a", &jwt).await, Err(expected), "{claims}");
    }

    // The rights follow the tables at once.
    let (status, _) =
        registered.send(Method::DELETE, "auth-method/idp", &Value::Null, &registered.management).await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(registered.write("app/a", &jwt).await, Err(Reason::UnknownIssuer));
}

#[tokio::test]
async fn the_tokens_of_an_auth_method_end_with_it() {
    let registered = Registered::start().await;
    let token = registered.log_in(&registered.issuer.sign(&claims())).await.unwrap();
    let secret = token["SecretID"].as_str().unwrap();
    assert_eq!(registered.write("app/a", secret).await, Ok(()));
    registered.send(Method::DELETE, "auth-method/idp", &Value::Null, &registered.management).await;
    assert_eq!(registered.write("app/a", secret).await, Err(Reason::UnknownCredential));
}
