//! Reading of a snapshot file while the client sends it.

use std::io::{self, Read};

use axum::body::Body;
use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use spine_registry::{
    registry::Error,
    snapshot_file::{self, LoadedSnapshot},
};
use tokio::{sync::mpsc, time::timeout};

use crate::{error::Failure, limits};

/// Pieces of a body that wait to be read.
const PIECES_AHEAD: usize = 4;

/// Reads a snapshot file from a body, and verifies it. `bytes_max` bounds the body, and what it unpacks to.
pub(super) async fn read(mut body: Body, bytes_max: u64) -> Result<LoadedSnapshot, Failure> {
    let (pieces, received) = mpsc::channel(PIECES_AHEAD);
    let loading = tokio::task::spawn_blocking(move || {
        let input = PiecesReader { received, piece: Bytes::new() };
        snapshot_file::read_within(input, bytes_max, &mut |_| {})
    });
    let mut size = 0;
    let received = loop {
        let data = match timeout(limits::BODY_TIME_MAX, body.frame()).await {
            Ok(None) => break Ok(()),
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(Some(Err(error))) => break Err(Failure::BodyBroken(error.to_string())),
            Err(_) => break Err(Failure::BodyBroken("it took too long".into())),
        };
        size += data.len() as u64;
        if size > bytes_max {
            break Err(Failure::BodyTooLarge { size, limit: bytes_max });
        }
        // The reader ends early if the file is invalid. The rest is read and dropped, because a client that
        // is still sending would not read the error.
        let _ = pieces.send(data).await;
    };
    drop(pieces);
    let loaded = loading.await.map_err(|_| Error::ShuttingDown)?;
    received?;
    loaded.map_err(|error| Failure::bad_request(error.to_string()))
}

/// Pieces of a body as a file.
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
        let read = read(Body::from(body), limits::RESTORED_FILE_QUOTAS * quota).await;
        read.err().expect("no snapshot").to_string()
    }

    #[tokio::test]
    async fn a_file_that_is_too_long_or_foreign_is_refused() {
        let too_long = refusal(vec![0; 11], 5).await;
        assert_eq!(too_long, "Request body(11 bytes) too large, max size: 10 bytes");
        let foreign = refusal(vec![0x1f; 64 << 10], 1 << 20).await;
        assert!(foreign.contains("no snapshot file"), "{foreign}");
    }
}
