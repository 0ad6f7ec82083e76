//! Bounds the bytes of the entries that wait in memory to be applied.
//!
//! openraft reads ahead by count: 64 entries at a start, later 1,024 or all that one message commits. An entry
//! may have megabytes. It only needs their positions and memberships, so entries beyond the bound are handed to
//! it without their commands. The state machine reads those again when their turn comes. They are still in the
//! log then, because only applied entries are purged.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use openraft::EntryPayload;

use super::types::{Payload, RaftEntry};
use crate::limits;

/// Bytes of commands that openraft has read, and that aren't applied yet.
#[derive(Debug, Default)]
pub(super) struct ReadAhead(AtomicUsize);

impl ReadAhead {
    /// Counts an entry, or removes its commands if there is no room for them.
    pub(super) fn admit(&self, mut entry: RaftEntry) -> RaftEntry {
        if let EntryPayload::Normal(Payload(commands)) = &mut entry.payload {
            let add = |bytes| Some(bytes + commands.len()).filter(|sum| *sum <= limits::READ_AHEAD_BYTES_MAX);
            if self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
                *commands = Bytes::new();
            }
        }
        entry
    }

    /// Subtracts the bytes of applied entries. Those of a start were never added.
    pub(super) fn release(&self, applied_bytes: usize) {
        let subtract = |bytes: usize| Some(bytes.saturating_sub(applied_bytes));
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
    }
}

/// Length of an entry's commands. `Some(0)` if they were removed, because encoded commands are never empty.
pub(super) fn command_bytes(entry: &RaftEntry) -> Option<usize> {
    match &entry.payload {
        EntryPayload::Normal(Payload(commands)) => Some(commands.len()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use spine_storage::log::Position;

    use super::*;
    use crate::raft::wire;

    #[test]
    fn entries_beyond_the_bound_lose_their_commands_until_others_are_applied() {
        const HALF: usize = limits::READ_AHEAD_BYTES_MAX / 2;
        let read_ahead = ReadAhead::default();
        let admit = |bytes| {
            let log_id = wire::log_id(Position { term: 1, leader: 0, index: 1 });
            let payload = EntryPayload::Normal(Payload(vec![1; bytes].into()));
            command_bytes(&read_ahead.admit(RaftEntry { log_id, payload })).unwrap()
        };
        assert_eq!([HALF, HALF, 1].map(admit), [HALF, HALF, 0]);
        read_ahead.release(HALF);
        assert_eq!([HALF + 1, HALF].map(admit), [0, HALF]);
    }
}
