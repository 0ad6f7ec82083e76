//! The service `Auth`, and the identity of a call's sender.
//!
//! Authentication is on whenever the cluster's mode isn't `open`. The server that receives a call verifies
//! the user's token or certificate. What the user may do is decided by the same authorizer as for every other
//! credential.

mod jwt;
pub(crate) mod passwords;
pub(crate) mod roles;
mod tokens;
pub(crate) mod users;

use std::sync::Arc;

use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceStatus, GovernanceTables, GovernanceUpdate, Guard,
    access::{AuthChange, Governance, GovernanceRow, Mode, User, UserLogin},
};
use spine_etcd_proto::etcdserverpb as pb;
use spine_registry::{Context, access::check_protection, registry::Credential};

pub(crate) use self::tokens::identify;
pub use self::tokens::{TokenSettings, token_of};
use crate::{
    call::{Api, Call},
    status::{self, Result},
};

/// Work on passwords and tokens that is in progress.
#[derive(Default)]
pub(crate) struct Logins {
    hasher: passwords::Hasher,
    extensions: tokens::Extensions,
}

fn is_enabled(api: &Api) -> bool {
    api.own(&GovernanceStatus).settings.mode != Mode::Open
}

/// Proposes a change, and returns the header of its response.
async fn change(call: &Call, change: AuthChange) -> Result<Option<pb::ResponseHeader>> {
    let update = GovernanceUpdate::always(GovernanceChange::Auth(change));
    call.propose(Command::Governance(Box::new(update))).await?;
    Ok(call.header())
}

/// Reads the tables to show one row. A user needs no right if `is_own` says that the row belongs to it.
async fn tables(call: &Call, is_own: impl FnOnce(&User) -> bool) -> Result<Governance> {
    let view = call.consistent_view().await?;
    let tables = call.api.own(&GovernanceTables);
    if let Some(Credential::User(login)) = &call.cx.credential
        && tables.login(login).is_ok()
        && tables.users().get(&login.user).is_some_and(|user| is_own(&user.content))
    {
        return Ok(tables);
    }
    Ok(view.ask(&GovernanceTables)?.value)
}

pub(crate) async fn enable(call: Call, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse> {
    check_protection(Mode::All, call.api.host.unprotected_ports())?;
    let header = change(&call, AuthChange::Enable).await?;
    Ok(pb::AuthEnableResponse { header })
}

pub(crate) async fn disable(call: Call, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse> {
    let header = change(&call, AuthChange::Disable).await?;
    Ok(pb::AuthDisableResponse { header })
}

pub(crate) async fn status(call: Call, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse> {
    call.consistent_view().await?;
    Ok(pb::AuthStatusResponse {
        header: call.header(),
        enabled: is_enabled(&call.api),
        auth_revision: call.api.store().auth_revision,
    })
}

pub(crate) async fn authenticate(
    call: Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse> {
    call.consistent_view().await?;
    let api = &call.api;
    let user = Arc::from(request.name);
    if !is_enabled(api) {
        return Err(status::unmet("authentication is not enabled"));
    }
    // If the password changes from here on, the login is void, because it names this revision.
    let tables = api.own(&GovernanceTables);
    let verified_at = Some(tables.auth_revision());
    let row = tables.users().get(&user);
    let hash = row.and_then(|row| row.content.password.clone());
    if !api.logins.hasher.verify(request.password.clone(), hash.clone()).await? {
        return Err(status::invalid("authentication failed, invalid user ID or password"));
    }
    if let Some((row, hash)) = row.zip(hash)
        && passwords::is_replaceable(&hash, &request.password)
    {
        // The login doesn't depend on it. After a failure the next one tries again.
        let _ = replace_hash(api, row, request.password).await;
    }
    let token = tokens::issue(&call, UserLogin { user, verified_at }).await?;
    Ok(pb::AuthenticateResponse { header: call.header(), token })
}

/// Stores a new hash of the same password, unless the user has changed meanwhile. The auth revision stays, so
/// no token becomes void.
async fn replace_hash(api: &Api, row: &GovernanceRow<User>, password: String) -> Result<()> {
    let mut user = row.content.clone();
    user.password = Some(api.logins.hasher.hash(password, api.host.random_bits()).await?);
    let guard = Guard::ModifyIndex(row.modify_index);
    let update = GovernanceUpdate { change: GovernanceChange::SetUser(user), guard };
    let command = Command::Governance(Box::new(update));
    api.registry.propose(&Context::new(Dialect::Internal), command).await?.result?;
    Ok(())
}
