//! Root certificate of the service mesh's certificate authority (CA).
//!
//! The leader of a cluster without a root creates one. It is replicated, so that every server returns the
//! same root. Its private key is a secret of the cluster and is never stored in plain text. It is sealed with
//! a key that each server reads from a file (`--seal-key`). Without that file it is discarded as soon as the
//! root is signed; the root can then be shown, but can't sign anything. It is replaced once a server with a
//! sealing key leads.

use std::{sync::Arc, time::Duration};

use spine_core::{CaRoot, CaRoots, Command, Dialect, Outcome};
use spine_registry::{
    Blocking, Context, Error, Read, Registry, Role,
    mesh::ca::first_root,
    seal::{Sealed, UnsealError, key_in_use},
};
use spine_replica::world::World;

/// Time that a follower waits for the root before it checks again which server leads.
const ROOT_WAIT: Duration = Duration::from_secs(1);

/// Error while creating a CA root, or while opening its key.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The certificate can't be created.
    #[error("can't make the CA's root: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The private key was sealed with a key that this server doesn't have, or was changed afterwards.
    #[error("can't start with these sealing keys: {0}")]
    WrongSealKey(#[from] UnsealError),
    /// The root can't be replicated.
    #[error("can't store the CA's root: {0}")]
    Store(#[from] Error),
}

/// Waits until the cluster has a CA root. If there is none and this server leads, it creates one. If this
/// server has sealing keys, checks that one of them opens the root's private key.
///
/// # Errors
/// The root can't be created or stored, or the sealing key is not the cluster's.
pub(crate) async fn ensure_root(registry: &dyn Registry, world: &World) -> Result<(), CaError> {
    loop {
        let cx = Context::new(Dialect::Internal);
        let answer = match registry.read(&cx, &CaRoots, None).await {
            Ok(answer) => answer,
            Err(Error::ShuttingDown) => return Err(Error::ShuttingDown.into()),
            // There is no leader yet, or the request timed out.
            Err(_) => {
                tokio::time::sleep(ROOT_WAIT / 10).await;
                continue;
            }
        };
        if let Some(active) = answer.value.iter().find(|root| root.active) {
            return check_key(&active.root, registry);
        }
        if registry.status().role == Role::Leader {
            let root = new_root(registry, world)?;
            propose_root(registry, &cx, Command::CaRootInitial(root)).await?;
        } else {
            let blocking = Blocking { floor: answer.index, until: cx.deadline - WAIT_SPARE };
            // The result doesn't matter, because the loop reads the roots again.
            let _ = registry.read(&cx, &CaRoots, Some(blocking)).await;
        }
    }
}

/// Replaces a root whose private key was discarded, as soon as this server leads. Ends once the active root
/// has a private key, or at once if this server has no sealing key. The old root stays in the list, so that
/// its certificate is trusted further.
pub(crate) async fn replace_root(registry: Arc<dyn Registry>, world: World) {
    while registry.seal_keys().newest().is_ok() {
        let cx = Context::new(Dialect::Internal);
        let roots = registry.read(&cx, &CaRoots, None).await;
        let active = roots.map(|answer| answer.value.into_iter().find(|root| root.active));
        match active {
            Ok(Some(active)) if active.root.sealed_key.is_some() => return,
            Ok(Some(_)) if registry.status().role == Role::Leader => {
                let replaced = match new_root(&*registry, &world) {
                    Ok(root) => propose_root(&*registry, &cx, Command::CaRootSet(root)).await,
                    Err(error) => Err(error),
                };
                if let Err(error) = replaced {
                    tracing::error!(%error, "the CA's root, whose key was discarded, can't be replaced");
                    return;
                }
                // The proposal may have failed, because another server leads now.
                tokio::time::sleep(ROOT_WAIT / 10).await;
            }
            Err(Error::ShuttingDown) => return,
            Ok(_) | Err(_) => tokio::time::sleep(ROOT_WAIT).await,
        }
    }
}

/// Proposes a root. If an earlier leader has created the first one in the meantime, that one stays, and the
/// caller finds it when it reads again.
async fn propose_root(registry: &dyn Registry, cx: &Context, command: Command) -> Result<(), CaError> {
    let (Command::CaRootInitial(root) | Command::CaRootSet(root)) = &command else {
        return Ok(());
    };
    let id = root.id.clone();
    let is_sealed = root.sealed_key.is_some();
    match registry.propose(cx, command).await {
        Ok(applied) => {
            if applied.result.map_err(Error::Refused)? == Outcome::CaRootSet {
                let key = if is_sealed { "sealed" } else { "discarded" };
                tracing::info!(id = &*id, key, "made the CA root");
            }
        }
        Err(error @ (Error::ShuttingDown | Error::Refused(_))) => return Err(error.into()),
        // This server no longer leads, or the outcome is unknown.
        Err(error) => tracing::debug!(%error, "the CA root was not stored"),
    }
    Ok(())
}

/// Remaining time of a request after a wait of [`ROOT_WAIT`].
const WAIT_SPARE: Duration = spine_registry::limits::REQUEST_DEADLINE.saturating_sub(ROOT_WAIT);

fn check_key(root: &CaRoot, registry: &dyn Registry) -> Result<(), CaError> {
    let keys = registry.seal_keys();
    match &root.sealed_key {
        Some(sealed) if keys.newest().is_ok() => {
            keys.open(Sealed::CaKey(&root.id), sealed)?;
        }
        Some(_) => tracing::warn!(
            root = &*root.id,
            "the CA's key is sealed and this server has no --seal-key: it can't sign certificates, or read secrets"
        ),
        None => {}
    }
    Ok(())
}

/// Creates a root for this cluster. Its private key is sealed, or discarded if this server has no sealing
/// key.
fn new_root(registry: &dyn Registry, world: &World) -> Result<CaRoot, CaError> {
    let seal = |root: &str, plain: &[u8]| {
        Some(registry.seal_keys().seal(key_in_use(registry).ok()?, Sealed::CaKey(root), plain))
    };
    Ok(first_root(&registry.status().cluster_id, registry.agreed_wall(world.clock.wall()), seal)?)
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;
    use spine_core::{NodeName, WallTime};
    use spine_registry::{local::Local, seal::SealKeys};
    use spine_replica::world::rng::{OsRng, Rng};

    use super::*;

    const NOW: WallTime = WallTime(1_800_000_000_000);
    const CLUSTER: &str = "11111111-2222-3333-4444-555555555555";

    fn keys(bytes: &[u8]) -> SealKeys {
        let keys = bytes.iter().map(|byte| [*byte; 32].into());
        SealKeys::new(keys.collect(), || OsRng.bits())
    }

    fn local(keys: SealKeys) -> Arc<Local> {
        let local = Local::new(NodeName::parse("n1").unwrap());
        Arc::new(local.with_seal_keys(keys))
    }

    #[test]
    fn a_root_is_valid_for_ten_years_and_names_its_trust_domain() {
        let root = first_root(CLUSTER, NOW, |_, _| None).unwrap();
        assert_eq!(&*root.trust_domain, format!("{CLUSTER}.consul"));
        assert!(root.certificate_pem.starts_with("-----BEGIN CERTIFICATE-----"));
        assert!(root.serial.parse::<i64>().is_ok());
        assert_eq!(root.not_before, WallTime(NOW.0 - 60_000));
        let years = (root.not_after.0 - NOW.0) / (365 * 24 * 3_600_000);
        assert_eq!(years, 10);
    }

    #[tokio::test]
    async fn a_cluster_gets_one_root_and_keeps_it() {
        let (local, world) = (local(keys(&[7])), World::real());
        ensure_root(&*local, &world).await.unwrap();
        let made = local.hub().newest().ca_roots();
        ensure_root(&*local, &world).await.unwrap();
        replace_root(local.clone(), world).await;
        assert_eq!(local.hub().newest().ca_roots(), made);
        assert_eq!(made.len(), 1);
        let sealed = made[0].root.sealed_key.clone().unwrap();
        let private = keys(&[7]).open(Sealed::CaKey(&made[0].root.id), &sealed).unwrap();
        assert!(KeyPair::try_from(private.as_slice()).is_ok());
        // The proposal of a leader that doesn't know the root yet is ignored.
        let late = first_root("another", NOW, |_, _| None).unwrap();
        let cx = Context::new(Dialect::Internal);
        propose_root(&*local, &cx, Command::CaRootInitial(late)).await.unwrap();
        assert_eq!(local.hub().newest().ca_roots(), made);
    }

    #[tokio::test]
    async fn a_server_needs_the_key_that_sealed_the_root() {
        let root = first_root(CLUSTER, NOW, |id, plain| {
            let keys = keys(&[7]);
            Some(keys.seal(keys.newest().unwrap(), Sealed::CaKey(id), plain))
        });
        let root = Command::CaRootSet(root.unwrap());
        for (bytes, opens) in [(&[7][..], true), (&[8, 7], true), (&[], true), (&[8], false)] {
            let local = local(keys(bytes));
            let cx = Context::new(Dialect::Internal);
            local.propose(&cx, root.clone()).await.unwrap().result.unwrap();
            let ensured = ensure_root(&*local, &World::real()).await;
            assert_eq!(ensured.is_ok(), opens, "{bytes:?}: {ensured:?}");
        }
    }

    #[tokio::test]
    async fn a_root_without_a_private_key_is_replaced_by_a_leader_with_a_sealing_key() {
        let world = World::real();
        let discarded = local(SealKeys::none());
        ensure_root(&*discarded, &world).await.unwrap();
        replace_root(discarded.clone(), world.clone()).await;
        let before = discarded.hub().newest().ca_roots();
        assert!(before.len() == 1 && before[0].root.sealed_key.is_none());

        let local = local(keys(&[7]));
        let cx = Context::new(Dialect::Internal);
        let old = CaRoot::clone(&before[0].root);
        local.propose(&cx, Command::CaRootSet(old)).await.unwrap().result.unwrap();
        replace_root(local.clone(), world).await;
        let roots = local.hub().newest().ca_roots();
        let active = roots.iter().find(|root| root.active).unwrap();
        assert!(roots.len() == 2 && active.root.sealed_key.is_some());
        assert_ne!(active.root.id, before[0].root.id);
    }
}
