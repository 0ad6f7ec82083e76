//! Secrets for services: reads, writes, and new sealing keys, for every API and for programs that embed a
//! registry.
//!
//! A value is encrypted here before it is proposed, and decrypted here after its sender's rights were
//! checked. Other servers, the log and the state only have the encrypted form.

use std::{fmt, sync::Arc};

use spine_core::{
    Command, Dialect, EncryptedValue, NewDataKey, NodeName, OneSecret, Outcome, Query, Rejection,
    ResealedKey, SealedKeys, SealedKeysView, SecretDelete, SecretDone, SecretPut, SecretUpdate,
    SecretVersion, State,
    access::{Access, AuthMethodKind, Need, Resource},
    identity::{ClusterCaStatus, ClusterCaView, IdentityChange},
};

use crate::{
    limits,
    read::Read,
    registry::{Context, Error, Registry},
    seal::{self, KeyId, MemberSealKeys, SealKeys, Sealed, SecretKey, UnsealError},
    view::View,
};

/// Attempts to write the next version while others write the same secret.
const WRITE_ATTEMPTS: usize = 10;
/// Version that no secret has, so that none can be passed off as another encrypted value.
const NO_VERSION: u64 = 0;
/// Beginning of the names under which auth methods keep their client secrets.
pub(crate) const AUTH_METHOD_PREFIX: &str = "spine/auth-method/";

/// Value of a new version. It has no `Debug` output.
#[derive(Clone, Copy)]
pub enum NewValue<'a> {
    /// Given value.
    Given(&'a [u8]),
    /// Random text. The secret must exist.
    Random,
}

/// Result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// This version was stored.
    Version(u64),
    /// Nothing was written, because this is the newest version. 0 if there is no such secret.
    Conflict(u64),
}

/// Decrypted version of a secret.
pub struct Plain {
    /// Value.
    pub value: Vec<u8>,
    /// Version with the encrypted value.
    pub version: SecretVersion,
}

impl fmt::Debug for Plain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plain").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Writes the next version of a secret. With `expected`, only if that is the newest version; 0 stands for a
/// new secret.
///
/// # Errors
/// [`Error::NoSealKey`] if this server has no sealing key.
pub async fn write(
    registry: &dyn Registry,
    cx: &Context,
    name: &str,
    value: NewValue<'_>,
    expected: Option<u64>,
) -> Result<Written, Error> {
    let keys = registry.seal_keys();
    keys.newest()?;
    let random;
    let plain = match value {
        NewValue::Given(value) => value,
        NewValue::Random => {
            random = keys.random_text();
            random.as_bytes()
        }
    };
    check_size(plain)?;
    let need = Need::named(Access::Write, Resource::Secret, name);
    registry.consistent_view(cx).await?.require(need)?;
    // Writers needn't be allowed to read the secret.
    let own = own_context(cx);
    for _ in 0..WRITE_ATTEMPTS {
        let found = registry.read(&own, &OneSecret(name.into()), None).await?.value;
        let newest = found.map_or(0, |found| found.secret.newest().number);
        if matches!(value, NewValue::Random) && newest == 0 {
            return Ok(Written::Conflict(0));
        }
        let key = data_key(registry, &own).await?;
        let version = expected.unwrap_or(newest).saturating_add(1);
        let put = SecretPut { name: name.into(), version, value: keys.encrypt(&key, name, version, plain) };
        let (newest, is_outdated) = match propose(registry, cx, SecretUpdate::Put(put)).await? {
            SecretDone::Put { version } => return Ok(Written::Version(version)),
            SecretDone::VersionConflict { newest } => (newest, expected.is_some()),
            _ => (newest, false),
        };
        // A numbered request has one outcome, so its sender has to try again under another number.
        if is_outdated || cx.request.is_some() {
            return Ok(Written::Conflict(newest));
        }
    }
    Err(Error::Overloaded { what: "writers of this secret".into(), limit: WRITE_ATTEMPTS as u64 })
}

fn check_size(plain: &[u8]) -> Result<(), Error> {
    if plain.len() > limits::SECRET_BYTES_MAX {
        return Err(Error::Refused(Rejection::TooLarge {
            what: "secret".into(),
            size: plain.len() as u64,
            limit: limits::SECRET_BYTES_MAX as u64,
        }));
    }
    Ok(())
}

/// Reads a version of a secret, or the newest one. `None` if there is no such version.
///
/// # Errors
/// [`Error::NoSealKey`] if this server doesn't have the sealing key. [`Error::Unsafe`] if a client asks for the
/// client secret of an auth method.
pub async fn read(
    registry: &dyn Registry,
    cx: &Context,
    name: &str,
    version: Option<u64>,
) -> Result<Option<Plain>, Error> {
    read_in(registry, &registry.consistent_view(cx).await?, name, version)
}

