//! Snapshot files: save the state of a cluster in a file, and begin a new cluster with it.
//!
//! A snapshot file contains the state in the same chunks as a checkpoint, with checksums of its own
//! ([`mod@file`]). [`read`] rebuilds the state and compares its digest. [`restore`] creates the data
//! directory of a single server with it. That server forms a new cluster with a new id, so that nothing from
//! the old cluster can be mistaken for a part of it.
//!
//! The old cluster accepted writes after the save. Its clients hold numbers from that time: fencing numbers
//! of locks, guards of writes, sessions and positions of watches. None of these numbers may be given out
//! again. Therefore the state is [resumed](State::resumed): its index and revision continue
//! [further on](spine_replica::raft::recovery::NUMBERS_SKIPPED), a watch from before gets the error that the
//! events in between are gone, and every lease and TTL starts with its full time.
//!
//! A file of etcd has [its own reader](etcd_file). Its state is resumed likewise, unless the operator knows
//! that etcd accepted nothing after the save.
//!
//! Servers write such files on a [`schedule`].

pub mod draft;
mod names;
pub(crate) mod schedule;
mod series;
mod source;
mod space;
mod store;

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use spine_core::{Index, Revision, State, WallTime};
pub use spine_etcd::snapshot_file as etcd_file;
pub use spine_registry::snapshot_file::{self as file, LoadedSnapshot, SnapshotReadError, read};
use spine_replica::{
    raft::{
        checkpoint::{Checkpoints, Progress},
        recovery::NUMBERS_SKIPPED,
    },
    startup::{
        data_directory::{self, RESTORING},
        identity::Identity,
    },
    world::World,
};
use spine_storage::{checkpoint::CheckpointError, files::Open};

use crate::config::LOCAL_BACKUPS;

