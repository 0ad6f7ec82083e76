//! Tokens of users.
//!
//! A *simple* token is random. Its hash is replicated, so every server accepts it, and its use extends it. A
//! JWT leaves nothing in the cluster, and is void after any change of users or roles.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use http::{HeaderMap, header::AUTHORIZATION};
use parking_lot::Mutex;
use spine_core::{
    Command, Dialect, Ttl, UserToken,
    access::{SecretHash, UserLogin},
    etcd::EtcdUpdate,
};
use spine_registry::{Context, access::hash_secret, registry::Credential};

use super::jwt::{Claims, JwtKey};
use crate::{
    ClientConnection,
    call::{Api, Call},
    status::{self, Result},
};

/// Number of hexadecimal digits with which a simple token begins. A dot and a number follow.
const SIMPLE_DIGITS: usize = 32;

/// Kind and lifetime of the tokens that users get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSettings {
    ttl: Ttl,
    /// Key of JWTs. `None`: simple tokens.
    jwt: Option<Arc<JwtKey>>,
}

impl Default for TokenSettings {
    fn default() -> Self {
        Self { ttl: Ttl::seconds(300), jwt: None }
    }
}

impl TokenSettings {
    /// Parses the form of etcd's option: `simple` or `jwt,priv-key=FILE,sign-method=RS256`, each with an
    /// optional `ttl=5m`. `read_key` returns the content of a file. `pub-key` is accepted and not needed.
    ///
    /// # Errors
    /// A text that says what is wrong. It never contains a key.
    pub fn parse(
        text: &str,
        read_key: impl FnOnce(&str) -> io::Result<Vec<u8>>,
    ) -> std::result::Result<Self, String> {
        let (kind, options) = text.split_once(',').unwrap_or((text, ""));
        let options =
            options.split_terminator(',').map(|option| option.trim().split_once('=').unwrap_or((option, "")));
        let mut options: BTreeMap<_, _> = options.collect();
        let mut settings = Self::default();
        if let Some(text) = options.remove("ttl") {
            let allowed = Duration::from_secs(1)..=Duration::from_hours(365 * 24);
            let ttl = humantime::parse_duration(text).ok().filter(|ttl| allowed.contains(ttl));
            settings.ttl =
                Ttl::seconds(ttl.ok_or("ttl must be a time from 1s to a year, such as 10m")?.as_secs());
        }
        match (kind, options.remove("sign-method"), options.remove("priv-key")) {
            ("simple", None, None) => {}
            ("jwt", Some(method), Some(path)) => {
                options.remove("pub-key");
                let key = read_key(path).map_err(|error| format!("can't use {path}: {error}"))?;
                settings.jwt = Some(Arc::new(JwtKey::new(method, &key)?));
            }
            _ => return Err("expected simple, or jwt,priv-key=FILE,sign-method=METHOD".into()),
        }
        match options.pop_first() {
            Some((name, _)) => Err(format!("there is no option {name:?}")),
            None => Ok(settings),
        }
    }
}

/// Simple tokens whose extension this server has proposed.
#[derive(Default)]
pub(super) struct Extensions(Mutex<HashSet<SecretHash>>);

/// Token in the metadata of a call. It may also be a grant, or a token of Consul's ACL.
pub fn token_of(headers: &HeaderMap) -> Option<Credential> {
    let line = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.to_str().ok()?;
    let token = line.strip_prefix("Bearer ").unwrap_or(line).trim();
    (!token.is_empty()).then(|| Credential::Secret(token.into()))
}

pub(super) async fn issue(call: &Call, login: UserLogin) -> Result<String> {
    let TokenSettings { ttl, jwt } = &call.api.settings.tokens;
    let revision = login.verified_at.unwrap_or_default();
    if let Some(key) = jwt {
        return Ok(key.sign(&Claims {
            username: login.user,
            revision,
            exp: (call.newest().wall().0 + ttl.0).div_ceil(1_000),
        }));
    }
    let token = format!("{:0SIMPLE_DIGITS$x}.{revision}", call.api.host.random_bits());
    keep(&call.api, hash_secret(&token), login).await?;
    Ok(token)
}

/// Stores a simple token for one and a half lifetimes, so that its use costs a log entry only after half of
/// one.
async fn keep(api: &Api, secret: SecretHash, login: UserLogin) -> Result<()> {
    let ttl = Ttl(api.settings.tokens.ttl.0 * 3 / 2);
    let command = Command::Etcd(EtcdUpdate::KeepToken { secret, login, ttl });
    api.registry.propose(&Context::new(Dialect::Internal), command).await?.result?;
    Ok(())
}

/// Identifies the caller. A token that isn't a user's is left to the authorizer.
pub(crate) async fn identify(
    call: &Call,
    headers: &HeaderMap,
    connection: &ClientConnection,
) -> Result<Option<Credential>> {
    let Some(token) = token_of(headers) else {
        let login = |user| Credential::User(UserLogin { user, verified_at: None });
        return Ok(connection.common_name.clone().map(login));
    };
    let login = if token.secret().as_bytes().get(SIMPLE_DIGITS) == Some(&b'.') {
        Box::pin(simple_login(call, hash_secret(token.secret()))).await?
    } else {
        jwt_login(call, token.secret())?
    };
    Ok(Some(login.map_or(token, Credential::User)))
}

async fn simple_login(call: &Call, secret: SecretHash) -> Result<Option<UserLogin>> {
    let api = &call.api;
    let known = match api.own(&UserToken(secret)) {
        // Another server may have issued it a moment ago.
        None => call.read(UserToken(secret)).await?.0,
        known => known,
    };
    let Some((login, ends)) = known else {
        return Ok(None);
    };
    let is_due = ends.since(api.host.cluster_time()) < api.settings.tokens.ttl;
    if is_due && api.logins.extensions.0.lock().insert(secret) {
        let api = api.clone();
        let login = login.clone();
        // One task for each token, which ends at the deadline of its request. After a failure the next use
        // tries again.
        tokio::spawn(async move {
            let _ = keep(&api, secret, login).await;
            api.logins.extensions.0.lock().remove(&secret);
        });
    }
    Ok(Some(login))
}

fn jwt_login(call: &Call, token: &str) -> Result<Option<UserLogin>> {
    let Some(claims) = call.api.settings.tokens.jwt.as_ref().and_then(|key| key.verify(token)) else {
        return Ok(None);
    };
    if claims.exp <= call.newest().wall().0 / 1_000 {
        return Ok(None);
    }
    if claims.revision < call.api.store().auth_revision && super::is_enabled(&call.api) {
        return Err(status::invalid("revision of auth store is old"));
    }
    Ok(Some(UserLogin { user: claims.username, verified_at: Some(claims.revision) }))
}
