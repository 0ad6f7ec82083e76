//! Login of a person with a browser: OIDC's authorization code flow, for every API.
//!
//! ```text
//! begin ──► address of the provider ──► the person logs in there ──► code ──► finish ──► token
//! ```
//!
//! Nothing is stored between the two calls: the parameter `state` has everything, sealed. So strangers fill no table,
//! and any server can finish. The client nonce ties a login to the client that has begun it.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use spine_core::{
    Dialect, GovernanceTables, WallTime,
    access::{AuthMethodKind, Governance},
};

use super::{
    Identities, Identity, binding, client_secret,
    exchange::{LoginFailure, LoginOrder, LoginToken, issue},
    jwt,
    method::{MethodConfig, OidcConfig},
};
use crate::{
    access::{ExternalIdentities, IdentityError},
    read::Read,
    registry::{Consistency, Context, Error, Registry},
    seal::key_in_use,
};

/// Path of the UI's page to which a provider sends the browser back.
pub const UI_CALLBACK: &str = "/ui/oidc/callback";
/// Time from the beginning of a login to its end, in milliseconds.
const TIME_MAX_MS: u64 = 10 * 60 * 1_000;
/// Longest name of a person, in bytes.
const NAME_BYTES_MAX: usize = 120;

/// Request to begin a login.
pub struct Beginning<'a> {
    /// Auth method. Empty for the only one of its type.
    pub method: &'a str,
    /// One of its redirect addresses. Empty for that of the UI, which then shows the code.
    pub redirect: &'a str,
    /// Random text that the client keeps to itself until the end.
    pub client_nonce: &'a str,
}

/// Parameters with which the provider has sent the browser back.
pub struct Callback<'a> {
    /// Parameter `state`.
    pub state: &'a str,
    /// Parameter `code`.
    pub code: &'a str,
    /// Parameter `iss`. Empty if there is none.
    pub issuer: &'a str,
    /// Nonce of the beginning.
    pub client_nonce: &'a str,
}

/// Login that is under way: the content of `state`.
#[derive(Serialize, Deserialize)]
pub struct Pending {
    method: Arc<str>,
    /// Index of the method's last change.
    method_index: u64,
    issuer: String,
    /// Address to which the browser is sent back.
    pub redirect: String,
    /// True if the UI shows the code, for a command on another machine.
    pub shows_code: bool,
    client_nonce_hash: String,
    nonce: String,
    /// Secret of PKCE, without which the code is of no use.
    verifier: String,
    deadline_ms: u64,
}

/// Auth method for browsers, as a login page offers it.
pub struct Offer {
    /// Name.
    pub method: Arc<str>,
    /// Name for people.
    pub title: Arc<str>,
    /// Its redirect addresses that belong to the UI. There is at least one.
    pub redirects: Vec<String>,
}

/// Person whom a provider has verified.
pub struct Person {
    method: Arc<str>,
    /// Name, which is only shown: addresses get reassigned.
    pub name: String,
    identity: Identity,
}

/// Auth methods by which people can log in to the UI.
pub fn offers(registry: &dyn Registry) -> Vec<Offer> {
    let state = registry.hub().newest();
    let offers = state.governance().auth_methods().iter().filter_map(|(name, row)| {
        let config = server(registry).ok()?.config(row).ok()?;
        let redirects: Vec<_> =
            oidc(&config).ok()?.redirects.iter().filter(|it| it.ends_with(UI_CALLBACK)).cloned().collect();
        let title = Some(&row.content.display_name).filter(|title| !title.is_empty()).unwrap_or(name).clone();
        (!redirects.is_empty()).then(|| Offer { method: name.clone(), title, redirects })
    });
    offers.collect()
}

/// True if a request has the token of a login with a browser.
pub fn is_persons(registry: &dyn Registry, cx: &Context) -> bool {
    let state = registry.hub().newest();
    let tables = state.governance();
    let token = cx
        .credential
        .as_ref()
        .and_then(|secret| tables.token_with_secret(&crate::access::hash_secret(secret.secret())));
    let method = token.and_then(|token| tables.auth_methods().get(&token.origin.as_ref()?.method));
    method.is_some_and(|method| method.content.kind == AuthMethodKind::Oidc)
}

