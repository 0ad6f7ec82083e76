//! User of etcd's API for an application. That API takes four calls for it, and a user who may make them.

use std::sync::Arc;

use spine_core::{
    Command, GovernanceChange, GovernanceTables, GovernanceUpdate, KeyRange,
    access::{AuthChange, Permission, PermissionKind, ROOT, RoleChange, UserChange},
};
use spine_identity::InvitationSecret;
use spine_proto::v1;
use spine_registry::{Context, Error, Read, Registry};
use tokio::task::spawn_blocking;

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
    let permissions = request.prefixes.into_iter().map(KeyRange::prefix);
    let permissions: Vec<_> =
        permissions.map(|keys| Permission { kind: PermissionKind::ReadWrite, keys }).collect();
    if user.is_some_and(|user| user.content.password.is_none()) {
        return Err(refused(format!("the user {name} exists, and was made without a password")));
    }
    // A role with the name may have other holders, and a user other rights.
    let mut holders = tables.users().iter().filter(|(_, row)| row.content.roles.contains(&name));
    if let Some((other, _)) = holders.find(|(holder, _)| **holder != name) {
        return Err(refused(format!("the user {other} has the role {name}, and would get these rights too")));
    }
    let is_foreign = user.is_some_and(|user| user.content.roles.iter().any(|role| *role != name))
        || role.is_some_and(|role| role.content.permissions.iter().any(|it| !permissions.contains(it)));
    if is_foreign {
        return Err(refused(format!(
            "a user or a role {name} exists with further rights than these prefixes"
        )));
    }

    let mut changes = Vec::from_iter(role.is_none().then(|| AuthChange::Role(name.clone(), RoleChange::Add)));
    changes.extend(permissions.into_iter().map(|it| AuthChange::Role(name.clone(), RoleChange::Grant(it))));
    let mut password = String::new();
    if request.new_password || user.is_none() {
        let [secret, salt] =
            [(); 2].map(|()| *InvitationSecret::random().expose().first_chunk().expect("it has 16 bytes"));
        password = hex::encode::<[u8; 16]>(secret);
        let hashed = password.clone();
        let hash = spawn_blocking(move || spine_etcd::hash_password(&hashed, u128::from_le_bytes(salt)));
        let hash = hash.await.map_err(|_| Error::ShuttingDown)?;
        let change = if user.is_none() { UserChange::Add(Some(hash)) } else { UserChange::SetPassword(hash) };
        changes.push(AuthChange::User(name.clone(), change));
    }
    if user.is_none_or(|user| !user.content.roles.contains(&name)) {
        changes.push(AuthChange::User(name.clone(), UserChange::Grant(name)));
    }
    for change in changes {
        let update = GovernanceUpdate::always(GovernanceChange::Auth(change));
        registry.propose(cx, Command::Governance(Box::new(update))).await?.result?;
    }
    Ok(password)
}

fn refused(problem: String) -> Error {
    Error::Unsafe((problem + "; choose another name, or change it with etcdctl").into())
}
