//! Data directory of a node: opens its identity, log and state, or creates them on the first start.
//!
//! The first start writes checkpoint generation 0, which is empty, and then the first log segment. The
//! identity exists once the header of that segment is flushed. A crash in between leaves generation 0 without
//! a log, which counts as an empty directory. A server that creates a cluster alone does all this at once.
//! One of several founders gets an [`EmptyDirectory`], and continues when [`bootstrap`](super::bootstrap) has
//! decided its identity.
//!
//! Anything else that doesn't fit together is refused with safe instructions. A node that guessed could vote
//! twice, or serve a state that the cluster never had.

mod empty;
mod stopped;

use std::{fmt, io, path::Path, sync::Arc};

use spine_core::{Index, State};
use spine_storage::{
    checkpoint::{CheckpointError, Generation},
    lock::{DirLock, OsDirLocks},
    log::{LogHooks, LogOptions, LogStore},
};

pub use self::empty::EmptyDirectory;
pub(crate) use self::stopped::{StoppedServer, open_stopped};
use super::{
    StartError, boot_history::BootHistory, bootstrap::ClusterBootstrap, cluster_record::ClusterRecord,
    identity::Identity, lineage::Lineage,
};
use crate::{
    log_directory::LogDirectory,
    raft::{
        Applied,
        checkpoint::{Checkpoints, Loaded, Progress},
        recovery::switch,
        roster::Roster,
    },
    world::World,
};

/// Storage of a node, opened and checked for consistency.
pub struct OpenedNode {
    /// Cluster id and node id.
    pub identity: Identity,
    /// Starts of this directory.
    pub boots: BootHistory,
    /// Bootstrap of its cluster. `None` if the server created the cluster alone or joined it later.
    pub bootstrap: Option<ClusterBootstrap>,
    /// Members of its cluster at the time when it joined. `None` if it didn't join.
    pub joined: Option<Roster>,
    /// Earlier clusters that its cluster was recovered from.
    pub lineage: Lineage,
    /// Raft log.
    pub log: Arc<dyn LogStore>,
    /// Checkpoints of the state.
    pub checkpoints: Checkpoints,
    /// Checkpoint that the state was loaded from.
    pub loaded: Loaded,
    /// Lock of the data directory. Held while the node runs, and afterwards by tasks that may still write
    /// there.
    pub lock: Arc<dyn DirLock>,
}

impl fmt::Debug for OpenedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenedNode").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// First start of an empty directory: alone or together with other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstStart {
    /// The server creates a cluster alone.
    Alone,
    /// The server creates a cluster with others, or joins one.
    Together,
}

/// Content of a data directory.
#[derive(Debug)]
pub enum DirectoryContent {
    /// Node: an existing one, or a new one with a cluster of its own.
    Node(Box<OpenedNode>),
    /// Empty directory of a server that will create a cluster with others, or join one.
    Empty(Box<EmptyDirectory>),
}

impl DirectoryContent {
    /// Node id of the directory.
    pub fn node(&self) -> u64 {
        match self {
            Self::Node(opened) => opened.identity.node,
            Self::Empty(directory) => directory.node(),
        }
    }

    /// Lock of the directory.
    pub fn lock(&self) -> &Arc<dyn DirLock> {
        match self {
            Self::Node(opened) => &opened.lock,
            Self::Empty(directory) => directory.lock(),
        }
    }
}

/// File that exists in a directory while a snapshot is being restored into it
/// (`spine_server::backup`). Until it is removed, no server can start there.
pub const RESTORING: &str = "restoring";

/// Returns true if a directory belongs to a cluster. It changes nothing, and needs no lock.
///
/// # Errors
/// The directory can't be read, or its log has another engine than `options`.
pub fn has_cluster(world: &World, directory: &Path, options: LogOptions) -> Result<bool, StartError> {
    let record = match ClusterRecord::read(&world.files, directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        read => read.map_err(StartError::io("reading the record of the founding"))?,
    };
    let has_log = LogDirectory::new(world, directory, options, LogHooks::fatal(|_| {})).exists()?;
    Ok(has_log || record.is_some_and(|record| record.identity().is_some()))
}

/// Refuses a directory that a running node has locked, for those who write there before they start one.
pub fn check_unused(directory: &Path) -> Result<(), StartError> {
    if OsDirLocks.is_locked(directory) { Err(StartError::InUse(directory.to_owned())) } else { Ok(()) }
}

