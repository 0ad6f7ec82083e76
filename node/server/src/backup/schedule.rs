//! Scheduled backups: one is written at a fixed interval, such as every hour, and the newest are kept.
//!
//! Only the leader writes to a given destination. A new leader continues from the newest backup that it finds, so
//! all servers should use the same one. Without a destination, each server writes *local* backups of its own state
//! into its data directory.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use spine_core::snapshot;
use spine_registry::{NodeStatus, Registry, Role};
use spine_replica::{as_part_of_node, world::clock::Clock};
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
    time::timeout,
};

use super::{
    file::{Head, Writer},
    names::{BackupName, Retention},
    series::{Plan, Series, Written},
    source::ChunkSource,
    space::Reserve,
    store::{self, BackupStore},
};
use crate::{config::Backups, telemetry::metrics::Metrics};

/// Interval between two checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed backup.
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// Days of which a local backup is kept. A mistake on a Friday can then be undone on the Monday.
const LOCAL_DAYS: usize = 4;

/// Writes the backups of a server.
pub(crate) struct Schedule {
    pub(crate) backups: Backups,
    pub(crate) data_dir: PathBuf,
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
        thread.spawn(as_part_of_node(move || self.run(&runtime, stop)))?;
        Ok(())
    }

    fn run(self, runtime: &Arc<Runtime>, mut stop: watch::Receiver<bool>) {
        if !self.backups.is_local {
            store::warn_of_settings(&self.backups.to, &self.data_dir);
        }
        let mut series = Series::default();
        loop {
            let node = self.registry.status();
            let mut rest = CHECK_INTERVAL;
            if !node.ready || !(self.backups.is_local || node.role == Role::Leader) {
                series = Series::default();
                self.metrics.backup_settled();
            } else if let Err(error) = self.back_up_if_due(&node, &mut series, runtime) {
                tracing::error!(%error, to = %self.backups.to, "the backup failed; next attempt in a minute");
                self.metrics.backup_failed();
                rest = RETRY_DELAY;
            } else {
                self.metrics.backup_settled();
            }
            self.metrics.newest_backup(series.newest.as_ref().map(|name| self.age(name)));
            self.metrics.backup_index(series.newest.as_ref().map_or(0, |name| name.index));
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
        series: &mut Series,
        runtime: &Arc<Runtime>,
    ) -> io::Result<()> {
        // The keys of an earlier backup are known to the servers that the rotation has shut out.
        let rotated = self.registry.hub().newest().identities().rotated();
        let is_old = |name: &BackupName| self.age(name) >= self.backups.every || name.index < rotated.0;
        let days = if self.backups.is_local { LOCAL_DAYS } else { 0 };
        let keep = Retention { newest: self.backups.keep, days };
        let plan = Plan { cluster: &node.cluster_id, keep, is_old: &is_old };
        // The data may have grown since the last backup.
        if self.backups.is_local && self.reserve().is_short_of(0) {
            self.reserve().make_room(&*store::open(&self.backups.to, runtime)?, 0)?;
        }
        if !series.has_work(&plan) {
            return Ok(());
        }
        let store = store::open(&self.backups.to, runtime)?;
        series.advance(&*store, &plan, || self.write(node, &*store))
    }

    fn reserve(&self) -> Reserve<'_> {
        Reserve::new(&self.data_dir, self.registry.hub().newest().bytes())
    }

    fn write(&self, node: &NodeStatus, store: &dyn BackupStore) -> io::Result<Written> {
        let reserve = store::is_on_disk_of(&self.backups.to, &self.data_dir).then(|| self.reserve());
        if let Some(reserve) = reserve {
            let estimate = self.registry.hub().newest().bytes();
            // At a given destination, the operator has chosen how many stay.
            if self.backups.is_local {
                reserve.make_room(store, estimate)?;
            }
            reserve.check(estimate)?;
        }
        let state = self.registry.hub().newest();
        let name =
            BackupName::new(&node.cluster_id, state.index().0, Duration::from_millis(self.clock.wall().0));
        let head = Head {
            state: snapshot::Header::of(&state).encode().into(),
            cluster: node.cluster_id.to_string(),
            server: node.name.to_string(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let mut source = Some(ChunkSource::start(state, self.registry.hub().memory())?);
        let mut written = None;
        store.write(&name.to_string(), &mut |out| {
            let mut writer = Writer::new(out, &head)?;
            source.take().expect("a file is filled once").write_all(|chunk| {
                // The file may exceed the estimate, and others use the disk too.
                reserve.map_or(Ok(()), |reserve| reserve.check(chunk.len() as u64))?;
                writer.chunk(chunk)
            })?;
            written = Some(writer.finish()?.0);
            Ok(())
        })?;
        Ok(Written { name, totals: written.expect("a file that is written was filled") })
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
