//! The running mirror: takes the lock, runs the copiers while it holds it, and reports their condition.

use std::time::Duration;

use futures::{
    FutureExt,
    future::{BoxFuture, join_all, pending},
};
use spine_client::{
    Client, Lease,
    proto::{self as v1, update_mirror_request::Update},
};
use spine_core::{
    Key,
    mirror::{Safeguard, Side, Subject},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    Error, OldRegistry, Result,
    condition::{self, Condition},
    inspector::Inspector,
    keys::{
        copier::{KeyCopier, Stores, restore},
        export::ExportDirectory,
        exposure, probe, quoted,
    },
    note::Note,
    numbers::Skipper,
    overwrite,
    record::{Record, RecordStore},
    services::{self, Catalogs},
    spine::{self, Spine},
    start::Start,
};

/// Time after which the lock of a killed mirror is free.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// Interval between two reads of the mirror's record.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Least interval between two reports that say the same.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Settings of a mirror.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Prefixes to mirror, beside those of earlier runs. `None` means all keys at the first start, and adds
    /// none later.
    pub prefixes: Option<Vec<Key>>,
    /// True if keys of Spine may be lost: those under a new prefix, if the mirror gets the lock within a
    /// minute, and the copies from another address.
    pub overwrite: bool,
    /// True if keys are copied although Spine shows them without a token, and the old registry doesn't.
    pub is_public_allowed: bool,
}

