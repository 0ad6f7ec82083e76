//! Rotation of the cluster's CA and its sealing key ([reasons](../../../decisions/0025-recovery-key.md)).
//!
//! ```text
//!  begin ──► each member stores the key ──► everything is sealed with it ──► the new CA ──► the end
//! ```
//!
//! The state has the intent, and each server takes the next step that it can. So a rotation survives any restart.
//!
//! Invariant: nothing is sealed with the new key before it is wrapped for the recovery key, and on each member's disk.

use std::sync::Arc;

use spine_core::{
    Dialect, State,
    access::SecretHash,
    identity::{
        IdentityChange, IdentityRole, KeysChange, MemberKey, NewKeys, Recovery, Rotation, ServerKeys,
    },
};
use spine_identity::{FoundingSecret, RecoveryKey, wrap};
use spine_proto::v1;
use spine_registry::{
    Context, Error, Registry, Role,
    seal::{KeyId, SecretKey, key_in_use},
    secrets::{is_sealed_by, rotate_seal},
};

use super::{
    enrollment::{invalid, unsupported},
    keeper::{Keeper, Obstacle, RunningNode, open_ca, propose, seal_ca},
};
use crate::seal::read_keys;

impl Keeper {
    /// Makes the keys for a rotation.
    ///
    /// # Errors
    /// A member couldn't take them over, or the request is invalid.
    pub(super) fn new_keys(
        &self,
        registry: &dyn Registry,
        state: &State,
        request: &v1::RotateKeysRequest,
    ) -> Result<NewKeys, Error> {
        let (keys, in_use) = (registry.seal_keys(), key_in_use(registry)?);
        let members = described_members(registry, state)?;
        let founding = founding_secret(request, &members)?;
        let seal_key = next_seal_key(registry, in_use, &members)?;
        let present = open_ca(keys, state.identities().ca().ok_or_else(unsupported)?)?;
        let authority = present.next().and_then(|next| next.with_founding(founding.as_ref()));
        let authority = authority.map_err(|error| invalid(&error.to_string()))?;
        let recovery_key = match &request.recovery_key[..] {
            [] => state.identities().recovery().and_then(|it| RecoveryKey::from_bytes(&it.public_key)),
            given => Some(RecoveryKey::from_bytes(given).ok_or_else(|| invalid("that is no recovery key"))?),
        };
        let root = Some(&request.root_key[..]).filter(|key| !key.is_empty()).map(<[u8; 32]>::try_from);
        Ok(NewKeys {
            seal_key: seal_key.id().as_str().into(),
            members: members.iter().filter_map(|member| member.wrap(&seal_key)).collect(),
            ca: seal_ca(keys, &seal_key, &authority),
            recovery: recovery_key.map(|key| wrapped_for(&key, [&seal_key, in_use])),
            root: root.transpose().map_err(|_| invalid("the key of the root authority has 32 bytes"))?,
            founding: founding.map(|secret| SecretHash(secret.invitation_secret().hash())),
            now: self.wall(registry),
        })
    }

    /// Change that tells the cluster how this server gets its keys, or the recovery key of its founding secret.
    pub(super) fn own_keys_change(&self, registry: &dyn Registry, state: &State) -> Option<KeysChange> {
        let row = state.identities().get(IdentityRole::Server, &self.record.name)?;
        let keys = ServerKeys {
            wrapping_key: self.wrapping_key.public().into(),
            has_given_seal_key: self.has_given_seal_key(),
            uses_founding_secret: !self.identity.settings.servers.is_empty(),
        };
        if row.server_keys.as_ref() != Some(&keys) {
            return Some(KeysChange::DescribeServer { name: row.name.clone(), key: row.key, keys });
        }
        // Only the first CA follows from that secret. A later secret isn't the one of the recovery file.
        let is_first = state.identities().recovery().is_none() && state.identities().rotated().0 == 0;
        let key = hex::decode(self.identity.settings.recovery.as_ref().filter(|_| is_first)?).ok()?;
        Some(KeysChange::SetRecovery(wrapped_for(
            &RecoveryKey::from_bytes(&key)?,
            registry.seal_keys().all(),
        )))
    }

