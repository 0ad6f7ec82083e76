//! Checkpoints of the state: when one is due, what it contains, and how much of the log it replaces.
//!
//! A checkpoint contains the state at one log position, as chunks in the core's snapshot format, and a header
//! with the identity of the node. The state is an immutable value, so nothing waits while a checkpoint is
//! written. Afterwards it is read back, and its digest is compared with that of the original state.
//! [`snapshot::Proof`] does so without a second state in memory. Then openraft is informed, and the log is
//! purged up to the *older* of the two generations that are kept.

use std::{cell::OnceCell, io, sync::Arc};

use bytes::Bytes;
use prost::Message;
use spine_core::snapshot;
use spine_proto::internal::v1 as proto;
use spine_storage::{
    checkpoint::{CheckpointError, Chunk, Chunks, Engine, Generation, Header},
    lock::DirLock,
};

use super::{
    state_machine::Applied,
    types::{LogId, SnapshotMeta},
    wire::{self, Malformed},
};
use crate::startup::identity::Identity;

/// Minimum bytes of log between two checkpoints.
pub(crate) const LOGGED_MIN: u64 = 32 << 20;
/// Maximum bytes of log between two checkpoints. The log that is kept for two generations thus stays at about
/// 1 GiB.
pub(crate) const LOGGED_MAX: u64 = 512 << 20;
/// Minimum bytes of log that are worth a checkpoint at a graceful stop.
pub(crate) const LOGGED_AT_STOP: u64 = 1 << 20;

/// Length of the pieces in which the state is stored, in bytes. Whatever the limit of its cache, sled holds
/// about 4,000 rows in memory while it writes.
const PIECE_BYTES: usize = 4 << 10;

/// Returns true if a checkpoint is due after `logged` bytes of log, with a state of `state_bytes`.
/// Checkpoints are rare enough to cost about as much as the log, and frequent enough that a restart replays
/// no more than it loads.
pub fn due(logged: u64, state_bytes: u64) -> bool {
    logged > state_bytes.clamp(LOGGED_MIN, LOGGED_MAX)
}

/// Metadata in the header of a checkpoint, besides the log index.
#[derive(Clone, PartialEq, Message)]
pub struct Meta {
    /// Identity of the node that wrote it.
    #[prost(bytes = "bytes", tag = "1")]
    pub identity: Bytes,
    /// Position of the last log entry in the state. None in generation 0.
    #[prost(message, optional, tag = "2")]
    pub position: Option<proto::LogId>,
    /// Membership at that position.
    #[prost(message, optional, tag = "3")]
    pub membership: Option<proto::StoredMembership>,
    /// Encoded [`snapshot::Header`], with the digest of the state.
    #[prost(bytes = "bytes", tag = "4")]
    pub state: Bytes,
    /// Length of the log's stream at the time of the checkpoint, in bytes.
    #[prost(uint64, tag = "5")]
    pub stream_bytes: u64,
}

/// Checkpoint that was loaded.
#[derive(Clone)]
pub struct Loaded {
    /// Its generation.
    pub generation: Generation,
    /// Identity of the node that wrote it.
    pub identity: Identity,
    /// State, with its log position and membership.
    pub applied: Applied,
    /// Length of the log's stream at the time of the checkpoint, in bytes.
    pub stream_bytes: u64,
    /// Newer generations that failed verification, with the reason.
    pub passed_over: Vec<(Generation, String)>,
}

/// Stage in the writing of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Chunks are written.
    Written,
    /// Chunks are read back and verified.
    Checked,
}

/// Callback for the progress: the stage, and the bytes of chunks done in it.
pub type Progress<'a> = &'a dyn Fn(Step, u64);

/// Checkpoints of one node. Calls block on the disk.
#[derive(Clone, Debug)]
pub struct Checkpoints {
    engine: Arc<dyn Engine>,
    /// Lock of the data directory, if there is one. It is held while a checkpoint is written, even if the
    /// node has ended meanwhile. So no other node can use the directory.
    _held: Option<Arc<dyn DirLock>>,
}

