//! Reads the data directory of a server that isn't running.

use std::{path::Path, sync::Arc};

use spine_storage::{
    lock::DirLock,
    log::{LogEngine, LogHooks, LogOptions, LogStore},
};

use super::{
    check_log_continues, find_checkpoint, lock_directory, log_skipped_checkpoints, own_record,
    refuse_lost_log,
};
use crate::{
    log_directory::LogDirectory,
    raft::{
        checkpoint::{Checkpoints, Loaded},
        roster::Roster,
    },
    startup::{StartError, cluster_record::ClusterRecord, identity::Identity},
    world::World,
};

/// Data of a server that isn't running.
pub(crate) struct StoppedServer {
    /// Lock of the directory, held while the data is in use.
    pub(crate) lock: Arc<dyn DirLock>,
    /// Cluster id and node id.
    pub(crate) identity: Identity,
    /// Members of its cluster at the time when it was founded or joined. `None` if the server created the
    /// cluster alone.
    pub(crate) base: Option<Roster>,
    /// Raft log. The caller must close it.
    pub(crate) log: Arc<dyn LogStore>,
    /// Storage engine of the log.
    pub(crate) engine: LogEngine,
    /// Checkpoint that the state was loaded from.
    pub(crate) loaded: Loaded,
}

/// Opens the data of a stopped server in `directory`. This doesn't count as a start, and no other server is
/// contacted. It only changes what every open repairs. `None` if no server has used the directory.
pub(crate) fn open_stopped(
    world: &World,
    directory: &Path,
    options: LogOptions,
) -> Result<Option<StoppedServer>, StartError> {
    let lock = lock_directory(world, directory)?;
    let record = ClusterRecord::read(&world.files, directory)
        .map_err(StartError::io("reading the record of the founding"))?;
    let checkpoints = Checkpoints::new((world.engine)(&directory.join("checkpoint"))?);
    let log_directory = LogDirectory::of_either(world, directory, options, LogHooks::fatal(|_| {}))?;
    let has_log = log_directory.exists()?;
    let found = find_checkpoint(&checkpoints, directory, has_log)?;
    let (Some(loaded), true) = (&found, has_log) else {
        refuse_lost_log(found.as_ref(), record.as_ref(), directory)?;
        return Ok(None);
    };
    let engine = log_directory.engine();
    let log = log_directory.open(world)?;
    check_log_continues(loaded, &*log, directory)?;
    log_skipped_checkpoints(loaded);
    let record = own_record(record, loaded.identity, directory)?;
    let base = record.and_then(|record| {
        let first = record.bootstrap.as_ref().map(Roster::founded);
        record.joined.or(first)
    });
    Ok(Some(StoppedServer {
        lock,
        identity: loaded.identity,
        base,
        log,
        engine,
        loaded: found.expect("it is there"),
    }))
}