    /// Takes the steps that are this server's, and keeps its sealing keys wrapped for the recovery key if it leads.
    pub(super) async fn advance_rotation(self: &Arc<Self>, node: &RunningNode) -> Result<(), Obstacle> {
        let registry = &*node.registry;
        let state = registry.hub().newest();
        let is_leader = registry.status().role == Role::Leader;
        if is_leader && let Some(recovery) = completed_recovery(registry, &state) {
            propose(registry, IdentityChange::Keys(KeysChange::SetRecovery(recovery))).await?;
        }
        let Some(rotation) = state.identities().rotation() else { return Ok(()) };
        let key = registry.seal_keys().newest()?;
        if *key.id().as_str() != *rotation.seal_key {
            return self.adopt(node, rotation).await;
        }
        let lacking = lacking_seal_key(registry, rotation);
        for member in members(&state).filter(|member| lacking.contains(&member.name)) {
            if let Some(offer) =
                member.wrap(key).filter(|it| rotation.members.iter().all(|old| old.member != it.member))
            {
                propose(registry, IdentityChange::Keys(KeysChange::Offer(offer))).await?;
            }
        }
        if is_leader && lacking.is_empty() {
            lead(registry, &state, rotation, key.id()).await?;
        }
        Ok(())
    }

    /// Writes the new sealing key to the disk, and then lets the server use and report it.
    async fn adopt(self: &Arc<Self>, node: &RunningNode, rotation: &Rotation) -> Result<(), Obstacle> {
        let own = rotation.members.iter().find(|key| key.member == self.record.key);
        let Some(own) = own else { return Ok(()) };
        let lacks = |reason: &str| {
            Error::NoSealKey(format!("this server can't take the new sealing key: {reason}").into())
        };
        if self.has_given_seal_key() {
            return Err(lacks("restart it without --seal-key and --old-seal-key").into());
        }
        let key = self.wrapping_key.open(&own.wrapped);
        let key = key.ok_or_else(|| lacks("its wrapping.key is another one; replace the server"))?;
        let keys = [key.to_vec(), key_in_use(&*node.registry)?.expose().to_vec()];
        let keeper = self.clone();
        let stored = tokio::task::spawn_blocking(move || keeper.identity.store_seal_keys(&keys)).await;
        stored.map_err(|error| lacks(&error.to_string()))??;
        let keys = read_keys(&self.seal_keys(), self.world.rng.clone());
        node.condition.set_seal_keys(keys.map_err(|error| lacks(&error.to_string()))?);
        tracing::info!(key = &*rotation.seal_key, "this server has stored the cluster's new sealing key");
        Ok(())
    }
}

/// Takes the leader's next step, after all members have stored the key.
async fn lead(registry: &dyn Registry, state: &State, rotation: &Rotation, key: &KeyId) -> Result<(), Error> {
    if !is_sealed_by(state, key) {
        rotate_seal(registry, &Context::new(Dialect::Internal)).await?;
    } else if !state.members_with_old_ca().is_empty() {
        // Each of them fetches its certificate.
    } else if state.identities().ca().is_some_and(|ca| ca.generation < rotation.ca.generation) {
        propose(registry, IdentityChange::SetCa(rotation.ca.clone())).await?;
    } else {
        propose(registry, IdentityChange::Keys(KeysChange::FinishRotation(rotation.ca.generation))).await?;
        tracing::info!(
            generation = rotation.ca.generation,
            "the cluster's CA and its sealing key are replaced"
        );
    }
    Ok(())
}

/// Members that aren't known to have stored the new sealing key.
pub(super) fn lacking_seal_key(registry: &dyn Registry, rotation: &Rotation) -> Vec<Arc<str>> {
    let is_new = |id: Option<&KeyId>| id.is_some_and(|id| *id.as_str() == *rotation.seal_key);
    let others = registry.member_seal_keys().into_iter();
    let others = others.filter(|member| !is_new(member.keys.as_ref().and_then(|keys| keys.first())));
    let own = (!is_new(registry.seal_keys().ids().next())).then(|| registry.status().name.as_str().into());
    own.into_iter().chain(others.map(|member| member.name)).collect()
}

/// Recovery key with these sealing keys.
pub(crate) fn wrapped_for<'a>(
    key: &RecoveryKey,
    seal_keys: impl IntoIterator<Item = &'a SecretKey>,
) -> Recovery {
    let wrapped = |seal_key: &SecretKey| (seal_key.id().as_str().into(), key.wrap(seal_key.expose()).into());
    Recovery {
        public_key: key.as_bytes().to_vec().into(),
        seal_keys: seal_keys.into_iter().map(wrapped).collect(),
    }
}

