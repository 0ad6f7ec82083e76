//! Opens the log in sled, and checks that all durable data is still there.
//!
//! sled recovers by itself, and doesn't report what it dropped. So its file is made durable as it is before
//! sled opens it, and then everything is read. The row with the state must belong to the group that the mark
//! names, or to a later one. Each entry that it covers must be there, complete and in order.

#![expect(clippy::disallowed_methods, reason = "sled works on the real disk alone")]

use std::{fmt, io, os::unix::fs::FileExt, path::Path, thread};

use bytes::Bytes;

use super::{
    Trees,
    mark::{MarkContent, MarkFile},
    rows::{self, FORMAT, StateRow},
};
use crate::{
    log::{
        LogEntry, LogError,
        record::{RECORD_HEADER_BYTES, Record, Summary},
        tail::Tail,
    },
    sled::db,
};

/// Bytes of sled's file that are rewritten at a time.
const SETTLE_BYTES: usize = 1024 * 1024;

/// Log that was found at open.
pub(super) struct RecoveredSledLog {
    pub(super) trees: Trees,
    pub(super) mark: MarkFile,
    pub(super) identity: Bytes,
    pub(super) state: StateRow,
    pub(super) tail: Tail,
    /// Index and length in bytes of each entry.
    pub(super) lengths: Vec<(u64, u64)>,
}

/// Opens and checks the log in `dir`, with sled's files in `sled_dir`. Everything that was found is durable
/// on return.
pub(super) fn recover(dir: &Path, sled_dir: &Path, tail_bytes: usize) -> Result<RecoveredSledLog, LogError> {
    let (mark, noted) = MarkFile::open(dir).map_err(LogError::io("read the log's mark"))?;
    let noted = noted.ok_or_else(|| damaged("the mark beside it can't be read"))?;
    if !noted.closed {
        settle(sled_dir).map_err(LogError::io("flush the log as found"))?;
    }
    let open = MarkContent { closed: false, ..noted };
    mark.note(open).and_then(|()| mark.flush()).map_err(LogError::io("write the log's mark"))?;
    let db = db::open(sled_dir, super::CACHE_BYTES).map_err(|error| damaged(&error))?;
    let trees = Trees::open(db).map_err(|error| damaged(&error))?;
    let identity = read_identity(&trees)?;
    let state = read_state(&trees)?;
    if state.sequence < noted.sequence {
        return Err(damaged(&format!(
            "it ends with group {}, and group {} had been flushed",
            state.sequence, noted.sequence
        )));
    }
    let (tail, lengths) = read_entries(&trees, &state.summary, tail_bytes)?;
    if let Some(committed) = state.summary.committed
        && !state.summary.reaches(committed.index)
    {
        let what = format!("it ends before the committed entry {}", committed.index);
        return Err(damaged(&what));
    }
    remove_behind(&trees, &state.summary)?;
    let blobs = db::blobs(sled_dir).map_err(LogError::io("look for sled's blobs"))?;
    if blobs > 0 {
        return Err(damaged(&format!("sled put {blobs} rows into files of their own")));
    }
    trees.db.flush().map_err(sled_failed("flush the log as found"))?;
    db::sync_tree(sled_dir).and_then(|()| db::sync(dir)).map_err(LogError::io("flush the log as found"))?;
    Ok(RecoveredSledLog { trees, mark, identity, state, tail, lengths })
}

/// Waits until no process uses sled's file, rewrites it with the same bytes, and flushes it. After a failed
/// flush, the operating system may treat pages as written that never reached the disk. A flush alone would
/// then succeed without writing them.
fn settle(sled_dir: &Path) -> io::Result<()> {
    let file = db::data_file(sled_dir)?;
    db::wait_until_closed(&file, &thread::sleep)?;
    let mut buffer = vec![0; SETTLE_BYTES];
    let mut offset = 0;
    loop {
        let read = file.read_at(&mut buffer, offset)?;
        if read == 0 {
            break;
        }
        file.write_all_at(&buffer[..read], offset)?;
        offset += read as u64;
    }
    db::sync_tree(sled_dir)
}

fn read_identity(trees: &Trees) -> Result<Bytes, LogError> {
    let row = db::guarded(|| trees.state.get(rows::IDENTITY_KEY)).map_err(|error| damaged(&error))?;
    match row.and_then(|row| rows::decode_identity(&row)) {
        Some((_, Some(identity))) => Ok(identity),
        Some((found, None)) => Err(LogError::Format { file: FILE.to_owned(), found, known: FORMAT }),
        None => Err(damaged("its identity can't be read")),
    }
}

fn read_state(trees: &Trees) -> Result<StateRow, LogError> {
    let row = db::guarded(|| trees.state.get(rows::STATE_KEY)).map_err(|error| damaged(&error))?;
    row.and_then(|row| StateRow::decode(&row)).ok_or_else(|| damaged("its state can't be read"))
}

/// Reads every valid entry. Returns the entries that are kept in memory, and the lengths of all.
fn read_entries(
    trees: &Trees,
    summary: &Summary,
    tail_bytes: usize,
) -> Result<(Tail, Vec<(u64, u64)>), LogError> {
    let mut tail = Tail::default();
    let mut lengths = Vec::new();
    let (Some(first), Some(last)) = (summary.first, summary.last) else {
        return Ok((tail, lengths));
    };
    // The invariants of the stream apply: in order, without gaps, and no term below the one before.
    let mut replayed = Summary::default();
    let mut rows = trees.entries.range(rows::first_key(first)..rows::first_key(last.index + 1));
    for index in first..=last.index {
        let entry = read_entry(&mut rows, index)?;
        let record = Record::Entry(entry.clone());
        replayed
            .step(&record)
            .map_err(|reason| damaged(&format!("entry {index} is impossible: {reason}")))?;
        lengths.push((index, (RECORD_HEADER_BYTES + entry.payload.len()) as u64));
        tail.push(entry);
        tail.evict(tail_bytes, u64::MAX);
    }
    if replayed.last != Some(last) {
        return Err(damaged("its last entry is another than it should be"));
    }
    Ok((tail, lengths))
}

fn read_entry(rows: &mut sled::Iter, index: u64) -> Result<LogEntry, LogError> {
    let mut failure = None;
    let entry = rows::decode_entry(index, || {
        db::guarded(|| rows.next().transpose()).unwrap_or_else(|error| {
            failure = Some(error);
            None
        })
    });
    match (entry, failure) {
        (Some(entry), _) => Ok(entry),
        (None, Some(error)) => Err(damaged(&error)),
        (None, None) => Err(damaged(&format!("entry {index} is missing or can't be read"))),
    }
}

/// Removes the rows after the last entry, which an interrupted group may have left.
fn remove_behind(trees: &Trees, summary: &Summary) -> Result<(), LogError> {
    let end = summary.next().unwrap_or(0);
    for key in trees.entries.range(rows::first_key(end)..).keys() {
        let key = key.map_err(sled_failed("read the log"))?;
        trees.entries.remove(key).map_err(sled_failed("remove what was cut off"))?;
    }
    Ok(())
}

const FILE: &str = "sled";

/// Creates the error for durable data that is missing or invalid.
pub(super) fn damaged(what: &str) -> LogError {
    LogError::Damaged { file: FILE.to_owned(), offset: 0, what: what.to_owned() }
}

/// Creates the error for a failed call of sled. It is final, like a failure of the disk.
pub(super) fn sled_failed<E: fmt::Display>(what: &'static str) -> impl FnOnce(E) -> LogError {
    move |error| LogError::io(what)(io::Error::other(error.to_string()))
}