impl Checkpoints {
    /// Creates access to the checkpoints in `engine`.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, _held: None }
    }

    /// Returns the same checkpoints, which also hold this lock of the data directory.
    #[must_use]
    pub fn holding(self, lock: Arc<dyn DirLock>) -> Self {
        Self { _held: Some(lock), ..self }
    }

    /// Loads the newest checkpoint that passes verification. `None` if there was never one.
    ///
    /// # Errors
    /// [`CheckpointError::Newer`] if one was written by a newer release. If this release started from an
    /// older checkpoint, the log after it would contain entries that this release doesn't support.
    pub fn load(&self) -> Result<Option<Loaded>, CheckpointError> {
        let mut found = None;
        let mut newer = None;
        let loaded = self.engine.newest_verified(&mut |header, chunks| {
            if let Err(error) = check_release(header) {
                newer.get_or_insert(error.clone());
                return Err(error);
            }
            found = Some(restore_state(header, chunks)?);
            Ok(())
        });
        if let Some(newer) = newer {
            return Err(CheckpointError::Newer(newer));
        }
        Ok(loaded?.map(|loaded| {
            let (meta, identity, applied) = found.expect("a generation verifies by being read");
            let generation = loaded.generation;
            let passed_over = loaded.passed_over;
            Loaded { generation, identity, applied, stream_bytes: meta.stream_bytes, passed_over }
        }))
    }

    /// Writes a checkpoint and verifies it.
    pub fn write(
        &self,
        identity: &Identity,
        applied: &Applied,
        stream_bytes: u64,
    ) -> Result<Generation, CheckpointError> {
        self.write_telling(identity, applied, stream_bytes, &|_, _| {})
    }

    /// Writes a checkpoint and verifies it, and reports the progress.
    pub(crate) fn write_telling(
        &self,
        identity: &Identity,
        applied: &Applied,
        stream_bytes: u64,
        progress: Progress<'_>,
    ) -> Result<Generation, CheckpointError> {
        let (of, mut chunks) =
            (snapshot::Header::of(&applied.state), snapshot::chunks(&applied.state).map(Ok));
        self.write_chunks(identity, &applied.meta(), of, &mut chunks, RowCheck::Hash, stream_bytes, progress)
    }

    /// Writes a checkpoint from the chunks of a snapshot with the header `of`, and verifies it.
    pub(super) fn write_chunks(
        &self,
        identity: &Identity,
        at: &SnapshotMeta,
        of: snapshot::Header,
        chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
        check: RowCheck,
        stream_bytes: u64,
        progress: Progress<'_>,
    ) -> Result<Generation, CheckpointError> {
        let meta = Meta {
            identity: identity.encode(),
            position: at.last_log_id.as_ref().map(wire::position_message),
            membership: Some(wire::stored_membership_message(&at.last_membership)),
            state: of.encode().into(),
            stream_bytes,
        };
        let header = Header {
            log_index: at.last_log_id.map_or(0, |position| position.index),
            meta: meta.encode_to_vec().into(),
        };
        let unreadable = OnceCell::new();
        let chunks = chunks.map_while(|chunk| chunk.map_err(|error| unreadable.set(error)).ok());
        let mut chunks = (0_u64..)
            .zip(chunks.flat_map(pieces))
            .map(|(number, value)| Chunk { key: Bytes::copy_from_slice(&number.to_be_bytes()), value })
            .inspect(count_bytes(Step::Written, progress));
        self.engine.write(&header, &mut chunks, &mut |found, chunks| {
            if let Some(error) = unreadable.get() {
                return Err(format!("its source can't be read: {error}"));
            }
            if *found != header {
                return Err("its header differs from what was written".to_owned());
            }
            let mut tell = count_bytes(Step::Checked, progress);
            verify_chunks(of, check, &mut chunks.inspect(|chunk| chunk.iter().for_each(&mut tell)))
        })
    }

    /// Last log index that may be purged. `None` if nothing may be purged.
    pub(crate) fn log_covered(&self) -> Result<Option<u64>, CheckpointError> {
        // Generation 0 is the state before the log's first entry, which has index 0. That entry must be kept
        // for it.
        Ok(self.engine.log_index_kept()?.filter(|index| *index > 0))
    }
}

/// Cuts a chunk of a snapshot into pieces. A snapshot may be cut anywhere.
fn pieces(chunk: Vec<u8>) -> impl Iterator<Item = Bytes> {
    let mut rest = Bytes::from(chunk);
    std::iter::from_fn(move || (!rest.is_empty()).then(|| rest.split_to(rest.len().min(PIECE_BYTES))))
}