/// The same in a view that the caller has waited for.
///
/// # Errors
/// As for [`read()`].
pub fn read_in(
    registry: &dyn Registry,
    view: &View,
    name: &str,
    version: Option<u64>,
) -> Result<Option<Plain>, Error> {
    let Some(found) = view.ask(&OneSecret(name.into()))?.value else {
        return Ok(None);
    };
    if view.context().dialect != Dialect::Internal && is_client_secret(registry, name) {
        return Err(Error::Unsafe(
            "the client secret of an auth method can be replaced, but not read".into(),
        ));
    }
    let newest = found.secret.newest().number;
    let Some(version) = found.secret.version(version.unwrap_or(newest)) else {
        return Ok(None);
    };
    let id = &version.value.data_key;
    let damaged =
        || Error::NoSealKey(format!("version {} of {name:?} can't be decrypted", version.number).into());
    let (_, sealed) = found.data_keys.iter().find(|(key, _)| key == id).ok_or_else(damaged)?;
    let keys = registry.seal_keys();
    keys.newest()?;
    let key = keys.data_key(id, &sealed.sealed)?;
    let value = seal::decrypt(&key, name, version.number, &version.value).ok_or_else(damaged)?;
    if let Some(read) = view.unrecorded_read(name, version) {
        registry.hub().unrecorded_reads.add(read);
    }
    Ok(Some(Plain { value, version: version.clone() }))
}

fn is_client_secret(registry: &dyn Registry, name: &str) -> bool {
    name.strip_prefix(AUTH_METHOD_PREFIX).is_some_and(|method| {
        let state = registry.hub().newest();
        let method = state.governance().auth_methods().get(&method.into());
        method.is_some_and(|row| row.content.kind == AuthMethodKind::Oidc)
    })
}

/// Deletes a secret with all its versions. With `expected`, only if that is the newest version. Returns false
/// if there is no such secret, and the newest version if it is another one.
///
/// # Errors
/// Those of every write.
pub async fn delete(
    registry: &dyn Registry,
    cx: &Context,
    name: &str,
    expected: Option<u64>,
) -> Result<Result<bool, u64>, Error> {
    let delete = SecretDelete { name: name.into(), version: expected };
    Ok(match propose(registry, cx, SecretUpdate::Delete(delete)).await? {
        SecretDone::VersionConflict { newest } => Err(newest),
        done => Ok(done.is_written()),
    })
}

/// Destroys one version of a secret. Returns false if there is no such version.
///
/// # Errors
/// It is the newest version, or those of every write.
pub async fn destroy(registry: &dyn Registry, cx: &Context, name: &str, version: u64) -> Result<bool, Error> {
    Ok(propose(registry, cx, SecretUpdate::Destroy { name: name.into(), version }).await?.is_written())
}

/// Encrypts a value that another table stores, like a secret. `purpose` says what it is.
///
/// # Errors
/// As for [`write()`].
pub async fn encrypt(
    registry: &dyn Registry,
    cx: &Context,
    purpose: &str,
    plain: &[u8],
) -> Result<EncryptedValue, Error> {
    let key = data_key(registry, &own_context(cx)).await?;
    Ok(registry.seal_keys().encrypt(&key, purpose, NO_VERSION, plain))
}

/// Decrypts what [`encrypt`] has returned.
///
/// # Errors
/// [`Error::NoSealKey`].
pub fn decrypt(
    keys: &SealKeys,
    state: &State,
    purpose: &str,
    value: &EncryptedValue,
) -> Result<Vec<u8>, Error> {
    let damaged = || Error::NoSealKey(format!("{purpose} can't be decrypted").into());
    let sealed = state.secrets().data_key(&value.data_key).ok_or_else(damaged)?;
    seal::decrypt(&keys.data_key(&value.data_key, &sealed.sealed)?, purpose, NO_VERSION, value)
        .ok_or_else(damaged)
}

/// Data key for new values. The first write creates it.
async fn data_key(registry: &dyn Registry, own: &Context) -> Result<SecretKey, Error> {
    loop {
        let sealed = registry.read(own, &SealedKeys, None).await?.value;
        if let Some(newest) = &sealed.newest_data_key {
            let mut keys = sealed.data_keys.iter();
            let found = keys.find(|(id, _)| id == newest);
            let (id, sealed) = found.expect("the newest key is one of them");
            return Ok(registry.seal_keys().data_key(id, sealed)?);
        }
        add_data_key(registry, own, seal::key_in_use(registry)?, None).await?;
    }
}

