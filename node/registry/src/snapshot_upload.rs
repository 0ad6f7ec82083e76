//! Restoring a snapshot file that a client sends.
//!
//! The file is unpacked and verified while it arrives, and the rows that the restore takes go into a
//! [spool](crate::spool). The restore reads them from there.

use std::{
    fmt::Display,
    io::{self, Read},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt};
use spine_core::{
    access::{Access, Need, Resource},
    snapshot::{Proof, RestoreError},
    state::restore_plan::{PlanError, RowStore, SavedState, Survey},
};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    Context, Error, Read as _, Registry, limits, restore,
    snapshot_file::{self, ChunkSink, SnapshotReadError},
    spool::Spool,
};

/// Pieces of a file that wait to be read.
const PIECES_AHEAD: usize = 4;
/// Bytes that are read from the spool at once. Rows of the catalog are read from several places in turn.
const READ_BYTES: usize = 4 << 10;

/// Reason for which a file wasn't restored. Only [`Error::Unknown`] may have changed anything.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The file didn't arrive.
    #[error("the snapshot file didn't arrive: {0}")]
    Broken(String),
    /// The file is too long.
    #[error("the snapshot file has more than {limit} bytes")]
    TooLarge {
        /// Bytes that have arrived.
        size: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// The file is no complete snapshot.
    #[error(transparent)]
    Invalid(#[from] SnapshotReadError),
    /// The registry refused or failed.
    #[error(transparent)]
    Registry(#[from] Error),
}

/// Restores a file. Nothing is read for a sender without the right, and nothing is changed unless the whole file
/// is valid and fits. Without `is_partial`, a file of another cluster is refused if this one lacks its credentials or
/// secrets. Once the file has arrived, the restore goes on even if the future is dropped.
pub async fn restore<E: Display>(
    registry: Arc<dyn Registry>,
    cx: &Context,
    file: impl Stream<Item = Result<Bytes, E>> + Unpin,
    is_partial: bool,
) -> Result<(), UploadError> {
    registry.consistent_view(cx).await?.require(Need::unnamed(Access::Write, Resource::Governance))?;
    let spool = registry.hub().spools().take()?;
    let survey = Survey::new(&registry.hub().newest(), registry.state_capacity());
    let status = registry.status();
    let Upload { saved, cluster, left_out } =
        read(file, limits::RESTORED_FILE_QUOTAS * status.state_quota, survey, spool).await?;
    if !is_partial && *cluster != *status.cluster_id && !left_out.is_empty() {
        return Err(Error::Unsafe(format!(
            "the snapshot is of another cluster, and this restore would leave out its {}. `spine restore` and `spine snapshot \
             restore` bring everything back. For keys, services and config entries alone, ask for a partial restore \
             (PUT /v1/snapshot?partial)",
            left_out.join(", ")
        ).into()).into());
    }
    let cx = cx.clone();
    // A client that disconnects must leave no mixture. The task ends with the restore, or with the server.
    let restoring = tokio::spawn(async move { restore::restore_rows(&*registry, &cx, saved).await });
    let ended = |_| Error::ShuttingDown.after_write(restore::PARTLY_RESTORED);
    Ok(restoring.await.map_err(ended)??)
}

/// File that has arrived.
struct Upload {
    saved: SavedState,
    cluster: String,
    left_out: Vec<&'static str>,
}

/// Reads a snapshot file into a spool, and verifies it. `bytes_max` bounds the file, and what it unpacks to.
async fn read<E: Display>(
    mut file: impl Stream<Item = Result<Bytes, E>> + Unpin,
    bytes_max: u64,
    survey: Survey,
    spool: Spool,
) -> Result<Upload, UploadError> {
    let (pieces, received) = mpsc::channel(PIECES_AHEAD);
    let loading = tokio::task::spawn_blocking(move || {
        let input = PiecesReader { received, piece: Bytes::new() };
        let begin = |header| Ok(Spooling { proof: Proof::new(header)?, survey, spool: Ok(spool) });
        snapshot_file::scan(input, bytes_max, &mut |_| {}, begin)
    });
    let mut size = 0;
    let received = loop {
        let data = match timeout(limits::BODY_TIME_MAX, file.next()).await {
            Ok(None) => break Ok(()),
            Ok(Some(Ok(data))) => data,
            Ok(Some(Err(error))) => break Err(UploadError::Broken(error.to_string())),
            Err(_) => break Err(UploadError::Broken("it took too long".into())),
        };
        size += data.len() as u64;
        if size > bytes_max {
            break Err(UploadError::TooLarge { size, limit: bytes_max });
        }
        // The reader ends early if the file is invalid. The rest is read and dropped, because a client that
        // is still sending would not read the error.
        let _ = pieces.send(data).await;
    };
    drop(pieces);
    let loaded = loading.await.map_err(|_| Error::ShuttingDown)?;
    received?;
    let loaded = loaded?;
    let (saved, left_out) = loaded.content?;
    Ok(Upload { saved, cluster: loaded.head.cluster, left_out })
}

/// Verifies chunks, and writes the rows that a restore takes into a spool.
struct Spooling {
    proof: Proof,
    survey: Survey,
    /// After a failed write, its error. The file is then gone, and its space is free again.
    spool: Result<Spool, Error>,
}

impl ChunkSink for Spooling {
    type Content = Result<(SavedState, Vec<&'static str>), Error>;

    fn push(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let mut picked = Vec::new();
        self.proof.push_rows(chunk, |row| self.survey.add(row, &mut picked))?;
        if let Ok(spool) = &mut self.spool
            && let Err(error) = spool.append(&picked)
        {
            self.spool = Err(error);
        }
        Ok(())
    }

    fn finish(self) -> Result<Self::Content, RestoreError> {
        self.proof.finish()?;
        let rows = |spool| Box::new(SpooledRows { spool, buffer: Vec::new(), buffered_at: 0 });
        let left_out = self.survey.left_out();
        Ok(self.spool.map(|spool| (self.survey.finish(rows(spool)), left_out)))
    }
}

/// Rows in a spool, with the bytes that were read last.
struct SpooledRows {
    spool: Spool,
    buffer: Vec<u8>,
    buffered_at: u64,
}

impl SpooledRows {
    fn buffered(&self, offset: u64, length: usize) -> Option<&[u8]> {
        let at = usize::try_from(offset.checked_sub(self.buffered_at)?).ok()?;
        self.buffer.get(at..at + length)
    }
}

impl RowStore for SpooledRows {
    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<(), PlanError> {
        if self.buffered(offset, buffer.len()).is_none() {
            let mut bytes = vec![0; buffer.len().max(READ_BYTES)];
            let read = self.spool.read_at(&mut bytes, offset);
            bytes.truncate(read.map_err(|error| PlanError::Unreadable(error.to_string()))?);
            (self.buffer, self.buffered_at) = (bytes, offset);
        }
        let bytes = self.buffered(offset, buffer.len());
        buffer.copy_from_slice(bytes.ok_or_else(|| PlanError::Unreadable("their file ends early".into()))?);
        Ok(())
    }
}

/// Pieces as a file.
struct PiecesReader {
    received: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for PiecesReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.received.blocking_recv() {
                Some(piece) => self.piece = piece,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use spine_core::State;

    use super::*;
    use crate::spool::Spools;

    async fn refusal(body: Vec<u8>, quota: u64) -> String {
        let file = futures::stream::iter([Ok::<_, io::Error>(Bytes::from(body))]);
        let (survey, spool) = (Survey::new(&State::new(), None), Spools::default().take().unwrap());
        let read = read(file, limits::RESTORED_FILE_QUOTAS * quota, survey, spool).await;
        read.err().expect("no snapshot").to_string()
    }

    #[tokio::test]
    async fn a_file_that_is_too_long_or_foreign_is_refused() {
        let too_long = refusal(vec![0; 11], 5).await;
        assert_eq!(too_long, "the snapshot file has more than 10 bytes");
        let foreign = refusal(vec![0x1f; 64 << 10], 1 << 20).await;
        assert!(foreign.contains("no snapshot file"), "{foreign}");
    }
}
