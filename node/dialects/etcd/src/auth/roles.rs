//! Calls on roles.

use std::sync::Arc;

use bytes::Bytes;
use spine_core::{
    GovernanceTables, KeyRange,
    access::{AuthChange, Permission, PermissionKind, ROOT, RoleChange},
    etcd::EtcdRejection,
};
use spine_etcd_proto::{
    authpb::{self, permission::Type},
    etcdserverpb as pb,
};

use super::{change, tables};
use crate::{
    call::Call,
    decode,
    status::{self, Result},
};

pub(crate) async fn add(call: Call, request: pb::AuthRoleAddRequest) -> Result<pb::AuthRoleAddResponse> {
    let header = change(&call, AuthChange::Role(request.name.into(), RoleChange::Add)).await?;
    Ok(pb::AuthRoleAddResponse { header })
}

pub(crate) async fn delete(
    call: Call,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse> {
    let header = change(&call, AuthChange::Role(request.role.into(), RoleChange::Delete)).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

pub(crate) async fn grant(
    call: Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse> {
    let permission = request.perm.ok_or_else(|| status::invalid("permission not given"))?;
    // A key that was forgotten must not grant all keys. Those begin at the zero byte.
    if permission.key.is_empty() {
        return Err(EtcdRejection::InvalidAuthManagement.into());
    }
    let grant = RoleChange::Grant(decoded(permission).ok_or(EtcdRejection::InvalidAuthManagement)?);
    let header = change(&call, AuthChange::Role(request.name.into(), grant)).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

pub(crate) async fn revoke(
    call: Call,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse> {
    let revoke = RoleChange::Revoke(decode::interval(request.key, request.range_end));
    let header = change(&call, AuthChange::Role(request.role.into(), revoke)).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}

pub(crate) async fn get(call: Call, request: pb::AuthRoleGetRequest) -> Result<pb::AuthRoleGetResponse> {
    let name = Arc::from(request.role);
    let tables = tables(&call, |sender| sender.roles.contains(&name)).await?;
    let role = tables.user_roles().get(&name).ok_or(EtcdRejection::RoleNotFound)?;
    let everything = [Permission { kind: PermissionKind::ReadWrite, keys: KeyRange::all() }];
    let permissions = if *name == *ROOT { &everything[..] } else { &role.content.permissions };
    let perm = permissions.iter().map(encoded).collect();
    Ok(pb::AuthRoleGetResponse { header: call.header(), perm })
}

pub(crate) async fn list(call: Call, _: pb::AuthRoleListRequest) -> Result<pb::AuthRoleListResponse> {
    let (tables, _) = call.read(GovernanceTables).await?;
    let roles = tables.user_roles().iter().map(|(name, _)| name.to_string()).collect();
    Ok(pb::AuthRoleListResponse { header: call.header(), roles })
}

/// A permission, unless its kind is unknown.
pub(crate) fn decoded(permission: authpb::Permission) -> Option<Permission> {
    let kind = match Type::try_from(permission.perm_type).ok()? {
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    Some(Permission { kind, keys: decode::interval(permission.key, permission.range_end) })
}

fn encoded(Permission { kind, keys }: &Permission) -> authpb::Permission {
    authpb::Permission {
        perm_type: match kind {
            PermissionKind::Read => Type::Read.into(),
            PermissionKind::Write => Type::Write.into(),
            PermissionKind::ReadWrite => Type::Readwrite.into(),
        },
        key: keys.start.clone(),
        range_end: match &keys.end {
            _ if keys.single_key().is_some() => Bytes::new(),
            Some(end) => end.clone(),
            None => Bytes::from_static(b"\0"),
        },
    }
}
