//! Calls to an OIDC provider: its configuration, the exchange of a code, and the claims of a person.

use std::{collections::HashMap, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};
use url::{Url, form_urlencoded};

use super::{
    LoginHost, LoginRequest,
    jwt::Claims,
    keys::{REFRESHED_AFTER, RETRIED_AFTER, configuration_of},
    method::{KeyAddress, OidcConfig},
};
use crate::{access::IdentityError, limits::PROVIDER_CALLS_MAX};

/// Addresses of a provider, as it names them. Many providers have them on several hosts.
#[derive(Debug)]
pub(super) struct Provider {
    pub(super) issuer: String,
    pub(super) authorization: Url,
    pub(super) keys: KeyAddress,
    token: Url,
    userinfo: Option<Url>,
    /// True if the client secret goes into the form, and not into a header.
    wants_secret_in_form: bool,
}

/// Tokens for a code.
#[derive(Deserialize)]
pub(super) struct Tokens {
    pub(super) id_token: String,
    #[serde(default)]
    pub(super) access_token: String,
}

/// Result of asking for a configuration, with its time.
type Discovered = (Instant, Result<Arc<Provider>, IdentityError>);

/// All providers that this server has asked.
pub(super) struct Providers {
    host: Arc<dyn LoginHost>,
    known: Mutex<HashMap<KeyAddress, Discovered>>,
    /// Everybody may begin and finish logins, and each makes this server wait for another system.
    calls: Semaphore,
}

impl Providers {
    pub(super) fn new(host: Arc<dyn LoginHost>) -> Self {
        Self { host, known: Mutex::default(), calls: Semaphore::new(PROVIDER_CALLS_MAX) }
    }

    /// Addresses of a provider. They are kept for a while, and so is a failure.
    pub(super) async fn discover(&self, address: &KeyAddress) -> Result<Arc<Provider>, IdentityError> {
        let is_fresh = |(at, found): &&Discovered| {
            at.elapsed() < if found.is_ok() { REFRESHED_AFTER } else { RETRIED_AFTER }
        };
        if let Some((_, found)) = self.known.lock().get(address).filter(is_fresh) {
            return found.clone();
        }
        let _turn = self.turn()?;
        let found = self.discover_anew(address).await;
        let mut known = self.known.lock();
        if known.len() >= spine_core::limits::AUTH_METHODS_MAX {
            known.clear();
        }
        known.insert(address.clone(), (Instant::now(), found.clone()));
        found
    }

    /// Asks a provider for its addresses, and keeps nothing.
    pub(super) async fn discover_anew(&self, address: &KeyAddress) -> Result<Arc<Provider>, IdentityError> {
        let found = self.ask(address, configuration_of(&address.url), None, None).await?;
        Provider::new(address, found).map(Arc::new).map_err(|problem| unavailable(address, &problem))
    }

    /// Exchanges a code. `grant` has the fields of the login.
    pub(super) async fn exchange(
        &self,
        config: &OidcConfig,
        provider: &Provider,
        grant: [(&str, &str); 3],
        secret: Option<&str>,
    ) -> Result<Tokens, IdentityError> {
        let _turn = self.turn()?;
        let send = |is_in_form: bool| {
            let mut form = form_urlencoded::Serializer::new(String::new());
            form.append_pair("grant_type", "authorization_code").extend_pairs(grant);
            let in_header = secret.filter(|_| !is_in_form);
            if in_header.is_none() {
                form.append_pair("client_id", &config.client_id);
                form.extend_pairs(secret.map(|secret| ("client_secret", secret)));
            }
            let escaped = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let credentials =
                in_header.map(|secret| format!("{}:{}", escaped(&config.client_id), escaped(secret)));
            let basic = credentials.map(|it| format!("Basic {}", BASE64_STANDARD.encode(it)));
            self.ask(&config.provider, provider.token.clone(), Some(form.finish()), basic)
        };
        let mut tokens = send(provider.wants_secret_in_form).await;
        // A provider lists the ways of all its clients, or none, and may allow this client only the other one.
        let is_refused = |error: &IdentityError| error.to_string().contains("invalid_client");
        if secret.is_some() && tokens.as_ref().is_err_and(is_refused) {
            tokens = send(!provider.wants_secret_in_form).await;
        }
        tokens.map_err(with_remedy)
    }

    /// Claims that the provider has beside those of the ID token. `None` if it offers none.
    pub(super) async fn userinfo(
        &self,
        config: &OidcConfig,
        provider: &Provider,
        tokens: &Tokens,
    ) -> Result<Option<Claims>, IdentityError> {
        let Some(url) = provider.userinfo.clone().filter(|_| !tokens.access_token.is_empty()) else {
            return Ok(None);
        };
        // The code is used up, so this waits for its turn.
        let _turn = self.calls.acquire().await;
        self.ask(&config.provider, url, None, Some(format!("Bearer {}", tokens.access_token))).await.map(Some)
    }