/// Begins a login. Returns the address that the browser is to open.
pub async fn begin(
    registry: &dyn Registry,
    cx: &Context,
    beginning: &Beginning<'_>,
) -> Result<String, LoginFailure> {
    let (server, tables) = (server(registry)?, tables(registry, cx).await?);
    let method = method_name(&tables, beginning.method)?;
    let row = tables.auth_methods().get(&method).ok_or_else(|| IdentityError::NoMethod(method.clone()))?;
    let config = server.config(row)?;
    let config = oidc(&config)?;
    let shows_code = beginning.redirect.is_empty();
    let is_meant = |allowed: &&String| {
        if shows_code { allowed.ends_with(UI_CALLBACK) } else { *allowed == beginning.redirect }
    };
    let redirect = config.redirects.iter().find(is_meant).ok_or_else(|| {
        let wanted = if shows_code { "an address of the UI" } else { "this redirect address" };
        refused(&format!("the auth method {method:?} doesn't have {wanted} among its AllowedRedirectURIs"))
    })?;
    if beginning.client_nonce.is_empty() {
        return Err(refused("the login needs a random client nonce"));
    }
    let provider = server.providers.discover(&config.provider).await?;
    provider.check_issuer(config)?;
    let pending = Pending {
        method,
        method_index: row.modify_index.0,
        issuer: provider.issuer.clone(),
        redirect: redirect.clone(),
        shows_code,
        client_nonce_hash: hash(beginning.client_nonce),
        nonce: server.new_secret(),
        verifier: server.new_secret() + &server.new_secret(),
        deadline_ms: server.now().0.saturating_add(TIME_MAX_MS),
    };
    let mut url = provider.authorization.clone();
    let scopes = config.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
    let parameters = [
        ("response_type", "code".to_owned()),
        ("client_id", config.client_id.clone()),
        ("redirect_uri", redirect.clone()),
        ("scope", std::iter::once("openid").chain(scopes).collect::<Vec<_>>().join(" ")),
        ("acr_values", config.acr_values.join(" ")),
        ("nonce", pending.nonce.clone()),
        ("code_challenge", hash(&pending.verifier)),
        ("code_challenge_method", "S256".to_owned()),
        ("state", pending.seal(registry)?),
    ];
    url.query_pairs_mut().extend_pairs(parameters.iter().filter(|(_, value)| !value.is_empty()));
    Ok(url.into())
}

