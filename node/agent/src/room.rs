//! Memory for the bodies that the agent holds whole.
//!
//! A body counts from its first byte until its last clone is dropped, wherever it waits. Short ones don't count,
//! so that large ones delay no renewal and no report.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::AGENT_UNCOUNTED_BODY_BYTES_MAX;

/// Bytes that bodies may take together. Clones share them.
#[derive(Clone)]
pub(super) struct Room(Arc<Semaphore>);

/// Body that is being read. Its capacity counts in a [`Room`].
pub(super) struct Buffer {
    bytes: Vec<u8>,
    room: Room,
    share: Option<OwnedSemaphorePermit>,
}

impl Room {
    pub(super) fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// Waits for bytes, after those who have asked before.
    pub(super) async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        self.0.clone().acquire_many_owned(permits(bytes)).await.expect("it is never closed")
    }

    pub(super) fn buffer(&self) -> Buffer {
        Buffer { bytes: Vec::new(), room: self.clone(), share: None }
    }
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Grows to a capacity, if as much again stays free. So a few large bodies leave room for many smaller ones.
    pub(super) fn try_grow(&mut self, capacity: usize) -> bool {
        let missing = self.missing(capacity);
        if missing > 0 {
            let more = self.room.0.clone().try_acquire_many_owned(permits(missing)).ok();
            let Some(more) = more.filter(|_| self.room.0.available_permits() >= capacity) else {
                return false;
            };
            self.add(more);
        }
        self.bytes.reserve_exact(capacity.saturating_sub(self.len()));
        true
    }

    /// Grows to a capacity, once there is room. Buffers that wait while they hold room could block each other, so
    /// the caller asks for all that it may need.
    pub(super) async fn grow(&mut self, capacity: usize) {
        let missing = self.missing(capacity);
        if missing > 0 {
            let more = self.room.take(missing).await;
            self.add(more);
        }
        self.bytes.reserve_exact(capacity.saturating_sub(self.len()));
    }

    /// Appends a piece for which the buffer has grown.
    pub(super) fn push(&mut self, piece: &[u8]) {
        self.bytes.extend_from_slice(piece);
    }

    /// Ends the reading, and frees the spare capacity.
    pub(super) fn into_bytes(mut self) -> Bytes {
        self.bytes.shrink_to_fit();
        match &mut self.share {
            Some(share) if self.bytes.len() > AGENT_UNCOUNTED_BODY_BYTES_MAX => {
                drop(share.split(share.num_permits().saturating_sub(self.bytes.len())));
                Bytes::from_owner(self)
            }
            Some(_) | None => self.bytes.into(),
        }
    }

    fn missing(&self, capacity: usize) -> usize {
        let held = self.share.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if capacity > AGENT_UNCOUNTED_BODY_BYTES_MAX { capacity.saturating_sub(held) } else { 0 }
    }

    fn add(&mut self, mut more: OwnedSemaphorePermit) {
        if let Some(held) = self.share.take() {
            more.merge(held);
        }
        self.share = Some(more);
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("each body has a limit")
}