/// Opens the node in `directory`, or performs its first start. Blocks on the disk.
pub fn open(
    world: &World,
    directory: &Path,
    options: LogOptions,
    hooks: LogHooks,
    first: FirstStart,
) -> Result<DirectoryContent, StartError> {
    world
        .files
        .create_dir(directory)
        .map_err(|source| StartError::Directory { directory: directory.to_owned(), source })?;
    let lock = lock_directory(world, directory)?;
    let record = ClusterRecord::read(&world.files, directory)
        .map_err(StartError::io("reading the record of the founding"))?;
    let checkpoints = (world.engine)(&directory.join("checkpoint"))?;
    let checkpoints = Checkpoints::new(checkpoints).holding(lock.clone());
    let held = Some(lock.clone());
    let log_directory = LogDirectory::new(world, directory, options, LogHooks { held, ..hooks });
    let has_log = log_directory.exists()?;
    let loaded = find_checkpoint(&checkpoints, directory, has_log)?;
    let alone = first == FirstStart::Alone;
    let member = record.as_ref().filter(|record| record.identity().is_some());
    let (loaded, log) = match (loaded, has_log) {
        (Some(loaded), true) => {
            let log = log_directory.open(world)?;
            check_log_continues(&loaded, &*log, directory)?;
            (loaded, log)
        }
        (loaded, _) => {
            refuse_lost_log(loaded.as_ref(), record.as_ref(), directory)?;
            if alone && member.is_none() {
                create_node(world, &checkpoints, loaded, log_directory)?
            } else {
                if !alone {
                    refuse_restored(loaded.as_ref(), directory)?;
                }
                let empty =
                    EmptyDirectory::open(world, directory, lock, record, checkpoints, loaded, log_directory);
                return empty.map(|empty| DirectoryContent::Empty(Box::new(empty)));
            }
        }
    };
    log_skipped_checkpoints(&loaded);
    let record = own_record(record, loaded.identity, directory)?;
    let (bootstrap, joined) = record.map_or((None, None), |record| (record.bootstrap, record.joined));
    Ok(DirectoryContent::Node(Box::new(OpenedNode {
        lock,
        identity: loaded.identity,
        boots: record_start(world, directory)?,
        bootstrap,
        joined,
        lineage: Lineage::read(&world.files, directory)
            .map_err(StartError::io("reading the earlier clusters"))?,
        log,
        checkpoints,
        loaded,
    })))
}

/// Locks the directory for this process, and completes an interrupted recovery. An incomplete restore is
/// refused before anything is opened there, because a server with a part of the state would look like a
/// complete one.
fn lock_directory(world: &World, directory: &Path) -> Result<Arc<dyn DirLock>, StartError> {
    let lock = world.locks.lock(directory).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse(directory.to_owned()),
        _ => StartError::io("locking the data directory")(error),
    })?;
    let names = world.files.list(directory).map_err(StartError::io("looking into the data directory"))?;
    if names.iter().any(|name| name == RESTORING) {
        return Err(StartError::HalfRestored(directory.to_owned()));
    }
    switch::finish(&world.files, directory).map_err(StartError::io("finishing a recovery"))?;
    Ok(lock.into())
}

fn log_skipped_checkpoints(loaded: &Loaded) {
    for (generation, reason) in &loaded.passed_over {
        tracing::warn!(
            generation = generation.0,
            reason,
            "a checkpoint failed its verification, using an earlier one"
        );
    }
}

fn record_start(world: &World, directory: &Path) -> Result<BootHistory, StartError> {
    BootHistory::record_start(&world.files, directory, &*world.rng)
        .map_err(StartError::io("raising the boot number"))
}

/// Refuses a directory that has lost its log. A directory without any other data counts as empty.
fn refuse_lost_log(
    loaded: Option<&Loaded>,
    record: Option<&ClusterRecord>,
    directory: &Path,
) -> Result<(), StartError> {
    let had_log = record.filter(|record| record.has_log);
    if let Some(identity) = had_log.and_then(ClusterRecord::identity) {
        return Err(StartError::LogLost { directory: directory.to_owned(), identity });
    }
    match loaded {
        // Without a position it contains no log entry, like generation 0.
        Some(loaded) if loaded.generation > Generation(0) && loaded.applied.position.is_some() => {
            Err(StartError::LogGone { directory: directory.to_owned(), generation: loaded.generation.0 })
        }
        _ => Ok(()),
    }
}