/// Mirrors until `stop` completes. While another mirror runs, this one waits to take its place. If the
/// migration ends meanwhile, it does nothing more.
///
/// # Errors
/// At the start, a prefix is invalid, a registry can't be used, a credential can't read all that is mirrored,
/// the old registry is another cluster or Spine itself, protected keys would be published, or keys would be
/// replaced after a migration has ended. Or Spine refuses the mirror. Other errors are logged, and the mirror tries again.
pub fn run(
    client: Client,
    old: OldRegistry,
    settings: Settings,
    stop: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<()>> {
    let running = async move {
        let mut lease = None;
        let result = tokio::select! {
            result = keep_running(&client, &old, &settings, &mut lease) => result,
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
    settings: &Settings,
    lease: &mut Option<Lease>,
) -> Result<()> {
    let began = Instant::now();
    let status = client.admin.mirror().await?;
    let before = status.as_ref().map_or_default(spine::record);
    settings.prefixes.iter().flatten().try_for_each(|prefix| old.keys.check_prefix(prefix))?;
    let mut start = Start::new(&old.origin, settings, status.as_ref(), began)?;
    // A wrong address or credential must show before Spine begins to refuse writes.
    let roots = [&before.ownership.roots(), start.prefixes()].concat();
    let spine = Spine::without_lock(client.clone());
    old.check(&spine, &roots, &before).await?;
    if !settings.is_public_allowed {
        for root in roots.iter().filter(|root| before.ownership.owner(&probe(root)) != Some(Side::Spine)) {
            exposure::check_prefix(&*old.keys, &spine, root).await?;
        }
    }
    if settings.overwrite {
        overwrite::check(client, old, status.as_ref(), start.prefixes()).await?;
    }
    announce(old, status.is_none(), &before, start.prefixes());
    let condition = Condition::new("lock".to_owned());
    loop {
        let error = match take_lock(client, old, &mut start).await {
            Ok((held, spine, earlier_roots)) => tokio::select! {
                _ = lease.insert(held).lost() => spine_client::Error::LeaseLost.into(),
                error = copy(&spine, old, settings, &earlier_roots) => error,
            },
            Err(NoLock::MigrationEnded) => {
                tracing::warn!(
                    "the migration has ended, or Spine was restored from before it. This mirror does nothing \
                     more: stop it, and start it again only to begin a new migration"
                );
                // If the process ended, a service manager would start another, which begins a new migration.
                return pending().await;
            }
            Err(NoLock::Failed(error @ Error::Spine(spine_client::Error::Refused(_)))) => return Err(error),
            Err(NoLock::Failed(error)) => error,
        };
        *lease = None;
        condition.failed(error).await;
    }
}

/// Logs the effects of a start that its options don't name.
fn announce(old: &OldRegistry, is_first: bool, before: &Record, prefixes: &[Key]) {
    if old.is_migrated_again {
        tracing::warn!(
            "keep --again out of a service's definition: a start with it after `spine mirror end` replaces \
             Spine's keys"
        );
    }
    if is_first && old.consul.is_none() {
        tracing::warn!(
            "Spine's revision skips etcd's, unless it is far above already. That compacts Spine's history of \
             keys, and ends all open watches of etcd's API"
        );
    }
    for prefix in prefixes.iter().filter(|prefix| before.ownership.owner(prefix).is_none()) {
        if !prefix.is_empty() && !prefix.ends_with(b"/") {
            tracing::warn!(
                "the prefix {} doesn't end with a slash, so it also includes keys such as {}",
                quoted(prefix),
                quoted(&[prefix, &b"-other/a"[..]].concat())
            );
        }
    }
}

/// Reason why a mirror didn't get the lock.
enum NoLock {
    MigrationEnded,
    Failed(Error),
}

impl<E: Into<Error>> From<E> for NoLock {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Takes the lock. Also returns the roots that were mirrored before.
async fn take_lock(
    client: &Client,
    old: &OldRegistry,
    start: &mut Start,
) -> Result<(Lease, Spine, Vec<Key>), NoLock> {
    check_lock_is_free(client, start).await?;
    let lease = client.lease.grant(LOCK_TTL).await?;
    // If the process is paused after this check, its lease expires, and Spine refuses the request.
    let earlier_roots = check_lock_is_free(client, start).await?;
    let mut spine = Spine::new(client.clone(), lease.id().into());
    spine.has_etcds_clients = old.consul.is_none();
    let sent = Instant::now();
    if let Err(mut error) = spine.update(Update::Start(start.request(sent))).await {
        check_lock_is_free(client, start).await?;
        if let Error::Spine(spine_client::Error::Refused(refusal)) = &mut error {
            start.explain(refusal, sent, &earlier_roots);
        }
        return Err(error.into());
    }
    start.note_accepted();
    tracing::info!("mirroring {}", old.origin);
    Ok((lease, spine, earlier_roots))
}

/// Fails if a mirror runs, or the migration has ended. Returns the mirrored roots.
async fn check_lock_is_free(client: &Client, start: &mut Start) -> Result<Vec<Key>, NoLock> {
    let Some(status) = client.admin.mirror().await? else {
        return if start.has_seen_migration() { Err(NoLock::MigrationEnded) } else { Ok(Vec::new()) };
    };
    let ownership = spine::ownership(&status);
    start.note_migration(&ownership);
    if status.running {
        return Err(Error::Conflict("another mirror runs".into()).into());
    }
    Ok(ownership.roots())
}

/// Runs all copiers, until Spine refuses this mirror.
async fn copy(spine: &Spine, old: &OldRegistry, settings: &Settings, earlier_roots: &[Key]) -> Error {
    let record = match current_record(spine, old).await {
        Ok(record) => record,
        Err(error) => return error,
    };
    let roots = record.ownership.roots();
    let missing = missing_prefixes(settings, &record).inspect(|note| tracing::warn!("{note}"));
    let skipper = Skipper::start(&*old.keys, spine, &roots).await;
    let inspector = &Inspector::new(&*old.keys, spine, &record, old.accepted.as_deref());
    let exports = &ExportDirectory::new(old.export_dir.clone());
    let stores =
        Stores { old: &*old.keys, spine, inspector, exports, is_public_allowed: settings.is_public_allowed };
    let of_keys: Vec<_> =
        roots.iter().map(|root| Condition::new(format!("keys under {}", quoted(root)))).collect();
    let of_services = Condition::new("services".to_owned());
    let requests = watch::Sender::new(());
    let mut copiers = Vec::new();
    let mut conditions = Vec::new();
    for (root, condition) in roots.iter().zip(&of_keys) {
        let has_earlier_copies = earlier_roots.iter().any(|earlier| earlier.starts_with(root));
        let copier = KeyCopier::new(root, stores, &record, has_earlier_copies);
        copiers.push(copier.run(condition, requests.subscribe()).boxed());
        conditions.push(condition);
    }
    if let Some(old) = old.catalog.as_deref() {
        copiers.push(
            services::copier::run(Catalogs { old, spine }, inspector, spine, &record, &of_services).boxed(),
        );
        conditions.push(&of_services);
    }
    tokio::select! {
        error = keep_record(spine, &conditions, missing, &requests) => error,
        never = skipper.run() => match never {},
        // Copiers never end, so there are none.
        _ = join_all(copiers) => Error::Usage("neither keys nor services are selected".into()),
    }
}

/// Note about the prefixes of this mirror that the record lacks. With `--overwrite` it doesn't add them a
/// second time, because that would replace Spine's keys.
fn missing_prefixes(settings: &Settings, record: &Record) -> Option<String> {
    let missing =
        settings.prefixes.iter().flatten().filter(|prefix| record.ownership.owner(prefix).is_none());
    let names: Vec<_> = missing.map(|prefix| quoted(prefix)).collect();
    (!names.is_empty()).then(|| {
        let text = format!(
            "{}. Spine was restored, or another migration has begun. To keep Spine's \
             keys there, restart the mirror without such a prefix. To replace them, export them and restart \
             it once with --overwrite",
            names.join(", ")
        );
        Note::NoLongerMirrored(&text).to_string()
    })
}

/// Reads the record, and removes the safeguards for which this mirror has no copier. Nobody would carry out
/// their plans.
async fn current_record(spine: &Spine, old: &OldRegistry) -> Result<Record> {
    let record = spine.record().await?;
    let roots = record.ownership.roots();
    for root in &roots {
        restore::inherit(spine, &record, root).await?;
    }
    for subject in record.safeguards.by_subject.keys() {
        let is_used = match subject {
            Subject::Cluster => true,
            Subject::Catalog => old.catalog.is_some(),
            Subject::Keys(root) => roots.contains(root),
        };
        if !is_used {
            spine.remember(subject, &Safeguard::default()).await?;
        }
    }
    Ok(record)
}

/// Reports the condition of the copiers, and wakes them while a cutover or a confirmation waits. Ends when a
/// report is refused.
async fn keep_record(
    spine: &Spine,
    conditions: &[&Condition],
    lasting_note: Option<String>,
    requests: &watch::Sender<()>,
) -> Error {
    let mut reported = v1::MirrorReport::default();
    let mut due = Instant::now();
    loop {
        let mut report = condition::report(conditions, Instant::now());
        report.notes = condition::bounded(lasting_note.iter().cloned().chain(report.notes).collect());
        // Spine counts the age of the copies from the report, so a repeated one needs a new word of each
        // copier.
        if report != reported || condition::are_updated_since(conditions, due) {
            match spine.update(Update::Report(report.clone())).await {
                Ok(()) => (reported, due) = (report, Instant::now() + REPORT_INTERVAL),
                Err(error @ Error::Spine(spine_client::Error::Refused(_))) => return error,
                // If Spine stays unreachable, the lease is lost.
                Err(_) => {}
            }
        }
        sleep(POLL_INTERVAL).await;
        let has_request =
            |record: Record| record.ownership.cutover.is_some() || !record.safeguards.confirmed.is_empty();
        if spine.record().await.is_ok_and(has_request) {
            requests.send_replace(());
        }
    }
}
