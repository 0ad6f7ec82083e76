//! Exchange of a credential for a token, for every API.
//!
//! This server verifies the credential and works out the rights. The login itself is a request of the
//! cluster, because its client has no token yet. It holds only if the binding rules are still the same when
//! it is applied.

use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceDone, GovernanceTables, GovernanceUpdate, Outcome,
    TokenBySecret, TokenWithLinks, WallTime,
    access::{AuthMethod, BoundIdentity, Login, Token},
};

use crate::{
    access::{IdentityError, hash_secret},
    read::Read,
    registry::{Consistency, Context, Error, Registry},
};

/// Attempts to log in while others change the binding rules.
const ATTEMPTS: usize = 10;
/// Time for which a person stays logged in, in milliseconds. The provider isn't asked again meanwhile.
const PERSON_TTL_MS: u64 = 8 * 60 * 60 * 1_000;

/// Request for a token.
pub struct LoginOrder<'a> {
    /// Auth method.
    pub method: &'a str,
    /// Credential of the system that the auth method names.
    pub credential: &'a str,
    /// Description of the token.
    pub description: &'a str,
}

/// Token of a login.
pub struct LoginToken {
    /// Secret, which is stored nowhere.
    pub secret: String,
    /// The token with its policies and roles.
    pub view: TokenWithLinks,
}

/// Reason why a login or a logout fails.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoginFailure {
    /// The credential isn't accepted.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The registry didn't complete the request.
    #[error(transparent)]
    Registry(#[from] Error),
    /// There is no token with the secret.
    #[error("there is no such token")]
    NoToken,
    /// The token is of another kind.
    #[error("the token wasn't created by a login")]
    NoLogin,
}

/// Exchanges the credential of another system for a token. `cx` is the context of the client's request.
pub async fn log_in(
    registry: &dyn Registry,
    cx: &Context,
    order: &LoginOrder<'_>,
) -> Result<LoginToken, LoginFailure> {
    issue(registry, cx, order, None).await
}

/// Makes the token for the credential of an order, or for a person whom a provider has `verified`.
pub(super) async fn issue(
    registry: &dyn Registry,
    cx: &Context,
    order: &LoginOrder<'_>,
    verified: Option<&super::Identity>,
) -> Result<LoginToken, LoginFailure> {
    let identities = registry.access().identities().cloned();
    let identities = identities.ok_or_else(|| Error::Unsupported("login at this server".into()))?;
    let cx = Context {
        dialect: Dialect::Internal,
        credential: None,
        consistency: Consistency::Linearizable,
        ..cx.clone()
    };
    let secret = identities.new_secret();
    for _ in 0..ATTEMPTS {
        let tables = registry.read(&cx, &GovernanceTables, None).await?.value;
        let identity = match verified.zip(identities.of_server()) {
            Some((person, own)) => own.bind(&tables, &order.method.into(), person)?,
            None => identities.log_in(&tables, order.method, order.credential).await?,
        };
        let method = tables.auth_methods().get(&identity.origin.method);
        let method = method.ok_or_else(|| IdentityError::NoMethod(order.method.into()))?;
        let mut token = token(&method.content, identity, identities.now());
        token.secret = hash_secret(&secret);
        token.description = order.description.into();
        let by_secret = TokenBySecret(token.secret);
        let login = GovernanceChange::LogIn(Box::new(Login { token, decided_at: tables.revision() }));
        let command = Command::Governance(Box::new(GovernanceUpdate::always(login)));
        // A first call may have waited for the keys of the issuer.
        let done = registry.propose(&cx.with_default_deadline(), command).await?;
        if let Outcome::Governance(GovernanceDone::GuardFailed { .. }) = done.result.map_err(Error::from)? {
            continue;
        }
        // This server has applied the login.
        let stale = Context { consistency: Consistency::Stale, ..cx.with_default_deadline() };
        let view = registry.read(&stale, &by_secret, None).await?.value;
        let view = view.ok_or_else(|| IdentityError::NoMethod(order.method.into()))?;
        return Ok(LoginToken { secret, view });
    }
    let text = "the binding rules change all the time: try again";
    Err(IdentityError::Unavailable(text.into()).into())
}

/// Ends the login whose token a request presents.
pub async fn log_out(registry: &dyn Registry, cx: &Context) -> Result<(), LoginFailure> {
    let secret = cx.credential.as_ref().ok_or(LoginFailure::NoToken)?;
    let secret = hash_secret(secret.secret());
    let found = registry.read(cx, &TokenBySecret(secret), None).await?.value;
    if found.ok_or(LoginFailure::NoToken)?.token.content.origin.is_none() {
        return Err(LoginFailure::NoLogin);
    }
    let update = GovernanceUpdate::always(GovernanceChange::LogOut(secret));
    let done = registry.propose(cx, Command::Governance(Box::new(update))).await?;
    done.result.map(drop).map_err(|rejection| Error::from(rejection).into())
}

/// Token that a login gives the holder of a credential.
fn token(method: &AuthMethod, identity: BoundIdentity, now: WallTime) -> Token {
    let mut token = Token::default();
    token.accessor = identity.accessor;
    token.links = identity.links;
    token.roles = identity.roles;
    token.origin = Some(identity.origin);
    token.created = now;
    let default = (method.kind == spine_core::access::AuthMethodKind::Oidc).then_some(PERSON_TTL_MS);
    let ttl = Some(method.token_ttl.0).filter(|ttl| *ttl > 0).or(default);
    token.expires = ttl.map(|ttl| WallTime(now.0.saturating_add(ttl)));
    token.local = !method.is_global;
    token
}
