//! Records in the data directory since when this server runs its release. A newer feature level waits until
//! all servers have run a release that knows them for some time.

use std::{path::PathBuf, sync::Arc};

use spine_core::{RULES_KNOWN, Time};
use spine_registry::Registry;
use spine_storage::{files::Files, lock::DirLock};

use super::boot_history::BootHistory;
use crate::{
    condition::{PeerStatus, ReleaseRun},
    registry::NodeRegistry,
    world::RaftHome,
};

/// Records the start of a release, once the server has caught up. The server doesn't know the cluster time
/// before.
pub(crate) struct ReleaseStartRecorder {
    pub(crate) condition: Arc<PeerStatus>,
    pub(crate) boots: BootHistory,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) directory: PathBuf,
    /// Lock of the directory, held during the write.
    pub(crate) lock: Arc<dyn DirLock>,
    pub(crate) home: RaftHome,
}

impl ReleaseStartRecorder {
    /// Waits until the server has caught up, and records the time, unless the newest feature level is in
    /// force already.
    pub(crate) async fn run(self, registry: Arc<NodeRegistry>) {
        let is_ready = registry.ready().wait_for(|ready| *ready).await.is_ok();
        if is_ready && registry.hub().newest().rules() < RULES_KNOWN {
            self.record(registry.cluster_time()).await;
        }
    }

    /// Records that this release runs here since the cluster time `now`, and reports that to other servers
    /// from then on.
    async fn record(self, now: Time) {
        let Self { condition, mut boots, files, directory, lock, home } = self;
        let recorded = home.blocking(move || {
            let recorded = boots.record_release(&files, &directory, now);
            drop(lock);
            recorded
        });
        match recorded.await {
            Ok(Ok(())) => {
                let hold = condition.release().hold;
                condition.runs_release(ReleaseRun { since: Some(now), hold });
            }
            Ok(Err(error)) | Err(error) => {
                tracing::error!(%error, "can't record since when this release runs here: newer rules wait for the next start");
            }
        }
    }
}