    fn turn(&self) -> Result<SemaphorePermit<'_>, IdentityError> {
        let busy = |_| {
            IdentityError::Unavailable(format!(
                "{PROVIDER_CALLS_MAX} logins wait for their provider: try again"
            ))
        };
        self.calls.try_acquire().map_err(busy)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        provider: &KeyAddress,
        url: Url,
        form: Option<String>,
        authorization: Option<String>,
    ) -> Result<T, IdentityError> {
        let path = url.path().to_owned();
        let request = LoginRequest { url, ca: provider.ca.clone(), bearer: None, body: form.map(Into::into) };
        let failed = |problem: &str| unavailable(provider, &format!("{path}: {problem}"));
        let body =
            self.host.send_to_provider(request, authorization).await.map_err(|error| failed(&error))?;
        // The parser's error could quote a token.
        serde_json::from_slice(&body).map_err(|_| failed("the response isn't that of an OIDC provider"))
    }
}

#[derive(Deserialize)]
struct Configuration {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

impl Provider {
    /// Even a slash at the end counts, and the person would learn that only after the login.
    pub(super) fn check_issuer(&self, config: &OidcConfig) -> Result<(), IdentityError> {
        if config.jwt.issuer() == Some(self.issuer.as_str()) {
            return Ok(());
        }
        Err(IdentityError::Configuration(format!(
            "the OIDC provider calls itself {:?}; set OIDCDiscoveryURL to exactly that",
            self.issuer
        )))
    }

    fn new(address: &KeyAddress, found: Configuration) -> Result<Self, String> {
        if found.issuer.trim_end_matches('/') != address.url.as_str().trim_end_matches('/') {
            return Err(format!("it says that it is {:?}", found.issuer));
        }
        let endpoint = |text: &str| {
            let url = Url::parse(text)
                .ok()
                .filter(|url| url.scheme() == "https" || url.origin() == address.url.origin());
            url.ok_or_else(|| format!("it names {text:?}, which is no HTTPS address"))
        };
        let offers = |method: &str| found.token_endpoint_auth_methods_supported.iter().any(|it| it == method);
        Ok(Self {
            issuer: found.issuer.clone(),
            authorization: endpoint(&found.authorization_endpoint)?,
            keys: KeyAddress { url: endpoint(&found.jwks_uri)?, ca: address.ca.clone(), is_discovery: false },
            token: endpoint(&found.token_endpoint)?,
            wants_secret_in_form: offers("client_secret_post") && !offers("client_secret_basic"),
            userinfo: found.userinfo_endpoint.map(|text| endpoint(&text)).transpose()?,
        })
    }
}

/// Adds the remedy to an error code of OAuth that no retry mends.
fn with_remedy(error: IdentityError) -> IdentityError {
    let text = error.to_string();
    let remedies = [
        ("invalid_client", "ask an operator to check the client ID and the client secret of the auth method"),
        ("invalid_grant", "the code is wrong, used or too old; start again"),
    ];
    let found = remedies.into_iter().find(|(code, _)| text.contains(code));
    found.map_or(error, |(_, remedy)| IdentityError::Configuration(format!("{text}; {remedy}")))
}

fn unavailable(provider: &KeyAddress, problem: &str) -> IdentityError {
    let is_configuration = provider.url.path().ends_with("/.well-known/openid-configuration");
    let remedy = if is_configuration {
        "; leave /.well-known/openid-configuration out of OIDCDiscoveryURL"
    } else {
        ""
    };
    let text = format!("the OIDC provider {}: {problem}{remedy}", provider.url);
    // Strangers cause these no faster than the provider answers `PROVIDER_CALLS_MAX` calls.
    tracing::warn!("{text}");
    IdentityError::Unavailable(text)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use bytes::Bytes;
    use futures::FutureExt;
    use spine_core::WallTime;

    use super::{Arc, IdentityError, KeyAddress, LoginHost, LoginRequest, Providers};
    use crate::limits;

    /// Server whose provider never answers.
    struct Hung;

    #[async_trait::async_trait]
    impl LoginHost for Hung {
        async fn send(&self, _request: LoginRequest) -> Result<Bytes, String> {
            pending().await
        }

        async fn send_to_provider(&self, request: LoginRequest, _: Option<String>) -> Result<Bytes, String> {
            self.send(request).await
        }

        fn kubernetes_token(&self) -> Result<Option<Arc<str>>, String> {
            Ok(None)
        }

        fn wall(&self) -> WallTime {
            WallTime(0)
        }

        fn random_bits(&self) -> u128 {
            0
        }
    }

    #[tokio::test]
    async fn only_so_many_logins_wait_for_a_hung_provider() {
        let providers = Providers::new(Arc::new(Hung));
        let url = "https://login.example".parse().unwrap();
        let address = KeyAddress { url, ca: Arc::default(), is_discovery: true };
        let mut waiting: Vec<_> =
            (0..limits::PROVIDER_CALLS_MAX).map(|_| Box::pin(providers.discover(&address))).collect();
        assert!(waiting.iter_mut().all(|login| login.now_or_never().is_none()));
        let refused = providers.discover(&address).now_or_never();
        assert!(matches!(refused, Some(Err(IdentityError::Unavailable(_)))));
        waiting.pop();
        assert!(providers.discover(&address).now_or_never().is_none());
    }
}