/// Exchanges the code, and verifies the person. A code works only once, so this needs a quorum first.
pub async fn verify(
    registry: &dyn Registry,
    cx: &Context,
    callback: &Callback<'_>,
) -> Result<Person, LoginFailure> {
    let (server, pending) = (server(registry)?, Pending::open(registry, callback.state, callback.issuer)?);
    if pending.client_nonce_hash != hash(callback.client_nonce) {
        return Err(refused("another browser or program has begun this login; start again"));
    }
    let tables = tables(registry, cx).await?;
    let row =
        tables.auth_methods().get(&pending.method).filter(|row| row.modify_index.0 == pending.method_index);
    let config =
        server.config(row.ok_or_else(|| refused("the auth method has changed meanwhile; start again"))?)?;
    let config = oidc(&config)?;
    let mut secret = None;
    if config.has_secret {
        let missing = || {
            refused("the client secret of the auth method is gone; write the method again, with its secret")
        };
        secret =
            Some(client_secret::read(registry, &pending.method, &pending.issuer).await?.ok_or_else(missing)?);
    }
    let claims = server.claims(config, &pending, callback.code, secret.as_deref()).await;
    let claims = claims.inspect_err(|error| {
        // The provider's own failures are logged where they occur.
        if !matches!(error, IdentityError::Unavailable(_) | IdentityError::Configuration(_)) {
            tracing::warn!(method = %pending.method, "a login has failed: {error}");
        }
    })?;
    let identity = jwt::identity(&config.jwt, &claims)?;
    // An unverified address would put somebody else's name into the audit trail.
    let name = jwt::claim(&claims, &config.name_claim)
        .filter(|_| !jwt::is_unverified_address(&claims, &config.name_claim))
        .and_then(Value::as_str)
        .unwrap_or(&identity.subject);
    let name = name[..name.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ");
    Ok(Person { method: pending.method, name, identity })
}

impl Person {
    /// Makes the person's token.
    pub async fn log_in(&self, registry: &dyn Registry, cx: &Context) -> Result<LoginToken, LoginFailure> {
        let order = LoginOrder { method: &self.method, credential: "", description: &self.name };
        // The provider may have used up the request's time.
        let issued = issue(registry, &cx.with_default_deadline(), &order, Some(&self.identity)).await;
        issued.inspect_err(|error| {
            let rules: Vec<_> = self.rules(registry).into_iter().map(|(rule, _)| rule).collect();
            tracing::warn!(method = %self.method, person = self.name, ?rules, "a login has failed: {error}");
        })
    }

    /// Claims as binding rules see them, in JSON.
    pub fn fields(&self) -> String {
        self.identity.fields.to_string()
    }

    /// Binding rules of the method, each as a sentence, with true if it gives the person a right.
    pub fn rules(&self, registry: &dyn Registry) -> Vec<(String, bool)> {
        let state = registry.hub().newest();
        let rules = state.governance().binding_rules().iter().map(|(_, row)| &row.content);
        let rules = rules.filter(|rule| rule.method == self.method).map(|rule| {
            let selector = if rule.selector.is_empty() { "everybody" } else { &rule.selector };
            let kind = spine_model::objects::BindingRule::type_of(rule.kind);
            let is_unverified = binding::uses_unverified_address(rule, &self.identity);
            let missing = binding::missing_link(state.governance(), rule);
            let remark =
                is_unverified.then(|| "your email address isn't verified".to_owned()).or(missing.clone());
            let remark = remark.map_or_default(|remark| format!(" ({remark})"));
            (
                format!("{selector} gets the {kind} {}{remark}", rule.name),
                missing.is_none()
                    && binding::selects(rule, &self.identity, AuthMethodKind::Oidc, super::NOTATION),
            )
        });
        rules.collect()
    }
}

impl Identities {
    /// Verified claims of the person behind a code.
    async fn claims(
        &self,
        config: &OidcConfig,
        pending: &Pending,
        code: &str,
        secret: Option<&str>,
    ) -> Result<Value, IdentityError> {
        let unacceptable = |text: &str| IdentityError::Unacceptable(text.to_owned());
        let provider = self.providers.discover(&config.provider).await?;
        let grant =
            [("code", code), ("redirect_uri", &pending.redirect), ("code_verifier", &pending.verifier)];
        let tokens = self.providers.exchange(config, &provider, grant, secret).await?;
        let keys = self
            .keys
            .fetched_from(&provider.keys, jwt::key_of_id_token(&tokens.id_token)?.as_deref())
            .await?;
        let mut claims =
            Value::Object(jwt::claims_of_id_token(&config.jwt, &keys, &tokens.id_token, self.now())?);
        if claims["nonce"] != *pending.nonce {
            return Err(unacceptable("it belongs to another login"));
        }
        if claims.get("azp").is_some_and(|party| *party != *config.client_id)
            || claims["sub"].as_str().is_none_or(str::is_empty)
        {
            return Err(unacceptable("it was issued to another client, or names nobody"));
        }
        let mapped = || config.jwt.claim_mappings.keys().chain(config.jwt.list_claim_mappings.keys());
        let is_missing = |name: &String| jwt::claim(&claims, name).is_none();
        let further = match (mapped().any(is_missing), is_missing(&config.name_claim)) {
            (true, _) => self.providers.userinfo(config, &provider, &tokens).await?,
            // The name gives no right, and some providers refuse all calls of their userinfo.
            (false, true) => self.providers.userinfo(config, &provider, &tokens).await.unwrap_or_default(),
            (false, false) => None,
        };
        if let Some(further) = further {
            if further.get("sub") != claims.get("sub") {
                return Err(unacceptable("the provider's userinfo is that of somebody else"));
            }
            // The flag of the ID token doesn't vouch for an address from the userinfo.
            if let Some(flag) = further.get("email_verified").filter(|flag| jwt::denies_verification(flag)) {
                claims["email_verified"] = flag.clone();
            }
            for (name, value) in further {
                claims.as_object_mut().expect("it was made so").entry(name).or_insert(value);
            }
        }
        // Entra does that with more than 200 groups. A rule with `not in` would select the person.
        if let Some(name) =
            mapped().find(|name| claims["_claim_names"].get(name.trim_start_matches('/')).is_some())
        {
            return Err(unacceptable(&format!(
                "the provider has left the claim {name:?} out, because it is too long"
            )));
        }
        Ok(claims)
    }
}

impl Pending {
    /// Reads the parameter `state`. `issuer` is the parameter `iss` beside it, or empty.
    ///
    /// # Errors
    /// This cluster hasn't made it, its time is over, or it was made for another provider.
    pub fn open(registry: &dyn Registry, state: &str, issuer: &str) -> Result<Self, LoginFailure> {
        let sealed = BASE64_URL_SAFE_NO_PAD.decode(state).unwrap_or_default();
        let opened =
            registry.seal_keys().open_login(&registry.status().cluster_id, &sealed).unwrap_or_default();
        let pending: Self = serde_json::from_slice(&opened)
            .map_err(|_| refused("this cluster hasn't begun that login; start again"))?;
        if server(registry)?.now() > WallTime(pending.deadline_ms) {
            return Err(refused("the login has taken more than ten minutes; start again"));
        }
        if !issuer.is_empty() && issuer != pending.issuer {
            return Err(refused("the answer comes from another provider"));
        }
        Ok(pending)
    }

    fn seal(&self, registry: &dyn Registry) -> Result<String, Error> {
        let plain = serde_json::to_vec(self).expect("texts and numbers have a JSON form");
        let sealed =
            registry.seal_keys().seal_login(key_in_use(registry)?, &registry.status().cluster_id, &plain);
        Ok(BASE64_URL_SAFE_NO_PAD.encode(sealed))
    }
}

fn method_name(tables: &Governance, given: &str) -> Result<Arc<str>, LoginFailure> {
    let mut all = tables.auth_methods().iter().filter(|(_, row)| row.content.kind == AuthMethodKind::Oidc);
    match (given, all.next(), all.next()) {
        ("", Some((only, _)), None) => Ok(only.clone()),
        ("", None, _) => Err(refused("the cluster has no auth method of the type oidc")),
        ("", Some(_), Some(_)) => {
            Err(refused("the cluster has several auth methods of the type oidc; name one"))
        }
        _ => Ok(given.into()),
    }
}

fn server(registry: &dyn Registry) -> Result<&Identities, Error> {
    let server = registry.access().identities().and_then(|identities| identities.of_server());
    server.ok_or_else(|| Error::Unsupported("login with a browser at this server".into()))
}

async fn tables(registry: &dyn Registry, cx: &Context) -> Result<Governance, Error> {
    let cx = Context {
        dialect: Dialect::Internal,
        credential: None,
        consistency: Consistency::Linearizable,
        ..cx.clone()
    };
    Ok(registry.read(&cx, &GovernanceTables, None).await?.value)
}

fn oidc(config: &MethodConfig) -> Result<&OidcConfig, LoginFailure> {
    match config {
        MethodConfig::Oidc(config) => Ok(config),
        MethodConfig::Jwt(_) | MethodConfig::Kubernetes(_) => {
            Err(refused("this auth method isn't of the type oidc, and needs a credential"))
        }
    }
}

fn hash(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(text))
}

fn refused(text: &str) -> LoginFailure {
    IdentityError::Configuration(text.to_owned()).into()
}