/// Error while creating the data directory of a restored cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The directory isn't empty.
    #[error("{} is not empty: name a directory that is, or that doesn't exist", .0.display())]
    NotEmpty(PathBuf),
    /// Another process has locked the directory.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The directory doesn't exist and can't be created.
    #[error("can't make the data directory {}: {source}", .directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A file operation failed.
    #[error("{what}: {source}")]
    Io {
        /// Description of the operation.
        what: &'static str,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The checkpoint can't be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

impl RestoreError {
    fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

/// Names that may exist in an empty data directory: what file systems create themselves, the lock file, and the
/// backups, one of which may be the source of the restore.
const ALWAYS_ALLOWED: [&str; 3] = ["lost+found", "lock", LOCAL_BACKUPS];
/// Subdirectory of the checkpoints.
const CHECKPOINT: &str = "checkpoint";
/// Subdirectories that a restore writes.
const RESTORED: [&str; 2] = [CHECKPOINT, "identity"];
/// Beginning of the name of a folder with data that were set aside.
const SET_ASIDE: &str = "replaced-";
/// Growth of the index at which a restored cluster begins. No cluster gives out as many numbers.
const NUMBERS_PER_MS: u64 = 100;

/// Result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Identity of the new cluster and its server.
    pub identity: Identity,
    /// Index at which the new cluster begins.
    pub index: Index,
    /// Revision at which the new cluster begins.
    pub revision: Revision,
}

/// Creates the data directory of a new cluster with one server, which begins with the `saved` state. Its
/// index and revision skip `skipped` numbers: [as many](spine_replica::raft::recovery::NUMBERS_SKIPPED) as
/// after a recovery, or more if another cluster that began with the same state has given out numbers already.
/// The new cluster uses the newest feature level, like every cluster that this release creates.
///
/// # Errors
/// As for [`create_directory`].
pub fn restore(
    world: &World,
    saved: &State,
    skipped: u64,
    directory: &Path,
    progress: Progress<'_>,
) -> Result<Restored, RestoreError> {
    create_directory(world, &saved.resumed(skipped), directory, progress)
}

/// Upper limit of `--skip-numbers`. Even after several restores, indexes and revisions must stay within the
/// numbers that JSON parsers represent exactly.
pub const NUMBERS_SKIPPED_MAX: u64 = NUMBERS_SKIPPED * 100_000;

/// State with which a cluster begins that is restored at this time, and a warning if its numbers may have been
/// used. It skips `further` numbers more.
///
/// A backup doesn't know how far its cluster has got, nor of other restores. So index and revision go on at a
/// number that the clock gives, and that grows faster than those of any cluster. A later restore then begins beyond
/// all earlier ones, whichever backup it takes.
pub fn resume(saved: &State, now: WallTime, further: u64) -> (State, Option<&'static str>) {
    /// The beginning of 2026.
    const EPOCH_MS: u64 = 1_767_225_600_000;
    // A clock that is far ahead must not use up the numbers that JSON has.
    const MS_MAX: u64 = 200 * 366 * 24 * 60 * 60 * 1_000;
    let by_clock = now.0.saturating_sub(EPOCH_MS).min(MS_MAX) * NUMBERS_PER_MS;
    let advance = |number: u64| {
        let begin = if number < by_clock { by_clock } else { number.saturating_add(NUMBERS_SKIPPED) };
        begin.saturating_add(further)
    };
    let is_ahead = saved.index().0.max(saved.revision().0) >= by_clock;
    let warning = (is_ahead && further == 0).then_some(
        "the backup's numbers are ahead of this machine's clock, so another restore may have used the same fencing \
         numbers; if there was one, restore again with --skip-numbers",
    );
    (saved.resumed_at(advance), warning)
}

/// Creates the data directory of a new cluster with one server, which continues the numbers of `state`.
///
/// The directory may be a mount point, so all work is done within it. A marker file exists from before the
/// first byte until everything is durable. While it exists, no server starts there, and another restore
/// begins from scratch. `progress` is called with the current step and its bytes.
///
/// # Errors
/// [`RestoreError`]. Nothing is restored then, and the call can be repeated.
pub fn create_directory(
    world: &World,
    state: &State,
    directory: &Path,
    progress: Progress<'_>,
) -> Result<Restored, RestoreError> {
    create_with(world, state, directory, progress, || Ok(()))
}

/// The same. `complete` writes an identity, before a server can start.
pub(crate) fn create_with<E: From<RestoreError>>(
    world: &World,
    state: &State,
    directory: &Path,
    progress: Progress<'_>,
    complete: impl FnOnce() -> Result<(), E>,
) -> Result<Restored, E> {
    // Checked before locking, so that no lock file is left in a directory with other content.
    check_empty(world, directory)?;
    world
        .files
        .create_dir(directory)
        .map_err(|source| RestoreError::Directory { directory: directory.to_owned(), source })?;
    let _lock = lock(world, directory)?;
    check_empty(world, directory)?;
    let state = state.clone().migrated(world.clock.wall());
    let written = write(world, &state, directory, progress).map_err(E::from).and_then(|identity| {
        complete()?;
        let finished = world.files.sync_dir(directory).and_then(|()| unmark(world, directory));
        finished.map_err(RestoreError::io("finishing the restore"))?;
        Ok(identity)
    });
    let identity = written.inspect_err(|_| {
        // Files that can't be removed now, as after a crash, are removed by the next attempt. The marker file
        // permits it.
        let _ = clear_away(world, directory);
    })?;
    Ok(Restored { identity, index: state.index(), revision: state.revision() })
}

/// Moves a server's data into a new folder within their directory, which may be a mount point. Returns the folder,
/// or `None` if there are no data. After a crash no server starts there, and the call can be repeated.
pub(crate) fn set_aside(world: &World, directory: &Path) -> Result<Option<PathBuf>, RestoreError> {
    if !has_data(world, directory) {
        if data_names(world, directory).is_ok_and(|names| names.iter().any(|name| name == RESTORING)) {
            let _lock = lock(world, directory)?;
            clear_away(world, directory)
                .map_err(RestoreError::io("removing the files of an earlier attempt"))?;
        }
        return Ok(None);
    }
    let _lock = lock(world, directory)?;
    let folder = directory.join(format!("{SET_ASIDE}{}", world.clock.wall().0));
    let moving = || {
        let mut names = data_names(world, directory)?;
        // These go first. If only they were left, the next attempt would take them for its own and remove them.
        names.sort_by_key(|name| !RESTORED.iter().any(|own| name == own));
        mark(world, directory)?;
        world.files.create_dir(&folder)?;
        for name in names.iter().filter(|name| *name != RESTORING) {
            world.files.rename(&directory.join(name), &folder.join(name))?;
        }
        world.files.sync_dir(&folder)?;
        world.files.sync_dir(directory)?;
        unmark(world, directory)
    };
    moving().map_err(RestoreError::io("setting the data aside"))?;
    Ok(Some(folder))
}

/// True if a directory has something that a restore would refuse.
pub(crate) fn has_data(world: &World, directory: &Path) -> bool {
    matches!(check_empty(world, directory), Err(RestoreError::NotEmpty(_)))
}

fn lock(world: &World, directory: &Path) -> Result<impl Sized + use<>, RestoreError> {
    world.locks.lock(directory).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => RestoreError::InUse(directory.to_owned()),
        _ => RestoreError::io("locking the data directory")(error),
    })
}

