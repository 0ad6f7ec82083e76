//! User of etcd's API for an application. That API takes four calls for it, and a user who may make them.

use std::sync::Arc;

use spine_core::{
    Command, GovernanceChange, GovernanceTables, GovernanceUpdate, KeyRange,
    access::{AuthChange, Permission, PermissionKind, ROOT, RoleChange, UserChange},
};
use spine_identity::InvitationSecret;
use spine_proto::v1;
use spine_registry::{Context, Error, Read, Registry};

use super::enrollment::invalid;

/// Most prefixes in a request.
const PREFIXES_MAX: usize = 64;

/// Makes what is missing, so a repeated call finishes an interrupted one. Returns the password, if it is new.
pub(super) async fn put(
    registry: &dyn Registry,
    cx: &Context,
    request: v1::PutEtcdUserRequest,
) -> Result<String, Error> {
    if request.name.is_empty()
        || request.name == ROOT
        || !(1..=PREFIXES_MAX).contains(&request.prefixes.len())
    {
        return Err(invalid(&format!(
            "the user needs another name than {ROOT}, and 1 to {PREFIXES_MAX} prefixes"
        )));
    }
    let (name, tables): (Arc<str>, _) =
        (request.name.into(), registry.read(cx, &GovernanceTables, None).await?.value);
    let (user, role) = (tables.users().get(&name), tables.user_roles().get(&name));
    let mut changes = Vec::from_iter(role.is_none().then(|| AuthChange::Role(name.clone(), RoleChange::Add)));
    changes.extend(request.prefixes.into_iter().map(|prefix| {
        let permission = Permission { kind: PermissionKind::ReadWrite, keys: KeyRange::prefix(prefix) };
        AuthChange::Role(name.clone(), RoleChange::Grant(permission))
    }));
    changes.extend(user.is_none().then(|| AuthChange::User(name.clone(), UserChange::Add(None))));
    changes.push(AuthChange::User(name.clone(), UserChange::Grant(name.clone())));
    let mut password = String::new();
    // Last, so that no failure loses a password that is in force.
    if request.new_password || user.is_none_or(|user| user.content.password.is_none()) {
        let [secret, salt] =
            [(); 2].map(|()| *InvitationSecret::random().expose().first_chunk().expect("it has 16 bytes"));
        password = hex::encode::<[u8; 16]>(secret);
        let hashed = password.clone();
        let hash = tokio::task::spawn_blocking(move || {
            spine_etcd::hash_password(&hashed, u128::from_le_bytes(salt))
        })
        .await;
        changes.push(AuthChange::User(name, UserChange::SetPassword(hash.map_err(|_| Error::ShuttingDown)?)));
    }
    for change in changes {
        let update = GovernanceUpdate::always(GovernanceChange::Auth(change));
        registry.propose(cx, Command::Governance(Box::new(update))).await?.result?;
    }
    Ok(password)
}
