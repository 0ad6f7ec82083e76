//! Progress of the scheduled backups, for the server's diagnosis.

use std::time::Duration;

use super::Metrics;

/// Result of the last attempts of this server to write a backup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupProgress {
    /// Age of the newest backup. `None`: there is none, or another server writes them.
    pub(crate) age: Option<Duration>,
    /// Index of the state in that backup. 0 without one.
    pub(crate) index: u64,
    /// True if the last attempt failed.
    pub(crate) is_failing: bool,
    /// Monotonic time at which `age` was right.
    measured_at: Duration,
}

impl Metrics {
    /// Sets the age of the newest backup. `None`: there is none, or another server writes them.
    pub(crate) fn newest_backup(&self, age: Option<Duration>) {
        self.backup_age.set(age.map_or(f64::NAN, |age| age.as_secs_f64()));
        let mut progress = self.backups.lock();
        progress.age = age;
        progress.measured_at = self.now();
    }

    /// Sets the index of the state in the newest backup.
    pub(crate) fn backup_index(&self, index: u64) {
        self.backups.lock().index = index;
    }

    /// Counts a failed backup.
    pub(crate) fn backup_failed(&self) {
        self.backup_failures.inc();
        self.backups.lock().is_failing = true;
    }

    /// Records that no backup is due any more: it was written, or another server writes them.
    pub(crate) fn backup_settled(&self) {
        self.backups.lock().is_failing = false;
    }

    /// Progress at this moment. The age grows also while a backup hangs.
    pub(crate) fn backup_progress(&self) -> BackupProgress {
        let last = *self.backups.lock();
        let now = self.now();
        let age = last.age.map(|age| age + now.saturating_sub(last.measured_at));
        BackupProgress { age, measured_at: now, ..last }
    }
}
