//! Login: verifies credentials of other systems, and works out the rights of their holders.
//!
//! ```text
//! JWT ──► method (issuer, audience) ──► keys ──► claims ──► binding rules ──► rights
//! ```
//!
//! An auth method names the issuer and its keys, which are fetched and kept (`keys`). `jwt` verifies the
//! credential and `kubernetes` has it verified. Both return an [`Identity`], to which `binding` applies the
//! rules. A person logs in with a [`browser`], at an OIDC `provider`.

mod advice;
mod binding;
pub mod browser;
pub(crate) mod client_secret;
pub mod exchange;
mod jwt;
mod key_format;
mod keys;
mod kubernetes;
mod method;
mod notation;
mod provider;

use std::{collections::HashMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use spine_core::{
    Index, WallTime,
    access::{
        AuthMethod, AuthMethodKind, BindingRule, BoundIdentity, Governance, GovernanceRow, Principal, Reason,
    },
};
use tokio::time::Instant;

pub use self::{
    advice::{rule_warnings, rules_for_everybody, selects_everybody, unrequired_claim},
    binding::is_identity_name,
    notation::NOTATION,
};
use self::{
    keys::{Keys, REFRESHED_AFTER},
    method::{JwtConfig, MethodConfig},
};
use crate::{
    access::{ExternalIdentities, IdentityError},
    limits::{JWT_BYTES_MAX, PRINCIPALS_CACHED_MAX},
};

/// Functions of the server process that logins need.
#[async_trait]
pub trait LoginHost: Send + Sync {
    /// Sends a request, and returns the body of a successful response. It follows no redirect, and has a
    /// limit for the time and for the size of the response.
    async fn send(&self, request: LoginRequest) -> Result<Bytes, String>;

    /// The same for an OIDC provider. A body is a form, and `authorization` the whole value of that header.
    async fn send_to_provider(
        &self,
        _request: LoginRequest,
        _authorization: Option<String>,
    ) -> Result<Bytes, String> {
        Err("this server can't ask an OIDC provider".into())
    }

    /// Token with which this server asks the Kubernetes API, from its file. `None` if the server has no such
    /// file.
    fn kubernetes_token(&self) -> Result<Option<Arc<str>>, String>;

    /// Wall-clock time.
    fn wall(&self) -> WallTime;

    /// Random bits that nobody can predict, for the secrets of tokens.
    fn random_bits(&self) -> u128;
}

/// Consul's notation in the configuration of auth methods and binding rules.
#[derive(Clone, Copy)]
pub struct Notation {
    /// Compiles the selector of a binding rule for the holders of credentials of a kind.
    pub selector: fn(&str, AuthMethodKind) -> Result<Selector, String>,
    /// Reads a duration, in nanoseconds. `None` if it is invalid.
    pub duration: fn(&Value) -> Option<i64>,
}

/// Function that says whether a selector selects a holder with these fields.
pub type Selector = Box<dyn Fn(&Value) -> bool + Send + Sync>;

/// Request to a system that issues or verifies credentials.
#[derive(Clone)]
pub struct LoginRequest {
    /// Address, as an operator has configured it.
    pub url: url::Url,
    /// Certificates that the system's certificate must be signed with, in PEM format. Empty for those of this
    /// machine.
    pub ca: Arc<str>,
    /// Token for the header `Authorization`.
    pub bearer: Option<Arc<str>>,
    /// JSON to post. `None` for a request that only reads.
    pub body: Option<Bytes>,
}

/// Verified holder of a credential.
#[derive(Clone, Debug, PartialEq)]
struct Identity {
    subject: Arc<str>,
    /// Fields that selectors can use.
    fields: Value,
    /// Values that names of binding rules can contain, by the name in the template. `None`: the credential
    /// lacks the claim.
    variables: HashMap<String, Option<String>>,
    /// Fields with an email address that the issuer hasn't verified. The holder may have typed anybody's.
    unverified: Vec<ClaimField>,
    not_before: Option<WallTime>,
    expires: Option<WallTime>,
}

/// Name of a claim in binding rules, such as `value.email`.
#[derive(Clone, Debug, PartialEq)]
struct ClaimField {
    /// `value` or `list`.
    map: &'static str,
    name: String,
}

/// Auth method, with the index of its last change.
type KnownMethod = (Index, Arc<MethodConfig>);

/// Verifies credentials with the help of the server process.
pub struct Identities {
    /// Name of this data centre, for node identities.
    datacenter: Arc<str>,
    host: Arc<dyn LoginHost>,
    notation: Notation,
    keys: Keys,
    providers: provider::Providers,
    methods: Mutex<HashMap<Arc<str>, KnownMethod>>,
    known: Mutex<KnownHolders>,
}

/// Holders of recently presented credentials.
struct KnownHolders {
    /// Time since which holders are kept.
    since: Instant,
    /// Governance revision at which they were identified.
    revision: Index,
    /// Holders by the hash of the credential.
    by_hash: HashMap<[u8; 32], Arc<Principal>>,
}

impl KnownHolders {
    fn new(revision: Index) -> Self {
        Self { since: Instant::now(), revision, by_hash: HashMap::new() }
    }

    /// Forgets the holders after a change of the governance tables, and from time to time: their issuer may
    /// have withdrawn its key.
    fn refresh(&mut self, revision: Index) {
        if self.revision < revision || self.since.elapsed() >= REFRESHED_AFTER {
            *self = Self::new(self.revision.max(revision));
        }
    }
}

impl Identities {
    /// Creates the verifier of a server.
    pub fn new(datacenter: Arc<str>, host: Arc<dyn LoginHost>, notation: Notation) -> Self {
        Self {
            datacenter,
            notation,
            keys: Keys::new(host.clone()),
            providers: provider::Providers::new(host.clone()),
            host,
            methods: Mutex::default(),
            known: Mutex::new(KnownHolders::new(Index(0))),
        }
    }

    /// Configuration of an auth method. It is parsed once for each change.
    fn config(&self, method: &GovernanceRow<AuthMethod>) -> Result<Arc<MethodConfig>, IdentityError> {
        let name = &method.content.name;
        let index = method.modify_index;
        let mut methods = self.methods.lock();
        if let Some((at, config)) = methods.get(name)
            && *at == index
        {
            return Ok(config.clone());
        }
        let config = Arc::new(MethodConfig::parse(&method.content, self.notation)?);
        if methods.len() >= spine_core::limits::AUTH_METHODS_MAX {
            methods.clear();
        }
        methods.insert(name.clone(), (index, config.clone()));
        Ok(config)
    }

    /// Auth methods for JWTs of an issuer.
    fn for_issuer(&self, governance: &Governance, issuer: &str) -> Vec<(Arc<str>, Arc<MethodConfig>)> {
        let methods = governance.auth_methods().iter();
        let configs = methods.filter_map(|(name, row)| Some((name.clone(), self.config(row).ok()?)));
        configs.filter(|(_, config)| config.jwt().is_some_and(|jwt| jwt.issuer() == Some(issuer))).collect()
    }

    /// Auth methods that could accept a credential, and of which this server lacks keys.
    fn without_keys(&self, governance: &Governance, credential: &str) -> Vec<Arc<MethodConfig>> {
        if !looks_like_jwt(credential) || governance.auth_methods().is_empty() {
            return Vec::new();
        }
        let Ok((issuer, id)) = jwt::origin(credential) else {
            return Vec::new();
        };
        let methods = self.for_issuer(governance, &issuer).into_iter().map(|(_, config)| config);
        let lacks = |config: &JwtConfig| self.keys.need_fetching(config, id.as_deref());
        methods.filter(|config| config.jwt().is_some_and(lacks)).collect()
    }

    /// Identifies the holder of a JWT by the auth methods of its issuer. If none accepts it, the last one
    /// says why.
    fn identify_jwt(&self, governance: &Governance, token: &str) -> Result<Arc<Principal>, IdentityError> {
        let (issuer, _) = jwt::origin(token)?;
        let mut refusal = IdentityError::UnknownIssuer(issuer.clone());
        for (name, config) in self.for_issuer(governance, &issuer) {
            let Some(jwt) = config.jwt() else { continue };
            match self.principal(governance, &name, jwt, token) {
                Ok(principal) => return Ok(Arc::new(principal)),
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Applies the binding rules of an auth method.
    fn bind(
        &self,
        governance: &Governance,
        method: &Arc<str>,
        identity: &Identity,
    ) -> Result<BoundIdentity, IdentityError> {
        binding::bind(governance, method, identity, &self.datacenter, self.notation)
    }

    fn principal(
        &self,
        governance: &Governance,
        method: &Arc<str>,
        config: &JwtConfig,
        token: &str,
    ) -> Result<Principal, IdentityError> {
        let keys = self.keys.present(config)?;
        let identity = jwt::verify(config, &keys, token, self.host.wall())?;
        let bound = self.bind(governance, method, &identity)?;
        let principal = governance.identity(&bound, &self.datacenter);
        principal.map_err(|_| IdentityError::TooManyRules("the holder has too many rules".into()))
    }
}

#[async_trait]
impl ExternalIdentities for Identities {
    async fn prepare(&self, governance: &Governance, credential: &str) {
        let id = jwt::origin(credential).ok().and_then(|(_, id)| id);
        for config in self.without_keys(governance, credential) {
            if let Some(config) = config.jwt() {
                // An error is found again when the credential is verified.
                let _ = self.keys.fetched(config, id.as_deref()).await;
            }
        }
    }

    fn needs_keys(&self, governance: &Governance, credential: &str) -> bool {
        !self.without_keys(governance, credential).is_empty()
    }

    fn identify(&self, governance: &Governance, credential: &str) -> Result<Arc<Principal>, Reason> {
        if !looks_like_jwt(credential) {
            return Err(Reason::UnknownCredential);
        }
        let hash: [u8; 32] = Sha256::digest(credential.as_bytes()).into();
        let revision = governance.revision();
        {
            let mut known = self.known.lock();
            known.refresh(revision);
            if known.revision == revision
                && let Some(principal) = known.by_hash.get(&hash)
            {
                return Ok(principal.clone());
            }
        }
        let principal = self.identify_jwt(governance, credential).map_err(|error| error.reason())?;
        let mut known = self.known.lock();
        if known.revision == revision {
            if known.by_hash.len() >= PRINCIPALS_CACHED_MAX {
                known.by_hash.clear();
            }
            known.by_hash.insert(hash, principal.clone());
        }
        Ok(principal)
    }

    async fn log_in(
        &self,
        governance: &Governance,
        method: &str,
        credential: &str,
    ) -> Result<BoundIdentity, IdentityError> {
        let name: Arc<str> = method.into();
        let row = governance.auth_methods().get(&name);
        let row = row.ok_or_else(|| IdentityError::NoMethod(name.clone()))?;
        let identity = match &*self.config(row)? {
            MethodConfig::Jwt(config) => {
                let (_, id) = jwt::origin(credential)?;
                let keys = self.keys.fetched(config, id.as_deref()).await?;
                jwt::verify(config, &keys, credential, self.host.wall())?
            }
            MethodConfig::Kubernetes(config) => kubernetes::verify(config, &*self.host, credential).await?,
            // Its ID tokens pass through browsers and proxies, so none of them is a credential.
            MethodConfig::Oidc(_) => {
                return Err(IdentityError::Unacceptable(
                    "this auth method is for browsers; run `spine login` without a file".into(),
                ));
            }
        };
        self.bind(governance, &name, &identity)
    }

    fn of_server(&self) -> Option<&Self> {
        Some(self)
    }

    fn new_secret(&self) -> String {
        let bits = self.host.random_bits();
        let secret = uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid();
        secret.to_string()
    }

    fn now(&self) -> WallTime {
        self.host.wall()
    }

    fn check_method(&self, method: &AuthMethod) -> Result<(), IdentityError> {
        let config = MethodConfig::parse(method, self.notation)?;
        config.jwt().map_or(Ok(()), JwtConfig::check_new)
    }

    fn check_rule(&self, method: &AuthMethod, rule: &BindingRule) -> Result<(), IdentityError> {
        binding::check(&MethodConfig::parse(method, self.notation)?, rule, self.notation)
    }
}

/// Names of the auth methods that accept JWTs for any audience, and so those that were issued for other
/// services.
pub fn methods_for_any_audience(governance: &Governance, notation: Notation) -> Vec<String> {
    let accepts_any = |method| {
        let config = MethodConfig::parse(method, notation);
        config.is_ok_and(|config| config.jwt().is_some_and(JwtConfig::accepts_any_audience))
    };
    let methods = governance.auth_methods().iter();
    let methods = methods.filter(|(_, row)| accepts_any(&row.content));
    methods.map(|(name, _)| name.to_string()).collect()
}

/// True if a credential may be a JWT: three parts, of which the first is a JSON object. Tokens and grants
/// aren't.
fn looks_like_jwt(credential: &str) -> bool {
    credential.len() <= JWT_BYTES_MAX
        && credential.starts_with("ey")
        && credential.bytes().filter(|byte| *byte == b'.').count() == 2
}
