//! Follows the catalog for the scheduler, in batches.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use spine_core::{Change, CheckKey, CheckKind, Event, Index, Topic};
use spine_registry::{Error, Read, Registry, read::CursorError};
use tokio::{sync::mpsc, time::sleep};

/// Pause before a rejected watch is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A change of the catalog that matters to the scheduler.
pub(super) enum CatalogUpdate {
    /// These checks may have changed.
    Checks(BTreeSet<CheckKey>),
    /// Anything may have changed.
    Anything,
}

/// Sends all changes to `updates`, until the receiver is dropped or the node stops.
pub(super) async fn follow(registry: Arc<dyn Registry>, updates: mpsc::Sender<CatalogUpdate>) {
    let mut from = registry.hub().newest().index();
    let mut update = CatalogUpdate::Anything;
    loop {
        if updates.send(update).await.is_err() {
            return;
        }
        let Some(changes) = changes(&*registry, from).await else {
            return;
        };
        (update, from) = changes;
    }
}

/// Waits for the next changes after `from`. Returns them with the index that they reach, or `None` when the
/// node stops.
async fn changes(registry: &dyn Registry, from: Index) -> Option<(CatalogUpdate, Index)> {
    loop {
        match registry.watch(vec![Topic::Checks, Topic::Members], from).next(None).await {
            Ok(batch) => return Some((summary(&batch.events), batch.through)),
            Err(CursorError::Compacted(_)) => {
                return Some((CatalogUpdate::Anything, registry.hub().newest().index()));
            }
            Err(CursorError::Registry(Error::ShuttingDown)) => return None,
            // The registry has too many waiting requests. Try again later.
            Err(CursorError::Registry(_)) => sleep(RETRY_DELAY).await,
        }
    }
}

fn summary(events: &[Event]) -> CatalogUpdate {
    let mut checks = BTreeSet::new();
    for event in events {
        match &event.change {
            Change::Check(key, _, delta) => {
                let mut rows = delta.before.iter().chain(&delta.after);
                // No server runs a TTL check.
                if !rows.all(|check| matches!(check.definition.kind, CheckKind::Ttl(_))) {
                    checks.insert(key.clone());
                }
            }
            Change::Member(..) | Change::MemberStatus(..) => return CatalogUpdate::Anything,
            Change::Key(..)
            | Change::KeysDeleted(_)
            | Change::Node(..)
            | Change::Instance(..)
            | Change::Lease(..)
            | Change::CaRoots(_)
            | Change::Hold(..)
            | Change::Governance(_)
            | Change::Secret(_)
            | Change::Link(..)
            | Change::Copy(..)
            | Change::Stored(..) => {}
        }
    }
    CatalogUpdate::Checks(checks)
}
