//! Restoring a snapshot file that a client sends. The file is read while it arrives.

use std::{
    fmt::Display,
    io::{self, Read},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt};
use spine_core::access::{Access, Need, Resource};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};

use crate::{
    Context, Error, Read as _, Registry, limits, restore,
    snapshot_file::{self, LoadedSnapshot, SnapshotReadError},
};

/// Pieces of a file that wait to be read.
const PIECES_AHEAD: usize = 4;

/// Restores the files that the clients of one API send, one at a time.
#[derive(Debug)]
pub struct SnapshotUploads(Semaphore);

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

impl Default for SnapshotUploads {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

impl SnapshotUploads {
    /// Restores a file. Nothing is read for a sender without the right, and nothing is changed unless the whole
    /// file is valid.
    pub async fn restore<E: Display>(
        &self,
        registry: &dyn Registry,
        cx: &Context,
        file: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), UploadError> {
        registry.consistent_view(cx).await?.require(Need::unnamed(Access::Write, Resource::Governance))?;
        let overloaded = |_| Error::Overloaded { what: "restores in progress".into(), limit: 1 };
        let _permit = self.0.try_acquire().map_err(overloaded)?;
        let saved = read(file, limits::RESTORED_FILE_QUOTAS * registry.status().state_quota).await?;
        Ok(restore::restore(registry, cx, Arc::new(saved.state)).await?)
    }
}

/// Reads a snapshot file, and verifies it. `bytes_max` bounds the file, and what it unpacks to.
async fn read<E: Display>(
    mut file: impl Stream<Item = Result<Bytes, E>> + Unpin,
    bytes_max: u64,
) -> Result<LoadedSnapshot, UploadError> {
    let (pieces, received) = mpsc::channel(PIECES_AHEAD);
    let loading = tokio::task::spawn_blocking(move || {
        let input = PiecesReader { received, piece: Bytes::new() };
        snapshot_file::read_within(input, bytes_max, &mut |_| {})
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
    Ok(loaded?)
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
    use super::*;

    async fn refusal(body: Vec<u8>, quota: u64) -> String {
        let file = futures::stream::iter([Ok::<_, io::Error>(Bytes::from(body))]);
        let read = read(file, limits::RESTORED_FILE_QUOTAS * quota).await;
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