/// The cluster's recovery key with the sealing keys of this server. `None` if it has them all.
fn completed_recovery(registry: &dyn Registry, state: &State) -> Option<Recovery> {
    let (stored, held) = (state.identities().recovery()?, registry.seal_keys().all());
    let is_wrapped = |key: &SecretKey| stored.seal_keys.iter().any(|(id, _)| **id == *key.id().as_str());
    // A rotation brings all that it needs, also the key that this server may not have yet.
    if state.identities().rotation().is_some() || held.iter().all(is_wrapped) {
        return None;
    }
    Some(wrapped_for(&RecoveryKey::from_bytes(&stored.public_key)?, held))
}

/// Member that has told how it gets its keys.
struct DescribedMember<'a> {
    name: Arc<str>,
    key: spine_core::identity::KeyHash,
    keys: &'a ServerKeys,
}

impl DescribedMember<'_> {
    fn wrap(&self, key: &SecretKey) -> Option<MemberKey> {
        let wrapped = wrap(&self.keys.wrapping_key, key.expose())?.into();
        Some(MemberKey { member: self.key, id: key.id().as_str().into(), wrapped })
    }
}

fn members(state: &State) -> impl Iterator<Item = DescribedMember<'_>> {
    state.members().filter_map(|member| {
        let row = state
            .identities()
            .get(IdentityRole::Server, member.name.as_str())
            .filter(|row| !row.is_revoked)?;
        Some(DescribedMember {
            name: member.name.as_str().into(),
            key: row.key,
            keys: row.server_keys.as_ref()?,
        })
    })
}

/// All members. Refuses if one is silent or has no identity, because the rotation would wait for it.
fn described_members<'a>(
    registry: &dyn Registry,
    state: &'a State,
) -> Result<Vec<DescribedMember<'a>>, Error> {
    let silent = registry.member_seal_keys().into_iter().filter(|member| member.keys.is_none());
    refuse_for(
        silent.map(|member| member.name),
        "every server must store the new keys, and these don't answer",
        "start them, or remove those that are lost: spine members remove NAME",
    )?;
    let described: Vec<_> = members(state).collect();
    let names = state.members().map(|member| Arc::from(member.name.as_str()));
    refuse_for(
        names.filter(|name| described.iter().all(|member| member.name != *name)),
        "these servers have no valid identity with a key of their own",
        "try again if they have just started; replace one whose token was deleted (`spine members remove NAME`, and \
         `spine join INVITATION --replace-data`), and give the others an identity with `spine init` or `spine join`",
    )?;
    Ok(described)
}

/// New founding secret. Refuses to go on without one if members would need it.
fn founding_secret(
    request: &v1::RotateKeysRequest,
    members: &[DescribedMember<'_>],
) -> Result<Option<FoundingSecret>, Error> {
    if !request.founding_secret.is_empty() {
        return request.founding_secret.parse().map(Some).map_err(|error| invalid(&format!("{error}")));
    }
    let users = members.iter().filter(|it| it.keys.uses_founding_secret && !request.without_founding_secret);
    refuse_for(
        users.map(|member| member.name.clone()),
        "a rotation ends the founding secret, with which these servers would return after the loss of their disks",
        "let --founding-secret-file FILE write a new one, and then give that to the servers; or go on with \
         --without-founding-secret, and add servers by invitations",
    )?;
    Ok(None)
}

/// A new sealing key, or the one that the members were given if they can't store any.
fn next_seal_key(
    registry: &dyn Registry,
    in_use: &SecretKey,
    members: &[DescribedMember<'_>],
) -> Result<SecretKey, Error> {
    let given = || members.iter().filter(|member| member.keys.has_given_seal_key);
    if given().next().is_none() {
        return Ok(registry.seal_keys().generate());
    }
    let newest = registry.seal_keys().newest()?;
    let others = registry.member_seal_keys();
    let has_it = |name: &Arc<str>| {
        let reported = others.iter().find(|member| member.name == *name);
        newest.id() != in_use.id()
            && reported.is_none_or(|it| it.keys.iter().flatten().next() == Some(newest.id()))
    };
    refuse_for(
        given().map(|member| member.name.clone()).filter(|name| !has_it(name)),
        "these servers get their sealing key from --seal-key, and have no new one",
        "first restart all servers with a new key as --seal-key and the present one as --old-seal-key, or remove \
         the option after copying its file to identity/seal.key",
    )?;
    Ok(newest.clone())
}

fn refuse_for(servers: impl Iterator<Item = Arc<str>>, problem: &str, remedy: &str) -> Result<(), Error> {
    let servers = servers.collect::<Vec<_>>().join(", ");
    if servers.is_empty() {
        Ok(())
    } else {
        Err(Error::Unsafe(format!("{problem}: {servers}; {remedy}").into()))
    }
}
