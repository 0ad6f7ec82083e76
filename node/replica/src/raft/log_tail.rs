//! Reads the log after a checkpoint, while Raft doesn't run.

use spine_core::{Command, RULES_MIN, codec};
use spine_storage::log::{LogEntry, LogError, LogStore};

use super::{Applied, wire};

/// Bytes of the log that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// Entries that follow a checkpoint. Blocks on the disk, and ends after an error.
pub(super) fn entries_after<'a>(
    checkpoint: &Applied,
    log: &'a dyn LogStore,
) -> impl Iterator<Item = Result<LogEntry, LogError>> + use<'a> {
    let mut next = checkpoint.position.map_or(0, |position| position.index + 1);
    let end = log.state().last.map_or(0, |last| last.index + 1);
    let batches = std::iter::from_fn(move || {
        let read = (next < end).then(|| log.read(next..end, READ_BYTES))?;
        next =
            read.as_ref().ok().and_then(|entries| entries.last()).map_or(end, |last| last.position.index + 1);
        Some(read)
    });
    batches.flat_map(|read| match read {
        Ok(entries) => entries.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    })
}

/// True if neither a checkpoint nor the log after it reaches [`RULES_MIN`]. Blocks on the disk.
pub(crate) fn awaits_migration(checkpoint: &Applied, log: &dyn LogStore) -> Result<bool, LogError> {
    if !checkpoint.state.awaits_migration() {
        return Ok(false);
    }
    for entry in entries_after(checkpoint, log) {
        // The replay reports an entry that can't be decoded.
        let entry = wire::commands_in(&entry?).and_then(|bytes| codec::decode_entry(bytes).ok());
        let mut requests = entry.iter().flat_map(|entry| &entry.requests);
        if requests.any(|request| matches!(request.command, Command::RulesRaise(RULES_MIN..))) {
            return Ok(false);
        }
    }
    Ok(true)
}
