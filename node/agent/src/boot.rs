//! Tells a reboot of the machine from a restart of the agent.
//!
//! No program outlives a reboot, so the sessions that depend on the host's lease have no holders any more. If
//! the machine is back before its lease ends, a session without a time to live would keep its locks for ever.

use std::path::{Path, PathBuf};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

use super::disk;

/// Id that Linux draws at each boot. A container has that of its machine.
const KERNEL_FILE: &str = "/proc/sys/kernel/random/boot_id";
/// File with the id of the boot in which the cluster last registered this host.
const FILE: &str = "boot-id";

/// Present boot of the machine.
pub(super) struct Boot {
    path: PathBuf,
    /// `None` once the file has it, and on a system without such an id.
    unrecorded: Option<String>,
    follows_another: bool,
}

impl Boot {
    pub(super) fn read(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let recorded = spine_file::read_text(&path, SMALL_FILE_BYTES_MAX).ok();
        let unrecorded = spine_file::read_text(KERNEL_FILE, SMALL_FILE_BYTES_MAX)
            .ok()
            .filter(|id| recorded.as_ref() != Some(id));
        Self { path, unrecorded, follows_another: recorded.is_some() }
    }

    /// True if the machine has rebooted, and the cluster doesn't know that yet.
    pub(super) fn is_news(&self) -> bool {
        self.follows_another && self.unrecorded.is_some()
    }

    /// Records that the cluster has registered the host in this boot.
    pub(super) async fn record(&mut self) {
        if let Some(id) = self.unrecorded.take()
            && let Err(error) = disk::replace(self.path.clone(), id.into_bytes()).await
        {
            tracing::error!(
                file = %self.path.display(), %error,
                "can't record this boot; the next start of the agent may end the sessions of this host"
            );
        }
    }
}