/// Stores a new data key. Does nothing if another one was stored after `after`.
async fn add_data_key(
    registry: &dyn Registry,
    own: &Context,
    by: &SecretKey,
    after: Option<Arc<str>>,
) -> Result<(), Error> {
    propose(registry, own, new_data_key(registry.seal_keys(), by, after)).await.map(drop)
}

fn new_data_key(keys: &SealKeys, by: &SecretKey, after: Option<Arc<str>>) -> SecretUpdate {
    let (key, sealed) = keys.new_data_key(by);
    SecretUpdate::AddDataKey(NewDataKey { id: key.id().as_str().into(), sealed: sealed.into(), after })
}

async fn propose(registry: &dyn Registry, cx: &Context, update: SecretUpdate) -> Result<SecretDone, Error> {
    match registry.propose(cx, Command::Secret(Box::new(update))).await?.result? {
        Outcome::Secret(done) => Ok(done),
        other => Err(Error::unexpected(&other)),
    }
}

/// Context of this server's own requests, with the deadline of a client's.
fn own_context(cx: &Context) -> Context {
    Context { deadline: cx.deadline, ..Context::new(Dialect::Internal) }
}

/// Sealing keys of the cluster.
#[derive(Clone, Debug)]
pub struct SealStatus {
    /// Sealing keys of all servers, this one first.
    pub members: Vec<MemberSealKeys>,
    /// Names of the data keys, the CA roots and the cluster's CA, with the ids of the keys that seal them.
    /// Release 0.3.0 didn't store the latter.
    pub sealed: Vec<(String, Option<KeyId>)>,
}

/// Returns which server has which sealing keys, and what is sealed with which.
///
/// # Errors
/// The sender may not read `operator`.
pub async fn seal_status(registry: &dyn Registry, cx: &Context) -> Result<SealStatus, Error> {
    let view = registry.consistent_view(cx).await?;
    view.require(Need::unnamed(Access::Read, Resource::Operator))?;
    let sealed = view.ask(&SealedKeys)?.value;
    let ca = sealed_ca(view.ask(&ClusterCaStatus)?.value);
    let this = MemberSealKeys {
        name: registry.status().name.as_str().into(),
        keys: Some(registry.seal_keys().ids().cloned().collect()),
    };
    let sealed =
        each(&sealed, ca.as_ref()).map(|(what, sealed)| (what.to_string(), seal::sealing_key(sealed)));
    Ok(SealStatus {
        sealed: sealed.collect(),
        members: std::iter::once(this).chain(registry.member_seal_keys()).collect(),
    })
}

/// Id and sealed form of the cluster's CA.
type SealedCa = (String, Vec<u8>);

fn sealed_ca(view: ClusterCaView) -> Option<SealedCa> {
    view.ca.map(|ca| (ca.generation.to_string(), ca.sealed.to_vec()))
}

/// Everything that is sealed. The cluster's CA is last: sealing it again says that the old key is out of use.
fn each<'a>(
    keys: &'a SealedKeysView,
    ca: Option<&'a SealedCa>,
) -> impl Iterator<Item = (Sealed<'a>, &'a [u8])> {
    let roots = keys.ca_roots.iter().map(|(id, sealed)| (Sealed::CaKey(id), &sealed[..]));
    let data_keys = keys.data_keys.iter();
    let ca = ca.map(|(id, sealed)| (Sealed::ClusterCa(id), &sealed[..]));
    roots.chain(data_keys.map(|(id, sealed)| (Sealed::DataKey(id), &sealed[..]))).chain(ca)
}

