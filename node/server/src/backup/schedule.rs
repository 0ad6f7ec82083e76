//! Scheduled backups: the leader writes one at a fixed interval, such as every hour, and keeps the newest.
//!
//! Every server may have this option, but only the leader writes backups. A new leader continues from the
//! newest backup that it finds, so all servers should use the same destination.

use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use spine_core::snapshot;
use spine_registry::{NodeStatus, Registry, Role};
use spine_replica::world::clock::Clock;
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
    time::timeout,
};

use super::{
    file::{Head, Next, Reader, Totals, Writer},
    names::{BackupName, of_cluster, to_remove, unfinished},
    store::{self, BackupStore},
};
use crate::{config::Backups, telemetry::metrics::Metrics};

/// Interval between two checks whether this server leads and a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed backup.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Writes the backups of a server while it leads.
pub(crate) struct Schedule {
    pub(crate) backups: Backups,
    pub(crate) registry: Arc<dyn Registry>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Schedule {
    /// Writes backups on a separate thread until `stop` is true. A backup that is being written then is left
    /// unfinished.
    ///
    /// # Errors
    /// The thread can't be started.
    #[expect(
        clippy::disallowed_methods,
        reason = "a disk or a network that hangs holds up nothing else here"
    )]
    pub(crate) fn start(self, stop: watch::Receiver<bool>) -> io::Result<()> {
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build()?);
        let thread = std::thread::Builder::new().name("backup".to_owned());
        thread.spawn(move || self.run(&runtime, stop))?;
        Ok(())
    }

    fn run(self, runtime: &Arc<Runtime>, mut stop: watch::Receiver<bool>) {
        // Newest backup. `None` until this server leads and has listed the backups.
        let mut newest = None;
        loop {
            let node = self.registry.status();
            let mut rest = CHECK_INTERVAL;
            if !node.ready || node.role != Role::Leader {
                newest = None;
                self.metrics.backup_settled();
            } else if let Err(error) = self.back_up_if_due(&node, &mut newest, runtime) {
                tracing::error!(%error, to = %self.backups.to, "the backup failed; next attempt in a minute");
                self.metrics.backup_failed();
                rest = RETRY_DELAY;
            } else {
                self.metrics.backup_settled();
            }
            self.metrics.newest_backup(newest.as_ref().map(|name: &BackupName| self.age(name)));
            let stopped = runtime.block_on(async { timeout(rest, stop.wait_for(|stop| *stop)).await });
            if stopped.is_ok() {
                return;
            }
        }
    }

    /// Writes a backup if one is due.
    fn back_up_if_due(
        &self,
        node: &NodeStatus,
        newest: &mut Option<BackupName>,
        runtime: &Arc<Runtime>,
    ) -> io::Result<()> {
        let is_due =
            |newest: Option<&BackupName>| newest.is_none_or(|newest| self.age(newest) >= self.backups.every);
        if !is_due(newest.as_ref()) {
            return Ok(());
        }
        let store = store::open(&self.backups.to, runtime)?;
        let files = store.files()?;
        let files = || files.iter().map(String::as_str);
        let names = of_cluster(files(), &node.cluster_id);
        // Another leader may have written one in the meantime.
        *newest = names.last().cloned();
        if !is_due(newest.as_ref()) {
            return Ok(());
        }
        for file in unfinished(files(), &node.cluster_id) {
            store.remove(file)?;
        }
        let written = self.write(node, &*store)?;
        for old in to_remove(&names, &written, self.backups.keep) {
            store.remove(&old.to_string())?;
        }
        *newest = Some(written);
        Ok(())
    }

    /// Writes a backup, reads it back and compares the two.
    fn write(&self, node: &NodeStatus, store: &dyn BackupStore) -> io::Result<BackupName> {
        let state = self.registry.hub().newest();
        let name =
            BackupName::new(&node.cluster_id, state.index().0, Duration::from_millis(self.clock.wall().0));
        let file = name.to_string();
        let head = Head {
            state: snapshot::Header::of(&state).encode().into(),
            cluster: node.cluster_id.to_string(),
            server: node.name.to_string(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let mut written = None;
        store.write(&file, &mut |out| {
            let mut writer = Writer::new(out, &head)?;
            for chunk in snapshot::chunks(&state) {
                writer.chunk(&chunk)?;
            }
            written = Some(writer.finish()?.0);
            Ok(())
        })?;
        let read = read_back(store, &file);
        if read.as_ref().ok() != written.as_ref() {
            // Otherwise it would count as the newest backup.
            store.remove(&file)?;
            let why = read.map_or_else(|error| error.to_string(), |_| "its content differs".to_owned());
            return Err(io::Error::other(format!("{file} was written and can't be read back: {why}")));
        }
        let bytes = written.map_or(0, |totals| totals.file_bytes);
        tracing::info!(file, bytes, "a backup was written and read back");
        Ok(name)
    }

    fn age(&self, name: &BackupName) -> Duration {
        let now = UNIX_EPOCH + Duration::from_millis(self.clock.wall().0);
        age(name.at, now, self.backups.every)
    }
}

/// Age of a backup, when one is due after `every`. The clocks of two leaders may differ a little. A backup
/// from further in the future than `every` says nothing about its age, and counts as due.
fn age(at: SystemTime, now: SystemTime, every: Duration) -> Duration {
    match now.duration_since(at) {
        Ok(age) => age,
        Err(ahead) if ahead.duration() < every => Duration::ZERO,
        Err(_) => every,
    }
}

fn read_back(store: &dyn BackupStore, file: &str) -> io::Result<Totals> {
    let mut reader = Reader::new(store.read(file)?).map_err(io::Error::other)?;
    loop {
        if let Next::End(totals) = reader.read_on().map_err(io::Error::other)? {
            return Ok(totals);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_ahead_does_not_stop_the_backups() {
        let (now, hour) = (UNIX_EPOCH + Duration::from_hours(1_000), Duration::from_hours(1));
        assert_eq!(age(now - 2 * hour, now, hour), 2 * hour);
        assert_eq!(age(now + hour / 60, now, hour), Duration::ZERO);
        assert_eq!(age(now + 900 * hour, now, hour), hour);
    }
}
