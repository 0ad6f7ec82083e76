//! Public keys of issuers: from the configuration of an auth method, or fetched and kept.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{runtime::Handle, sync::oneshot, time::Instant};
use url::Url;

use super::{
    LoginHost, LoginRequest,
    key_format::{Jwk, from_pem},
    method::{JwtConfig, KeyAddress, KeySource},
};
use crate::{
    access::IdentityError,
    jwt::{Algorithm, PublicKey},
    limits::ISSUER_KEYS_MAX,
};

/// Time after which keys are fetched again when one is needed.
pub(super) const REFRESHED_AFTER: Duration = Duration::from_mins(5);
/// Time for which keys are used if they can't be fetched again.
const USED_FOR: Duration = Duration::from_hours(1);
/// Shortest time between two attempts to fetch the same keys. Otherwise tokens with invented key ids would
/// make a server ask the issuer all the time.
pub(super) const RETRIED_AFTER: Duration = Duration::from_secs(10);
/// Forged JWTs that one set of keys remembers.
const FORGED_KEPT: usize = 256;

/// Names of the Kubernetes API inside its own cluster.
const OWN_KUBERNETES: [&str; 3] =
    ["kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];

/// Public keys of an issuer.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    /// Hashes of recent JWTs that none of the keys has signed. A request is authorized several times, and by
    /// each auth method of its issuer.
    forged: Mutex<HashSet<[u8; 32]>>,
}

#[derive(Clone, Debug)]
struct Key {
    id: Option<String>,
    key: PublicKey,
}

impl KeySet {
    fn new(keys: Vec<Key>) -> Self {
        Self { keys, forged: Mutex::default() }
    }

    /// Keys in PEM format.
    pub(super) fn from_pem(keys: &[String]) -> Result<Self, IdentityError> {
        if keys.len() > ISSUER_KEYS_MAX {
            return Err(IdentityError::Configuration(format!(
                "JWTValidationPubKeys has {} keys, at most {ISSUER_KEYS_MAX} are allowed",
                keys.len()
            )));
        }
        let keys = keys.iter().enumerate().map(|(at, text)| {
            let key = from_pem(text).ok_or_else(|| {
                IdentityError::Configuration(format!(
                    "error parsing public key JWTValidationPubKeys[{at}]: data does not contain any valid RSA, ECDSA, or \
                     ED25519 public keys"
                ))
            })?;
            Ok(Key { id: None, key })
        });
        Ok(Self::new(keys.collect::<Result<_, _>>()?))
    }

    /// Keys of a JWKS document. Those of an unknown kind, and those for encryption, are left out.
    fn from_jwks(document: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }

        let Document { keys } = serde_json::from_slice(document).ok()?;
        let keys = keys.into_iter().filter_map(|key| {
            let key: Jwk = serde_json::from_value(key).ok()?;
            Some(Key { key: key.public_key()?, id: key.kid })
        });
        Some(Self::new(keys.take(ISSUER_KEYS_MAX).collect()))
    }

    /// Position of the first key that no supported algorithm can use.
    pub(super) fn first_unsupported(&self) -> Option<usize> {
        self.keys.iter().position(|key| !key.key.is_supported())
    }

    /// Keys that may have signed a token with this algorithm and key id.
    pub(super) fn candidates(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
    ) -> impl Iterator<Item = &PublicKey> {
        let has_id = move |key: &&Key| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        let keys = self.keys.iter().filter(has_id).map(|key| &key.key);
        keys.filter(move |key| key.fits(algorithm))
    }

    /// True if one of the candidates has signed a token. `algorithm` and `id` are those of the header in
    /// `message`.
    pub(super) fn has_signed(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
        message: &str,
        signature: &[u8],
    ) -> bool {
        // With the hash of the message, no byte can move between it and the signature.
        let hash = Sha256::new().chain_update(Sha256::digest(message)).chain_update(signature);
        let hash: [u8; 32] = hash.finalize().into();
        if self.forged.lock().contains(&hash) {
            return false;
        }
        let mut keys = self.candidates(algorithm, id);
        let is_signed = keys.any(|key| key.has_signed(algorithm, message.as_bytes(), signature));
        if !is_signed {
            let mut forged = self.forged.lock();
            if forged.len() >= FORGED_KEPT {
                forged.clear();
            }
            forged.insert(hash);
        }
        is_signed
    }

    fn has(&self, id: Option<&str>) -> bool {
        id.is_none() || self.keys.iter().any(|key| key.id.is_none() || key.id.as_deref() == id)
    }
}

/// Keys of all issuers from which this server has fetched some.
pub(super) struct Keys {
    host: Arc<dyn LoginHost>,
    fetched: Mutex<HashMap<KeyAddress, Arc<Fetched>>>,
    /// Runtime of the server. That of a request may be an embedding program's, which can be blocked.
    runtime: Option<Handle>,
}