fn check_empty(world: &World, directory: &Path) -> Result<(), RestoreError> {
    let names = data_names(world, directory).map_err(RestoreError::io("listing the data directory"))?;
    let is_marked = names.iter().any(|name| name == RESTORING);
    let is_own = |name: &OsString| is_marked && (name == RESTORING || RESTORED.iter().any(|own| name == own));
    if !names.iter().all(is_own) {
        return Err(RestoreError::NotEmpty(directory.to_owned()));
    }
    Ok(())
}

/// Names in a data directory, without those that stay in a restore. A unit of systemd can write its backups only there.
fn data_names(world: &World, directory: &Path) -> io::Result<Vec<OsString>> {
    let is_backup =
        |name: &OsString| name.to_str().is_some_and(|name| name.parse::<names::BackupName>().is_ok());
    let stays = |name: &OsString| {
        ALWAYS_ALLOWED.iter().any(|allowed| name == allowed)
            || name.as_encoded_bytes().starts_with(SET_ASIDE.as_bytes())
            || is_backup(name)
            || world.files.names(&directory.join(name)).is_ok_and(|inner| inner.iter().any(is_backup))
    };
    Ok(world.files.names(directory)?.into_iter().filter(|name| !stays(name)).collect())
}

fn write(
    world: &World,
    state: &State,
    directory: &Path,
    progress: Progress<'_>,
) -> Result<Identity, RestoreError> {
    mark(world, directory).map_err(RestoreError::io("marking the data directory"))?;
    let path = directory.join(CHECKPOINT);
    remove_restored(world, directory)
        .map_err(RestoreError::io("removing the files of an earlier attempt"))?;
    let identity = Identity::random(&*world.rng);
    let checkpoints = Checkpoints::new((world.engine)(&path)?);
    data_directory::write_first_checkpoint(state, identity, &checkpoints, progress)?;
    Ok(identity)
}

/// Creates the marker file: the directory's content belongs to a restore from now on.
fn mark(world: &World, directory: &Path) -> io::Result<()> {
    match world.files.open(&directory.join(RESTORING), Open::New) {
        // The marker file of an earlier attempt. It may not be durable yet, so the directory is flushed
        // below.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(_) | Err(_) => {}
    }
    world.files.sync_dir(directory)
}

/// Removes the marker file: a server may use the directory from now on.
fn unmark(world: &World, directory: &Path) -> io::Result<()> {
    world.files.remove(&directory.join(RESTORING))?;
    world.files.sync_dir(directory)
}

fn remove_restored(world: &World, directory: &Path) -> io::Result<()> {
    RESTORED.iter().try_for_each(|name| world.files.remove_all(&directory.join(name)))
}

fn clear_away(world: &World, directory: &Path) -> io::Result<()> {
    remove_restored(world, directory)?;
    world.files.sync_dir(directory)?;
    unmark(world, directory)
}