/// Returns a function that adds up the bytes of the chunks and reports them.
fn count_bytes(step: Step, progress: Progress<'_>) -> impl FnMut(&Chunk) + '_ {
    let mut bytes = 0;
    move |chunk| {
        bytes += chunk.value.len() as u64;
        progress(step, bytes);
    }
}

/// Refuses a checkpoint of a newer release. Ignores an invalid header, because [`restore_state`] reports
/// that.
fn check_release(header: &Header) -> Result<(), String> {
    let Ok(meta) = Meta::decode(header.meta.clone()) else {
        return Ok(());
    };
    match snapshot::Header::decode(&meta.state) {
        Ok(header) => header.check_known().map_err(|error| error.to_string()),
        Err(_) => Ok(()),
    }
}

/// Verification of the rows of a checkpoint that is written.
#[derive(Clone, Copy)]
pub(super) enum RowCheck {
    /// Only the digest, for rows that this process has encoded.
    Hash,
    /// Each row is also decoded. A received state must be known to decode before the old one is given up.
    Decode,
}

/// Verifies the chunks against the digest in the header, without building the state.
fn verify_chunks(of: snapshot::Header, check: RowCheck, chunks: &mut Chunks<'_>) -> Result<(), String> {
    let mut proof = snapshot::Proof::new(of).map_err(|error| error.to_string())?;
    for chunk in chunks {
        let chunk = chunk.map_err(|error| error.to_string())?;
        let pushed = match check {
            RowCheck::Hash => proof.push(&chunk.value),
            RowCheck::Decode => proof.push_decoding(&chunk.value),
        };
        pushed.map_err(|error| error.to_string())?;
    }
    proof.finish().map_err(|error| error.to_string())
}

/// Builds the state of a checkpoint and verifies it against the header.
fn restore_state(header: &Header, chunks: &mut Chunks<'_>) -> Result<(Meta, Identity, Applied), String> {
    let malformed = |error: Malformed| error.to_string();
    let meta = Meta::decode(header.meta.clone()).map_err(|_| malformed(Malformed("header")))?;
    let identity = Identity::decode(&meta.identity).map_err(malformed)?;
    let position: Option<LogId> = meta.position.map(wire::message_position).transpose().map_err(malformed)?;
    if header.log_index != position.map_or(0, |position| position.index) {
        return Err("the header names two log positions".to_owned());
    }
    let membership = meta.membership.clone().unwrap_or_default();
    let membership = wire::message_stored_membership(membership).map_err(malformed)?;
    let header = snapshot::Header::decode(&meta.state).map_err(|error| error.to_string())?;
    let mut restore = snapshot::Restore::new(header).map_err(|error| error.to_string())?;
    for chunk in chunks {
        let chunk = chunk.map_err(|error| error.to_string())?;
        restore.push(&chunk.value).map_err(|error| error.to_string())?;
    }
    let state = restore.finish().map_err(|error| error.to_string())?;
    Ok((meta, identity, Applied { position, membership: Arc::new(membership), state }))
}

/// Returns the metadata of a checkpoint for openraft. `None` if it contains no log entry.
pub(super) fn snapshot_meta(applied: &Applied) -> Option<SnapshotMeta> {
    let position = applied.position?;
    Some(SnapshotMeta { last_log_id: Some(position), last_membership: (*applied.membership).clone() })
}

#[cfg(test)]
mod tests {
    use spine_storage::memory::MemoryEngine;

    use super::*;
    use crate::world::rng::OsRng;

    #[test]
    fn a_checkpoint_of_a_newer_release_is_refused() {
        let engine = Arc::new(MemoryEngine::new());
        let checkpoints = Checkpoints::new(engine.clone());
        let identity = Identity::random(&OsRng);
        let applied = Applied { position: None, membership: Arc::default(), state: spine_core::State::new() };
        checkpoints.write(&identity, &applied, 0).unwrap();
        assert!(checkpoints.load().unwrap().is_some());
        let newer =
            snapshot::Header { rules: spine_core::RULES_KNOWN + 1, ..snapshot::Header::of(&applied.state) };
        let meta = Meta { identity: identity.encode(), state: newer.encode().into(), ..Meta::default() };
        let header = Header { log_index: 0, meta: meta.encode_to_vec().into() };
        let written = engine.write(&header, &mut std::iter::empty(), &mut |_, _| Ok(()));
        assert!(written.is_ok());
        let refused = checkpoints.load().map(|_| ()).unwrap_err().to_string();
        assert!(
            refused.contains("newer release") && refused.contains("start this server with that release"),
            "{refused}"
        );
    }

    #[test]
    fn pieces_are_short_and_keep_the_bytes() {
        let chunk: Vec<u8> = (0..=u8::MAX).cycle().take(2 * PIECE_BYTES + 1).collect();
        let cut: Vec<Bytes> = pieces(chunk.clone()).collect();
        assert_eq!(cut.iter().map(Bytes::len).collect::<Vec<_>>(), [PIECE_BYTES, PIECE_BYTES, 1]);
        assert_eq!(cut.concat(), chunk);
    }

    #[test]
    fn due_after_the_size_of_the_state_but_between_32_and_512_mb() {
        assert!(!due(32 << 20, 0));
        assert!(due((32 << 20) + 1, 32 << 20));
        assert!(!due(100 << 20, 100 << 20));
        assert!(due(101 << 20, 100 << 20));
        assert!(!due(512 << 20, 4 << 30));
        assert!(due((512 << 20) + 1, 4 << 30));
    }
}