/// Keys of one address.
#[derive(Default)]
struct Fetched {
    newest: Mutex<Option<(Arc<KeySet>, Instant)>>,
    /// Last attempt. The lock is held while one is under way, so that many requests cause a single one.
    attempt: tokio::sync::Mutex<Option<(Instant, String)>>,
}

impl Keys {
    pub(super) fn new(host: Arc<dyn LoginHost>) -> Self {
        Self { host, fetched: Mutex::default(), runtime: Handle::try_current().ok() }
    }

    /// Keys of an auth method, without waiting.
    ///
    /// # Errors
    /// [`IdentityError::Unavailable`] if this server doesn't have them.
    pub(super) fn present(&self, config: &JwtConfig) -> Result<Arc<KeySet>, IdentityError> {
        match &config.source {
            KeySource::Static(keys) => Ok(keys.clone()),
            KeySource::Remote(address) => {
                let usable = self.entry(address).usable(USED_FOR);
                usable.ok_or_else(|| unavailable(&address.url, "they weren't fetched yet"))
            }
        }
    }

    /// True if [`fetched`](Self::fetched) would fetch keys.
    pub(super) fn need_fetching(&self, config: &JwtConfig, id: Option<&str>) -> bool {
        match &config.source {
            KeySource::Static(_) => false,
            KeySource::Remote(address) => {
                let keys = self.entry(address).usable(REFRESHED_AFTER);
                keys.is_none_or(|keys| !keys.has(id))
            }
        }
    }

    /// Keys of an auth method. They are fetched if they are old, or if none has the id.
    ///
    /// # Errors
    /// [`IdentityError::Unavailable`] if there are none.
    pub(super) async fn fetched(
        &self,
        config: &JwtConfig,
        id: Option<&str>,
    ) -> Result<Arc<KeySet>, IdentityError> {
        match &config.source {
            KeySource::Static(keys) => Ok(keys.clone()),
            KeySource::Remote(address) => self.fetched_from(address, id).await,
        }
    }

    pub(super) async fn fetched_from(
        &self,
        address: &KeyAddress,
        id: Option<&str>,
    ) -> Result<Arc<KeySet>, IdentityError> {
        let entry = self.entry(address);
        if let Some(keys) = entry.fresh(id) {
            return Ok(keys);
        }
        let (host, address, id) = (self.host.clone(), address.clone(), id.map(str::to_owned));
        let (mut reply, replied) = oneshot::channel();
        // Other requests wait for the lock, so a request that is cancelled or blocked must never hold it.
        self.runtime.clone().unwrap_or_else(Handle::current).spawn(async move {
            let mut attempt = tokio::select! {
                biased;
                attempt = entry.attempt.lock() => attempt,
                () = reply.closed() => return,
            };
            // Another request may have fetched them in the meantime.
            let is_due = attempt.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRIED_AFTER);
            if is_due && entry.fresh(id.as_deref()).is_none() {
                let error = match Self::fetch(&*host, &address).await {
                    Ok(keys) => {
                        *entry.newest.lock() = Some((Arc::new(keys), Instant::now()));
                        String::new()
                    }
                    Err(error) => {
                        tracing::warn!(url = %address.url, "can't fetch the keys of an auth method: {error}");
                        error
                    }
                };
                *attempt = Some((Instant::now(), error));
            }
            let error = attempt.as_ref().map_or_default(|(_, error)| error.clone());
            let _ = reply.send(entry.usable(USED_FOR).ok_or_else(|| unavailable(&address.url, &error)));
        });
        replied.await.map_err(|_| IdentityError::Unavailable("the server is stopping".to_owned()))?
    }

    /// Fetches keys to see whether that works. A failure isn't kept, so it doesn't delay the first login.
    pub(super) async fn try_address(&self, address: &KeyAddress) -> Result<(), IdentityError> {
        Self::fetch(&*self.host, address).await.map(drop).map_err(|error| unavailable(&address.url, &error))
    }

    fn entry(&self, address: &KeyAddress) -> Arc<Fetched> {
        let mut fetched = self.fetched.lock();
        if let Some(entry) = fetched.get(address) {
            return entry.clone();
        }
        if fetched.len() >= spine_core::limits::AUTH_METHODS_MAX {
            fetched.clear();
        }
        fetched.entry(address.clone()).or_default().clone()
    }

    async fn fetch(host: &dyn LoginHost, address: &KeyAddress) -> Result<KeySet, String> {
        // By default, Kubernetes shows its keys only to service accounts. No other issuer may get the
        // server's token.
        let bearer = if is_own_kubernetes(&address.url) { host.kubernetes_token()? } else { None };
        let get = |url: Url| {
            host.send(LoginRequest { url, ca: address.ca.clone(), bearer: bearer.clone(), body: None })
        };
        let url = if address.is_discovery {
            keys_of_provider(&address.url, &get(configuration_of(&address.url)).await?)?
        } else {
            address.url.clone()
        };
        let document = get(url).await?;
        KeySet::from_jwks(&document).ok_or_else(|| "the response isn't a JWKS document".into())
    }
}

