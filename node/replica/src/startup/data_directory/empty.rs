//! Data directory of a server that has no cluster yet, and will create one with others or join one.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_storage::lock::DirLock;

use super::{OpenedNode, record_start, write_empty_checkpoint};
use crate::{
    log_directory::LogDirectory,
    raft::{
        checkpoint::{Checkpoints, Loaded},
        roster::Roster,
    },
    startup::{
        StartError, boot_history::BootHistory, bootstrap::ClusterBootstrap, cluster_record::ClusterRecord,
        lineage::Lineage,
    },
    world::World,
};

/// Empty directory of a server that will create a cluster with others, or join one. Calls block on the disk.
pub struct EmptyDirectory {
    world: World,
    directory: PathBuf,
    lock: Arc<dyn DirLock>,
    boots: BootHistory,
    record: ClusterRecord,
    checkpoints: Checkpoints,
    /// Checkpoint that an interrupted start has left, if any.
    loaded: Option<Loaded>,
    log_directory: LogDirectory,
}

impl EmptyDirectory {
    pub(super) fn open(
        world: &World,
        directory: &Path,
        lock: Arc<dyn DirLock>,
        record: Option<ClusterRecord>,
        checkpoints: Checkpoints,
        loaded: Option<Loaded>,
        log_directory: LogDirectory,
    ) -> Result<Self, StartError> {
        let record = record.map_or_else(|| ClusterRecord::create(&world.files, directory, &*world.rng), Ok);
        Ok(Self {
            boots: record_start(world, directory)?,
            record: record.map_err(StartError::io("recording the node id"))?,
            world: world.clone(),
            directory: directory.to_owned(),
            lock,
            checkpoints,
            loaded,
            log_directory,
        })
    }

    /// Node id created for this directory. Already durable.
    pub fn node(&self) -> u64 {
        self.record.node
    }

    /// Starts of this directory.
    pub fn boots(&self) -> &BootHistory {
        &self.boots
    }

    /// Lock of the directory.
    pub(super) fn lock(&self) -> &Arc<dyn DirLock> {
        &self.lock
    }

    /// Bootstrap that was stored before a crash, if any.
    pub fn bootstrap(&self) -> Option<&ClusterBootstrap> {
        self.record.bootstrap.as_ref()
    }

    /// Members of the cluster that this server joined before a crash, if any.
    pub fn joined(&self) -> Option<&Roster> {
        self.record.joined.as_ref()
    }

    /// Lists the members of its future cluster. Empty if they aren't known yet.
    pub fn members(&self) -> String {
        match (&self.record.joined, &self.record.bootstrap) {
            (Some(roster), _) => roster.list(),
            (None, Some(bootstrap)) => bootstrap.founders().to_string(),
            (None, None) => String::new(),
        }
    }

    /// Stores the members of the cluster that this server joined. Durable on return.
    pub fn record_join(&mut self, roster: Roster) -> Result<(), StartError> {
        self.record.record_join(roster).map_err(StartError::io("recording the cluster"))
    }

    /// Stores a bootstrap that this server decided or adopted. Durable on return.
    pub fn record_bootstrap(&mut self, bootstrap: ClusterBootstrap) -> Result<(), StartError> {
        self.record.record_bootstrap(bootstrap).map_err(StartError::io("recording the founding"))
    }

    /// Takes the identity and creates the log. From then on, the directory belongs to a member of the
    /// cluster.
    ///
    /// # Panics
    /// Neither [`record_bootstrap`](Self::record_bootstrap) nor [`record_join`](Self::record_join) has stored
    /// a cluster with this node.
    pub fn create_log(mut self) -> Result<OpenedNode, StartError> {
        let identity = self.record.identity().expect("the stored cluster has this node");
        // A checkpoint that was left by a crash may belong to an earlier attempt.
        let loaded = match self.loaded.filter(|loaded| loaded.identity == identity) {
            Some(loaded) => loaded,
            None => write_empty_checkpoint(identity, &self.checkpoints)?,
        };
        let log = self.log_directory.create(&identity.encode(), &self.world)?;
        self.record.record_log().map_err(StartError::io("recording the beginning"))?;
        tracing::info!(%identity, "this server is a member");
        Ok(OpenedNode {
            lock: self.lock,
            identity,
            boots: self.boots,
            bootstrap: self.record.bootstrap,
            joined: self.record.joined,
            lineage: Lineage::default(),
            log,
            checkpoints: self.checkpoints,
            loaded,
        })
    }
}

impl fmt::Debug for EmptyDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmptyDirectory")
            .field("directory", &self.directory)
            .field("record", &self.record)
            .finish_non_exhaustive()
    }
}