/// Refuses to create a cluster with others from a restored directory, because they don't have its state.
fn refuse_restored(loaded: Option<&Loaded>, directory: &Path) -> Result<(), StartError> {
    match loaded {
        Some(loaded) if loaded.applied.state.index() > Index(0) => {
            Err(StartError::RestoredAmongOthers(directory.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Returns the cluster record of this node. `None` if it created its cluster alone.
fn own_record(
    record: Option<ClusterRecord>,
    identity: Identity,
    directory: &Path,
) -> Result<Option<ClusterRecord>, StartError> {
    let Some(mut record) = record else {
        return Ok(None);
    };
    // Without either, it started with other founders at first, and then created the cluster alone.
    if record.bootstrap.is_none() && record.joined.is_none() {
        return Ok(None);
    }
    if record.identity() != Some(identity) {
        let stranger = || format!("node {:016x}, which is not in it", record.node);
        return Err(StartError::RecordDiffers {
            directory: directory.to_owned(),
            record: record.identity().map_or_else(stranger, |identity| identity.to_string()),
            checkpoint: identity,
        });
    }
    // A crash right after the creation of the log leaves this undone.
    record.record_log().map_err(StartError::io("recording the beginning"))?;
    Ok(Some(record))
}

/// Loads the newest valid checkpoint. If there is a log, a missing checkpoint is an error.
fn find_checkpoint(
    checkpoints: &Checkpoints,
    directory: &Path,
    has_log: bool,
) -> Result<Option<Loaded>, StartError> {
    let refuse = |reason: String| StartError::NoCheckpoint { directory: directory.to_owned(), reason };
    match checkpoints.load() {
        Ok(None) if has_log => Err(refuse("there is none".to_owned())),
        Err(CheckpointError::NoneVerified(reason)) => Err(refuse(reason)),
        found => Ok(found?),
    }
}

/// Creates a node: generation 0, then the log. An existing generation 0 keeps its identity, which no other
/// server knows yet.
fn create_node(
    world: &World,
    checkpoints: &Checkpoints,
    loaded: Option<Loaded>,
    log_directory: LogDirectory,
) -> Result<(Loaded, Arc<dyn LogStore>), StartError> {
    let create = || write_empty_checkpoint(Identity::random(&*world.rng), checkpoints);
    let loaded = loaded.map_or_else(create, Ok)?;
    let log = log_directory.create(&loaded.identity.encode(), world)?;
    Ok((loaded, log))
}

/// Writes an empty checkpoint, the first one of a node. It is generation 0, unless a crash has left others.
fn write_empty_checkpoint(identity: Identity, checkpoints: &Checkpoints) -> Result<Loaded, CheckpointError> {
    write_first_checkpoint(&State::new(), identity, checkpoints, &|_, _| {})
}

/// Writes a checkpoint of the time before the first log entry. It has a state only in a restored directory,
/// whose server creates a cluster alone.
pub fn write_first_checkpoint(
    state: &State,
    identity: Identity,
    checkpoints: &Checkpoints,
    progress: Progress<'_>,
) -> Result<Loaded, CheckpointError> {
    let applied = Applied { position: None, membership: Arc::default(), state: state.clone() };
    let generation = checkpoints.write_telling(&identity, &applied, 0, progress)?;
    Ok(Loaded { generation, identity, applied, stream_bytes: 0, passed_over: Vec::new() })
}

/// Checks that the log belongs to the checkpoint and continues it.
fn check_log_continues(loaded: &Loaded, log: &dyn LogStore, directory: &Path) -> Result<(), StartError> {
    let directory = directory.to_owned();
    let log_identity = Identity::decode(&log.identity());
    if log_identity.as_ref() != Ok(&loaded.identity) {
        let log = log_identity.map_or_else(|error| error.to_string(), |identity| identity.to_string());
        return Err(StartError::IdentitiesDiffer { directory, log, checkpoint: loaded.identity });
    }
    let purged = log.state().purged;
    if let Some(purged) = purged.filter(|purged| !loaded.applied.includes(*purged)) {
        let checkpoint = loaded.applied.position;
        let checkpoint = checkpoint.map_or_else(|| "none".to_owned(), |position| position.index.to_string());
        let mut passed_over = String::new();
        for (_, why) in &loaded.passed_over {
            passed_over.push_str(why);
            passed_over.push_str("; ");
        }
        return Err(StartError::Gap { directory, checkpoint, purged: purged.index, passed_over });
    }
    Ok(())
}