impl Fetched {
    /// Keys that needn't be fetched again for a token with this key id.
    fn fresh(&self, id: Option<&str>) -> Option<Arc<KeySet>> {
        self.usable(REFRESHED_AFTER).filter(|keys| keys.has(id))
    }

    fn usable(&self, for_time: Duration) -> Option<Arc<KeySet>> {
        let newest = self.newest.lock();
        let (keys, at) = newest.as_ref()?;
        (at.elapsed() < for_time).then(|| keys.clone())
    }
}

/// True for an address of the Kubernetes cluster in which this server runs.
fn is_own_kubernetes(url: &Url) -> bool {
    url.scheme() == "https" && url.host_str().is_some_and(|host| OWN_KUBERNETES.contains(&host))
}

/// Address of an OIDC provider's configuration.
pub(super) fn configuration_of(provider: &Url) -> Url {
    let mut url = provider.clone();
    let path = format!("{}/.well-known/openid-configuration", provider.path().trim_end_matches('/'));
    url.set_path(&path);
    url
}

/// Address of the keys that an OIDC provider names. It must be on the same server: no other one was
/// configured.
fn keys_of_provider(provider: &Url, configuration: &[u8]) -> Result<Url, String> {
    #[derive(Deserialize)]
    struct Configuration {
        issuer: String,
        jwks_uri: String,
    }

    let found: Configuration = serde_json::from_slice(configuration)
        .map_err(|_| "the response isn't the configuration of an OIDC provider")?;
    let same = |one: &str, other: &str| one.trim_end_matches('/') == other.trim_end_matches('/');
    if !same(&found.issuer, provider.as_str()) {
        return Err(format!("the provider says that it is {:?}", found.issuer));
    }
    let keys = Url::parse(&found.jwks_uri).map_err(|error| format!("the address of its keys: {error}"))?;
    if is_own_kubernetes(provider) {
        // Kubernetes names the address of one API server. Each of them has the keys.
        let mut own = provider.clone();
        own.set_path(keys.path());
        return Ok(own);
    }
    if keys.origin() != provider.origin() {
        return Err(format!(
            "its keys are on another server; set JWKSURL to {} and BoundIssuer to {} instead of OIDCDiscoveryURL",
            keys, found.issuer
        ));
    }
    Ok(keys)
}

fn unavailable(url: &Url, error: &str) -> IdentityError {
    IdentityError::Unavailable(format!("no keys from {url}: {error}"))
}

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};

    use super::*;

    /// Issuer whose keys are an empty list.
    struct EmptyIssuer;

    #[async_trait::async_trait]
    impl LoginHost for EmptyIssuer {
        async fn send(&self, _: LoginRequest) -> Result<bytes::Bytes, String> {
            Ok(r#"{"keys": []}"#.into())
        }

        fn kubernetes_token(&self) -> Result<Option<Arc<str>>, String> {
            Ok(None)
        }

        fn wall(&self) -> spine_core::WallTime {
            unreachable!("no token is verified")
        }

        fn random_bits(&self) -> u128 {
            0
        }
    }

    #[test]
    fn a_request_on_a_blocked_runtime_delays_no_other() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (server, program) = (runtime(), runtime());
        let keys = server.block_on(async { Keys::new(Arc::new(EmptyIssuer)) });
        let url = Url::parse("https://idp.example/keys").unwrap();
        let address = KeyAddress { url, ca: "".into(), is_discovery: false };
        let mut blocked = Box::pin(keys.fetched_from(&address, None));
        let entered = program.enter();
        assert!(
            blocked.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending()
        );
        drop(entered);
        let other =
            async { tokio::time::timeout(Duration::from_secs(30), keys.fetched_from(&address, None)).await };
        assert!(matches!(server.block_on(other), Ok(Ok(_))));
    }

    #[test]
    fn a_forged_token_is_checked_once_until_many_others_were() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let (algorithm, signature) = (Algorithm::named("EdDSA").unwrap(), pair.sign(b"a"));
        let mut keys = KeySet::default();
        assert!(!keys.has_signed(algorithm, None, "a", signature.as_ref()));
        // Only a second check would find this key.
        let key = PublicKey::Ed25519(pair.public_key().as_ref().to_vec());
        keys.keys.push(Key { id: None, key });
        assert!(!keys.has_signed(algorithm, None, "a", signature.as_ref()));
        for number in 0..FORGED_KEPT {
            assert!(!keys.has_signed(algorithm, None, &number.to_string(), b""));
        }
        assert!(keys.has_signed(algorithm, None, "a", signature.as_ref()));
    }
}