/// Seals everything with the newest sealing key of this server, and begins a new data key. Returns the id of
/// the sealing key and the number of keys that were sealed again.
///
/// # Errors
/// [`Error::Unsafe`] with the names of the members that don't have the key, or with a member whose newest
/// key is another one.
pub async fn rotate_seal(registry: &dyn Registry, cx: &Context) -> Result<(KeyId, usize), Error> {
    let view = registry.consistent_view(cx).await?;
    view.require(Need::unnamed(Access::Write, Resource::Operator))?;
    let by = registry.seal_keys().newest()?;
    let members = registry.member_seal_keys();
    check_members(by.id(), &members)?;
    check_same_newest(&registry.status().name, by.id(), &members)?;
    let own = own_context(cx);
    // Nothing is written if one of the keys can't be opened.
    let count = resealing(registry, &own, by).await?.len();
    if count == 0 {
        return Ok((by.id().clone(), 0));
    }
    // The updates are this server's own, so they don't name the operator.
    let record = Command::Operation(spine_core::Operation::RotateSeal);
    registry.propose(&Context { request: None, ..cx.clone() }, record).await?.result?;
    // Whoever got hold of the old sealing key and of old data can't read what is written from now on. This
    // comes first: once all keys are sealed again, a repeated request finds nothing left to do.
    let newest = registry.read(&own, &SealedKeys, None).await?.value.newest_data_key;
    let added = if newest.is_some() { add_data_key(registry, &own, by, newest).await } else { Ok(()) };
    let rejection = match added {
        Ok(()) => None,
        // Too many data keys must not keep the old sealing key in use.
        Err(Error::Refused(rejection @ Rejection::TooMany { .. })) => Some(rejection),
        Err(error) => return Err(error),
    };
    let resealed = reseal(registry, &own, by).await;
    resealed.map_err(|error| error.after_write("the rotation has begun and isn't complete"))?;
    match rejection {
        Some(rejection) => {
            Err(Error::from(rejection).after_write("all keys were sealed again, but no data key was added"))
        }
        None => Ok((by.id().clone(), count)),
    }
}

/// Seals with `by` what another key seals.
async fn reseal(registry: &dyn Registry, own: &Context, by: &SecretKey) -> Result<(), Error> {
    // The keys are read again, because a new data key removes the unused ones.
    for update in resealing(registry, own, by).await? {
        if registry.propose(own, update).await?.result? == Outcome::Secret(SecretDone::KeyConflict) {
            let text = "another server seals the same keys at the moment: try again";
            return Err(Error::Unsafe(text.into()));
        }
    }
    Ok(())
}

/// Commands that seal with `by` what another key seals.
async fn resealing(registry: &dyn Registry, own: &Context, by: &SecretKey) -> Result<Vec<Command>, Error> {
    let sealed = registry.read(own, &SealedKeys, None).await?.value;
    let ca = sealed_ca(registry.read(own, &ClusterCaStatus, None).await?.value);
    Ok(resealing_commands(registry.seal_keys(), &sealed, ca.as_ref(), by)?)
}

/// Commands that seal the mesh's roots and the data keys of a state with `by`. If it has data keys, the last command
/// adds one, and is refused if too many are in use.
///
/// # Errors
/// `keys` don't open one of them.
pub fn reseal_state(state: &State, keys: &SealKeys, by: &SecretKey) -> Result<Vec<Command>, UnsealError> {
    let sealed = SealedKeys.ask(state).value;
    let mut commands = resealing_commands(keys, &sealed, None, by)?;
    let added = sealed.newest_data_key.map(|newest| new_data_key(keys, by, Some(newest)));
    commands.extend(added.map(|update| Command::Secret(update.into())));
    Ok(commands)
}

/// True if the sealing key with this id seals everything in a state.
pub fn is_sealed_by(state: &State, key: &KeyId) -> bool {
    let (sealed, ca) = (SealedKeys.ask(state).value, sealed_ca(ClusterCaStatus.ask(state).value));
    each(&sealed, ca.as_ref()).all(|(_, sealed)| seal::sealing_key(sealed).as_ref() == Some(key))
}

fn resealing_commands(
    keys: &SealKeys,
    sealed: &SealedKeysView,
    ca: Option<&SealedCa>,
    by: &SecretKey,
) -> Result<Vec<Command>, UnsealError> {
    let mut updates = Vec::new();
    for (what, before) in
        each(sealed, ca).filter(|(_, sealed)| seal::sealing_key(sealed).as_ref() != Some(by.id()))
    {
        let after = keys.seal(by, what, &keys.open(what, before)?);
        let key =
            |id: &str| ResealedKey { id: id.into(), before: before.to_vec().into(), after: after.into() };
        updates.push(match what {
            Sealed::CaKey(id) => Command::Secret(SecretUpdate::ResealCaRoot(key(id)).into()),
            Sealed::DataKey(id) => Command::Secret(SecretUpdate::ResealDataKey(key(id)).into()),
            Sealed::ClusterCa(id) => Command::Identity(IdentityChange::ResealCa(key(id)).into()),
        });
    }
    Ok(updates)
}

