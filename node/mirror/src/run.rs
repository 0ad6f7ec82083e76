//! The running mirror: takes the lock, runs the copiers while it holds it, and reports their condition.

use std::time::Duration;

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use spine_client::{
    Client, Lease,
    proto::{self as v1, update_mirror_request::Update},
};
use spine_core::Key;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    Error, OldRegistry, Result,
    condition::{self, Condition},
    keys::{copier::KeyCopier, quoted},
    services::{self, Catalogs},
    spine::Spine,
};

/// Time after which the lock of a killed mirror is free.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// Interval between two reads of the mirror's record.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two reports that say the same.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Settings of a mirror.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Prefixes to mirror, beside those of earlier runs. `None` means all keys at the first start, and adds none later.
    pub prefixes: Option<Vec<Key>>,
    /// True if keys of Spine may be lost: those under a new prefix, and the copies from another address.
    pub overwrite: bool,
}

/// Mirrors until `stop` completes. While another mirror runs, this one waits to take its place.
///
/// # Errors
/// A registry can't be used at the start, or Spine refuses the mirror. Other errors are logged, and the mirror tries again.
pub fn run(
    client: Client,
    old: OldRegistry,
    settings: Settings,
    stop: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<()>> {
    let running = async move {
        let mut lease = None;
        let result = tokio::select! {
            result = keep_running(&client, &old, settings, &mut lease) => result,
            () = stop => Ok(()),
        };
        if let Some(lease) = lease {
            // If this fails, the lease expires.
            let _ = lease.revoke().await;
        }
        result
    };
    running.boxed()
}

async fn keep_running(
    client: &Client,
    old: &OldRegistry,
    settings: Settings,
    lease: &mut Option<Lease>,
) -> Result<()> {
    let is_first = client.admin.mirror().await?.is_none();
    let start = v1::MirrorStart {
        origin: old.origin.clone(),
        prefixes: settings
            .prefixes
            .unwrap_or_else(|| is_first.then(Key::new).into_iter().collect()),
        overwrite: settings.overwrite,
    };
    // A wrong address must show before Spine begins to refuse writes.
    for prefix in &start.prefixes {
        old.keys
            .get(&[prefix, &b"spine-mirror"[..]].concat().into())
            .await?;
    }
    if let Some(catalog) = old.catalog.as_ref().filter(|_| is_first) {
        catalog.services().await?;
    }
    let condition = Condition::new("lock".to_owned());
    loop {
        let error = match take_lock(client, &start).await {
            Ok((held, spine)) => tokio::select! {
                _ = lease.insert(held).lost() => spine_client::Error::LeaseLost.into(),
                error = copy(&spine, old) => error,
            },
            Err(error @ Error::Spine(spine_client::Error::Refused(_))) => return Err(error),
            Err(error) => error,
        };
        *lease = None;
        condition.failed(error).await;
    }
}

async fn take_lock(client: &Client, start: &v1::MirrorStart) -> Result<(Lease, Spine)> {
    check_lock_is_free(client).await?;
    let lease = client.lease.grant(LOCK_TTL).await?;
    let spine = Spine {
        client: client.clone(),
        lease: lease.id().into(),
    };
    if let Err(error) = spine.update(Update::Start(start.clone())).await {
        check_lock_is_free(client).await?;
        return Err(error);
    }
    tracing::info!("mirroring {}", start.origin);
    Ok((lease, spine))
}

async fn check_lock_is_free(client: &Client) -> Result<()> {
    match client.admin.mirror().await? {
        Some(status) if status.running => Err(Error::Conflict("another mirror runs".into())),
        Some(_) | None => Ok(()),
    }
}

/// Runs all copiers, until Spine refuses this mirror.
async fn copy(spine: &Spine, old: &OldRegistry) -> Error {
    let roots = match spine.ownership().await {
        Ok(ownership) => ownership.roots(),
        Err(error) => return error,
    };
    let of_keys: Vec<_> = roots
        .iter()
        .map(|root| Condition::new(format!("keys under {}", quoted(root))))
        .collect();
    let of_services = Condition::new("services".to_owned());
    let cutovers = watch::Sender::new(());
    let (mut copiers, mut conditions) = (Vec::new(), Vec::new());
    for (root, condition) in roots.iter().zip(&of_keys) {
        copiers.push(
            KeyCopier::new(root, &*old.keys, spine, condition)
                .run(cutovers.subscribe())
                .boxed(),
        );
        conditions.push(condition);
    }
    if let Some(old) = old.catalog.as_deref() {
        copiers.push(services::copier::run(Catalogs { old, spine }, &of_services).boxed());
        conditions.push(&of_services);
    }
    tokio::select! {
        error = keep_record(spine, &conditions, &cutovers) => error,
        // Copiers never end, so there are none.
        _ = join_all(copiers) => Error::Usage("neither keys nor services are selected".into()),
    }
}

/// Reports the condition of the copiers, and wakes them while a cutover waits. Ends when a report is refused.
async fn keep_record(spine: &Spine, conditions: &[&Condition], cutovers: &watch::Sender<()>) -> Error {
    let (mut reported, mut due) = (v1::MirrorReport::default(), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        if spine.status().await.is_ok_and(|status| status.cutover.is_some()) {
            cutovers.send_replace(());
        }
        let report = condition::report(conditions);
        if report != reported || due <= Instant::now() {
            match spine.update(Update::Report(report.clone())).await {
                Ok(()) => (reported, due) = (report, Instant::now() + REPORT_INTERVAL),
                Err(error @ Error::Spine(spine_client::Error::Refused(_))) => return error,
                // If Spine stays unreachable, the lease is lost.
                Err(_) => {}
            }
        }
    }
}
