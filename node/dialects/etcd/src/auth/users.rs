//! Calls on users.

use std::sync::Arc;

use spine_core::{
    GovernanceTables,
    access::{Access, AuthChange, Need, Resource, UserChange},
    etcd::EtcdRejection,
};
use spine_etcd_proto::etcdserverpb as pb;
use spine_registry::{Error, access::Demand};

use super::{change, tables};
use crate::{call::Call, status::Result};

/// Hashes a password, so that it gets into no log entry.
async fn hashed(call: &mut Call, password: String, foreign_hash: &str) -> Result<Arc<str>> {
    if !foreign_hash.is_empty() {
        return Err(Error::Unsupported("hashedPassword; send the password itself".into()).into());
    }
    // Otherwise anybody could keep the hasher busy, for which logins wait.
    let need = Need::unnamed(Access::Write, Resource::Governance);
    call.precheck(&Demand::Right(need)).await?;
    let hash = call.api.logins.hasher.hash(password, call.api.host.random_bits()).await?;
    call.cx = call.cx.with_default_deadline();
    Ok(hash)
}

pub(crate) async fn add(mut call: Call, request: pb::AuthUserAddRequest) -> Result<pb::AuthUserAddResponse> {
    let hash = match request.options {
        Some(options) if options.no_password => None,
        _ => Some(hashed(&mut call, request.password, &request.hashed_password).await?),
    };
    let header = change(&call, AuthChange::User(request.name.into(), UserChange::Add(hash))).await?;
    Ok(pb::AuthUserAddResponse { header })
}

pub(crate) async fn change_password(
    mut call: Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse> {
    let hash = hashed(&mut call, request.password, &request.hashed_password).await?;
    let header = change(&call, AuthChange::User(request.name.into(), UserChange::SetPassword(hash))).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

pub(crate) async fn delete(
    call: Call,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse> {
    let header = change(&call, AuthChange::User(request.name.into(), UserChange::Delete)).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

pub(crate) async fn grant(
    call: Call,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse> {
    let grant = UserChange::Grant(request.role.into());
    let header = change(&call, AuthChange::User(request.user.into(), grant)).await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

pub(crate) async fn revoke(
    call: Call,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse> {
    let revoke = UserChange::Revoke(request.role.into());
    let header = change(&call, AuthChange::User(request.name.into(), revoke)).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

pub(crate) async fn get(call: Call, request: pb::AuthUserGetRequest) -> Result<pb::AuthUserGetResponse> {
    let name = Arc::from(request.name);
    let tables = tables(&call, |sender| sender.name == name).await?;
    let user = tables.users().get(&name).ok_or(EtcdRejection::UserNotFound)?;
    let roles = user.content.roles.iter().map(ToString::to_string).collect();
    Ok(pb::AuthUserGetResponse { header: call.header(), roles })
}

pub(crate) async fn list(call: Call, _: pb::AuthUserListRequest) -> Result<pb::AuthUserListResponse> {
    let (tables, _) = call.read(GovernanceTables).await?;
    let users = tables.users().iter().map(|(name, _)| name.to_string()).collect();
    Ok(pb::AuthUserListResponse { header: call.header(), users })
}