/// Checks that all other members have a sealing key.
fn check_members(key: &KeyId, members: &[MemberSealKeys]) -> Result<(), Error> {
    let lacks = |member: &&MemberSealKeys| !member.keys.as_ref().is_some_and(|keys| keys.contains(key));
    let lacking = members.iter().filter(lacks).map(|member| match member.keys {
        Some(_) => member.name.to_string(),
        None => format!("{} (not known)", member.name),
    });
    let lacking: Vec<_> = lacking.collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let text = format!(
        "these servers don't have the sealing key {key}: {}; start them with --seal-key and its file, and with \
         --old-seal-key and the old one",
        lacking.join(", ")
    );
    Err(Error::Unsafe(text.into()))
}

/// Checks that `key` is the newest one of each member too. Otherwise it may be the old one: the rotation would
/// succeed, and the operator would then remove the key that seals everything.
fn check_same_newest(server: &NodeName, key: &KeyId, members: &[MemberSealKeys]) -> Result<(), Error> {
    let mut newest = members.iter().filter_map(|member| Some((&member.name, member.keys.as_ref()?.first()?)));
    let Some((member, other)) = newest.find(|(_, other)| *other != key) else {
        return Ok(());
    };
    let text = format!(
        "the newest sealing key is {key} at {server}, but {other} at {member}; start all servers with --seal-key \
         and the file of the new key, and with --old-seal-key and that of the old one"
    );
    Err(Error::Unsafe(text.into()))
}

#[cfg(test)]
mod tests {
    use std::sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    };

    use spine_core::{NodeName, identity::ClusterCa};

    use super::*;
    use crate::{
        local::Local,
        seal::{KEY_BYTES, SealKeys},
    };

    #[tokio::test]
    async fn a_new_sealing_key_covers_the_clusters_ca() {
        let keys = |bytes: &[u8]| {
            SealKeys::new(bytes.iter().map(|byte| SecretKey::from([*byte; KEY_BYTES])).collect(), || 1)
        };
        let (old, new, what) = (keys(&[7]), keys(&[8]), Sealed::ClusterCa("2"));
        let local = Local::new(NodeName::parse("n1").unwrap()).with_seal_keys(keys(&[8, 7]));
        let cx = Context::new(Dialect::Internal);
        let ca = ClusterCa { generation: 2, sealed: old.seal(old.newest().unwrap(), what, b"key").into() };
        local
            .propose(&cx, Command::Identity(IdentityChange::SetCa(ca).into()))
            .await
            .unwrap()
            .result
            .unwrap();
        let status = seal_status(&local, &cx).await.unwrap();
        assert_eq!(status.sealed, [("the cluster's CA 2".to_owned(), old.ids().next().cloned())]);

        assert_eq!(rotate_seal(&local, &cx).await.unwrap().1, 1);
        let stored = local.read(&cx, &ClusterCaStatus, None).await.unwrap().value.ca.unwrap();
        assert_eq!(new.open(what, &stored.sealed).unwrap(), b"key");
        assert_eq!(rotate_seal(&local, &cx).await.unwrap().1, 0);
    }

    #[tokio::test]
    async fn a_rotation_that_is_interrupted_and_repeated_begins_a_new_data_key() {
        // Every step draws random numbers before it writes. The leader is lost at each draw in turn.
        for lost_at in 1..=13 {
            let (rotating, draws) = (Arc::new(OnceLock::<Arc<Local>>::new()), AtomicU64::new(0));
            let (registry, draws_in_rotation) = (Arc::clone(&rotating), AtomicU64::new(0));
            let bits = move || {
                if let Some(local) = registry.get()
                    && draws_in_rotation.fetch_add(1, Ordering::Relaxed) + 1 == lost_at
                {
                    local.set_leaderless(true);
                }
                draws.fetch_add(1, Ordering::Relaxed)
            };
            let [new, old] = [8, 7].map(|byte| SecretKey::from([byte; KEY_BYTES]));
            let keys = SealKeys::new(vec![new, old.clone()], bits);
            let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()).with_seal_keys(keys));
            let cx = Context::new(Dialect::Internal);
            add_data_key(&*local, &cx, &old, None).await.unwrap();
            write(&*local, &cx, "db", NewValue::Given(b"first"), None).await.unwrap();
            let before = data_key(&*local, &cx).await.unwrap();

            rotating.get_or_init(|| Arc::clone(&local));
            assert!(rotate_seal(&*local, &cx).await.is_err(), "draw {lost_at}");
            local.set_leaderless(false);
            let (key, _) = rotate_seal(&*local, &cx).await.unwrap();

            assert_ne!(data_key(&*local, &cx).await.unwrap().id(), before.id(), "draw {lost_at}");
            let sealed = seal_status(&*local, &cx).await.unwrap().sealed;
            assert!(sealed.iter().all(|(_, by)| by.as_ref() == Some(&key)), "draw {lost_at}");
        }
    }
}
