//! Interface for checkpoints. A checkpoint is the whole state at one log position, as sorted chunks, in a
//! numbered generation.
//!
//! A generation is written once, then read back and verified by the caller. Only then it becomes the current
//! one. It never changes afterwards. Two generations are kept. If the newer one is damaged, the older one and
//! the log after it replace it. So the caller must not purge its log beyond [`Engine::log_index_kept`].

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use bytes::Bytes;

/// Maximum length of a chunk's key in bytes.
pub const KEY_BYTES_MAX: usize = 256;

/// Maximum length of a chunk's value in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Maximum length of [`Header::meta`] in bytes.
pub const META_BYTES_MAX: usize = 64 * 1024;

/// Number of a generation. Each checkpoint has a greater one than all checkpoints before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

/// Header of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Index of the last log entry in the state. The log after it must be replayed.
    pub log_index: u64,
    /// Other data of the caller, such as identity, counters and digest. Opaque here, at most
    /// [`META_BYTES_MAX`] bytes.
    pub meta: Bytes,
}

/// Piece of the state. Keys rise strictly from chunk to chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Key that determines the order, 1 to [`KEY_BYTES_MAX`] bytes.
    pub key: Bytes,
    /// Content, at most [`VALUE_BYTES_MAX`] bytes.
    pub value: Bytes,
}

/// Chunks of a generation that is being read. Each has passed its checksum. The iterator ends only after all
/// chunks that were written. A missing chunk is an error.
pub type Chunks<'a> = dyn Iterator<Item = Result<Chunk, CheckpointError>> + 'a;

/// Function that verifies a generation while it is read, by its digest. When a checkpoint is loaded, the
/// function also builds the state.
///
/// It is called with the header, and with the chunks in order. If it returns `Err` with a reason, the
/// generation counts as damaged.
pub type Verifier<'a> = dyn FnMut(&Header, &mut Chunks<'_>) -> Result<(), String> + 'a;

/// Storage for checkpoints. Only one writer at a time. Calls block on the disk.
///
/// Duties of an implementation: [`write`](Self::write) returns success only if the generation survives a
/// power cut from then on; a crash at any moment leaves the generations before it as they were.
pub trait Engine: Send + Sync + Debug {
    /// Writes a generation, reads it back through `verify`, makes it the current one and removes all but two.
    fn write(
        &self,
        header: &Header,
        chunks: &mut dyn Iterator<Item = Chunk>,
        verify: &mut Verifier<'_>,
    ) -> Result<Generation, CheckpointError>;

    /// Loads the newest generation that passes verification, or else the one before it. `None` if there was
    /// never one.
    ///
    /// # Errors
    /// [`CheckpointError::NoneVerified`] if there are generations, but none passes verification.
    fn newest_verified(&self, verify: &mut Verifier<'_>)
    -> Result<Option<LoadedGeneration>, CheckpointError>;

    /// Returns the log index of the oldest valid generation. The log after it must be kept. `None` if there
    /// is no generation.
    fn log_index_kept(&self) -> Result<Option<u64>, CheckpointError>;
}

/// Generation that was loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedGeneration {
    /// Number of the generation.
    pub generation: Generation,
    /// Header of the generation.
    pub header: Header,
    /// Newer generations that failed verification, with the reason.
    pub passed_over: Vec<(Generation, String)>,
}

/// Error of a checkpoint.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The caller's chunks or header are invalid.
    #[error("checkpoint refused: {0}")]
    Refused(String),
    /// A generation doesn't contain the data that was written.
    #[error("checkpoint generation {generation} is damaged: {what}")]
    Damaged {
        /// Number of the generation.
        generation: u64,
        /// Problem that was found.
        what: String,
    },
    /// A newer release wrote a generation. An older generation must not replace it.
    #[error("written by a newer release: {0}; start this server with that release again")]
    Newer(String),
    /// No generation passes verification. The log alone is not enough to rebuild the state. It must come from
    /// another server or a backup.
    #[error("no checkpoint generation verifies: {0}")]
    NoneVerified(String),
    /// The engine needs disk space to read a checkpoint, and there is not enough. The checkpoint itself may
    /// be valid. Only an embedder's [`Engine`] returns this: those of this crate need no space for reading.
    #[error(
        "the disk is full: {0}; free at least 256 MiB, and restart this server unless that happens automatically"
    )]
    NoRoom(String),
    /// The disk or the database failed.
    #[error("checkpoint: {what}: {reason}")]
    Io {
        /// Operation that failed.
        what: &'static str,
        /// Reason of the failure.
        reason: Arc<str>,
    },
}

impl CheckpointError {
    /// Creates the error for a failed operation `what` of the disk or the database.
    pub(super) fn io<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::Io { what, reason: error.to_string().into() }
    }

    /// Creates the error for a damaged generation.
    pub(super) fn damaged(generation: Generation, what: impl Into<String>) -> Self {
        Self::Damaged { generation: generation.0, what: what.into() }
    }
}

/// Checks the limits of a header.
pub(super) fn check_header(header: &Header) -> Result<(), CheckpointError> {
    if header.meta.len() > META_BYTES_MAX {
        return Err(CheckpointError::Refused(format!("meta has {} bytes", header.meta.len())));
    }
    Ok(())
}

/// Checks the limits of a chunk, and that its key follows `previous`.
pub(super) fn check_chunk(chunk: &Chunk, previous: Option<&Bytes>) -> Result<(), CheckpointError> {
    let refused = |what: String| Err(CheckpointError::Refused(what));
    if !(1..=KEY_BYTES_MAX).contains(&chunk.key.len()) {
        return refused(format!("a key has {} bytes", chunk.key.len()));
    }
    if chunk.value.len() > VALUE_BYTES_MAX {
        return refused(format!("a value has {} bytes", chunk.value.len()));
    }
    if previous.is_some_and(|previous| *previous >= chunk.key) {
        return refused("the keys are not in rising order".to_owned());
    }
    Ok(())
}

/// Generation that is kept, with its log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeptGeneration {
    pub(super) generation: Generation,
    pub(super) log_index: u64,
}

/// Loads the newest valid one of `candidates`, which are ordered from new to old. Adds the invalid ones to
/// `bad`.
pub(super) fn newest_good(
    candidates: &[Generation],
    bad: &mut BTreeSet<Generation>,
    mut load: impl FnMut(Generation) -> Result<Header, CheckpointError>,
) -> Result<LoadedGeneration, CheckpointError> {
    let mut passed_over = Vec::new();
    for generation in candidates {
        match load(*generation) {
            Ok(header) => {
                return Ok(LoadedGeneration { generation: *generation, header, passed_over });
            }
            Err(error) => {
                tracing::warn!(generation = generation.0, %error, "skipping an invalid checkpoint generation");
                bad.insert(*generation);
                passed_over.push((*generation, error.to_string()));
            }
        }
    }
    let reasons: Vec<String> = passed_over.into_iter().map(|(_, reason)| reason).collect();
    Err(CheckpointError::NoneVerified(reasons.join("; ")))
}
