//! `/v1/acl/login`, `/v1/acl/logout` and `/v1/acl/oidc/`.

use std::collections::BTreeMap;

use serde::Deserialize;
use spine_model::NoEffect;
use spine_registry::{
    access::IdentityError,
    login::{
        browser,
        exchange::{LoginFailure, LoginOrder, log_in, log_out},
    },
    objects::shown,
    registry::Consistency,
};

use super::{
    super::{
        call::{Call, HandlerResult},
        error::Failure,
        unsupported,
    },
    check_enabled, decode,
};

/// Body of `acl/login`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LoginBody {
    auth_method: String,
    bearer_token: String,
    meta: BTreeMap<String, String>,
}

impl LoginBody {
    /// Description of the token, in Consul's words.
    fn token_description(&self) -> String {
        let text = "token created via login";
        if self.meta.is_empty() {
            return text.into();
        }
        let meta = serde_json::to_string(&self.meta).expect("a map of texts has a JSON form");
        format!("{text}: {meta}")
    }
}

/// Exchanges the credential of another system for a token.
pub(crate) async fn login(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let (body, _) = decode::<LoginBody>(&call, "Login")?;
    if body.auth_method.is_empty() || body.bearer_token.is_empty() {
        return Err(Failure::bad_request("AuthMethod and BearerToken are required"));
    }
    let order = LoginOrder {
        method: &body.auth_method,
        credential: &body.bearer_token,
        description: &body.token_description(),
    };
    let cx = call.context(Consistency::Linearizable);
    let token = log_in(call.registry(), &cx, &order).await?;
    Ok(call.json(&shown::token(&token.view, &token.secret)))
}

/// Body of both steps of a login with a browser. The token is described by the person's name, so `Meta` has no effect.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct BrowserBody {
    auth_method: String,
    #[serde(rename = "RedirectURI")]
    redirect_uri: String,
    client_nonce: String,
    state: String,
    code: String,
    _meta: NoEffect,
}

/// Begins a login with a browser.
pub(crate) async fn auth_url(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let (body, ignored) = decode::<BrowserBody>(&call, "OIDCAuthURL")?;
    if body.auth_method.is_empty() || body.redirect_uri.is_empty() {
        return Err(Failure::bad_request("AuthMethod and RedirectURI are required"));
    }
    let beginning = browser::Beginning {
        method: &body.auth_method,
        redirect: &body.redirect_uri,
        client_nonce: body.nonce(),
    };
    let url = browser::begin(call.registry(), &call.context(Consistency::Linearizable), &beginning).await?;
    Ok(call.json(&serde_json::json!({ "AuthURL": url })).with_ignored(&ignored))
}

/// Exchanges the code of such a login for a token.
pub(crate) async fn callback(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let (body, ignored) = decode::<BrowserBody>(&call, "OIDCCallback")?;
    let callback =
        browser::Callback { state: &body.state, code: &body.code, issuer: "", client_nonce: body.nonce() };
    let cx = call.context(Consistency::Linearizable);
    let token = browser::verify(call.registry(), &cx, &callback).await?.log_in(call.registry(), &cx).await?;
    Ok(call.json(&shown::token(&token.view, &token.secret)).with_ignored(&ignored))
}

impl BrowserBody {
    /// Consul's clients may leave it out.
    fn nonce(&self) -> &str {
        if self.client_nonce.is_empty() { "none" } else { &self.client_nonce }
    }
}

/// Ends the login whose token the request presents.
pub(crate) async fn logout(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    // A client without a token must not end the server's default token.
    let mut cx = call.context(Consistency::Linearizable);
    cx.credential = cx.credential.filter(|_| call.sent_token().is_some());
    log_out(call.registry(), &cx).await?;
    Ok(call.json(&true))
}

impl From<LoginFailure> for Failure {
    fn from(failure: LoginFailure) -> Self {
        match failure {
            // A name that follows from the credential is invalid.
            LoginFailure::Identity(IdentityError::Configuration(text)) => Self::LoginRefused(text),
            LoginFailure::Identity(error) => error.into(),
            LoginFailure::Registry(error) => error.into(),
            LoginFailure::NoToken => Self::AclNotFound(failure.to_string()),
            LoginFailure::NoLogin => Self::LoginRefused(failure.to_string()),
        }
    }
}

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::NoMethod(_) => Self::AclNotFound(error.to_string()),
            IdentityError::Configuration(text) | IdentityError::Unavailable(text) => Self::Acl(text),
            IdentityError::Unsupported(text) => unsupported::error(text),
            IdentityError::UnknownIssuer(_)
            | IdentityError::Malformed(_)
            | IdentityError::Unacceptable(_)
            | IdentityError::Expired
            | IdentityError::NotYetValid
            | IdentityError::NoRight(_)
            | IdentityError::TooManyRules(_) => Self::LoginRefused(error.to_string()),
        }
    }
}
