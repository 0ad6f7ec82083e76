//! Segments of the log, and the entries in it. An input is one of these:
//!
//! | it begins like | each part is | added to it |
//! |---|---|---|
//! | a segment | a block; each segment header begins a file | all checksums |
//! | anything else | an entry, which is applied | nothing |

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use spine_storage::{
    files::{Files, Open},
    log::{LogEntry, LogHooks, LogStore, Position, Write},
    segment::{Driver, LogOptions, SegmentLog, SegmentLogDirectory},
};

use crate::{
    disk::SimDisk,
    input::{joined, packed, parts, unpacked},
    seeds,
    segment::{seal_group, seal_header},
    state,
};

const MAGIC: &[u8] = b"SPINELOG";
const BLOCK_BYTES: usize = 4_096;
const SEGMENT_BYTES: usize = 64 << 10;

pub(crate) fn run(input: &[u8]) -> bool {
    if input.starts_with(MAGIC) {
        return check_segments(&disk_with(&unpacked(input, BLOCK_BYTES)));
    }
    state::after(&parts(input)).inspect(state::check_usable).is_some()
}

/// Checks that a log that opens has its entries without a gap, takes another, and has them all at the next
/// open.
fn check_segments(disk: &SimDisk) -> bool {
    let newest = segments(disk).pop().unwrap();
    let Ok(opened) = directory(disk).open() else { return false };
    let (log, mut driver) = opened.driven(Arc::new(|| {})).unwrap();
    let mut entries = log.read(0..u64::MAX, usize::MAX).unwrap();
    let found = log.state();
    assert!(entries.windows(2).all(|pair| pair[0].position.index + 1 == pair[1].position.index));
    if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
        assert_eq!(found.last.map(|last| last.index), Some(last.position.index));
        assert!(found.purged.is_none_or(|purged| purged.index < first.position.index));
    }

    erase_after(disk, &newest, found.stream_bytes);
    let next = found.last.map_or(position(0), |last| Position { index: last.index + 1, ..last });
    let entry = LogEntry { position: next, payload: "next".into() };
    // The index may be the greatest that a log takes.
    if write(&log, &mut driver, Write::Append(vec![entry.clone()])) {
        entries.push(entry);
    }
    driver.finish().unwrap();
    let (log, _driver) = directory(disk).open().unwrap().driven(Arc::new(|| {})).unwrap();
    assert_eq!(log.read(0..u64::MAX, usize::MAX).unwrap(), entries);
    assert_eq!(log.state().vote, found.vote);
    true
}

/// Erases a segment from an offset of the stream on. A group of the input may have an epoch of the future,
/// which no disk has, and would then pass as a continuation of the log.
fn erase_after(disk: &SimDisk, segment: &Path, offset: u64) {
    let bytes = disk.contents(segment).unwrap();
    let stream_start = u64::from_le_bytes(*bytes[24..].first_chunk().unwrap());
    let file = disk.open(segment, Open::Existing).unwrap();
    file.set_len((offset - stream_start).min(bytes.len() as u64)).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
}

fn disk_with(blocks: &[u8]) -> SimDisk {
    let disk = SimDisk::new();
    let blocks: Vec<_> = blocks.chunks(BLOCK_BYTES).collect();
    for segment in blocks.chunk_by(|_, next| !next.starts_with(MAGIC)).take(4) {
        let mut file = segment.concat();
        seal_header(&mut file);
        for offset in (BLOCK_BYTES..file.len()).step_by(BLOCK_BYTES) {
            if file[offset..].starts_with(b"SPINEGRP") {
                seal_group(&mut file, offset);
            }
        }
        file.resize(file.len().max(SEGMENT_BYTES), 0);
        let generation = u64::from_le_bytes(*file[16..].first_chunk().unwrap());
        disk.put(Path::new(&format!("/log/{generation:016x}.log")), &file);
    }
    disk
}

fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let folder = Path::new("/log");
    let paths = disk.list(folder).unwrap().into_iter().map(|name| folder.join(name));
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
}

fn directory(disk: &SimDisk) -> SegmentLogDirectory {
    SegmentLogDirectory {
        files: Arc::new(disk.clone()),
        dir: "/log".into(),
        options: LogOptions { segment_bytes: SEGMENT_BYTES as u64, spares: 0, ..LogOptions::default() },
        hooks: LogHooks::fatal(|error| panic!("{error}")),
    }
}

/// Makes a write durable. Returns false if the log refuses it.
fn write(log: &SegmentLog, driver: &mut Driver, write: Write) -> bool {
    log.submit(write, Box::new(drop));
    let is_written = driver.write().unwrap();
    driver.flush().unwrap();
    is_written
}

fn position(index: u64) -> Position {
    Position { term: 1, leader: 7, index }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let scripts = seeds::golden_bytes();
    let entries = scripts.iter().flat_map(|script| script.entries.chunks(12));
    let mut seeds: Vec<_> = entries.map(|entries| joined(state::newest_level(entries))).collect();
    // The longer ones have several segments, and the first of them is recycled.
    seeds.extend([0, 1, 2, 3, 4, 5, 8, 9].map(written_log));
    seeds
}

/// Input for a log that has got every kind of write a number of times.
fn written_log(rounds: u64) -> Vec<u8> {
    let disk = SimDisk::new();
    let (log, mut driver) = directory(&disk).create("id".into(), 1).unwrap().driven(Arc::new(|| {})).unwrap();
    for first in (0..rounds).map(|round| 2 * round) {
        let entry = |index| LogEntry { position: position(index), payload: "entry".into() };
        for next in [
            Write::Vote(Bytes::from("vote")),
            Write::Append((first..first + 3).map(entry).collect()),
            Write::Committed(position(first)),
            Write::Truncate { after: Some(position(first + 1)) },
            Write::Purge { up_to: position(first / 2) },
        ] {
            write(&log, &mut driver, next);
        }
        driver.housekeep();
    }
    driver.finish().unwrap();
    let files: Vec<_> = segments(&disk).iter().map(|path| disk.contents(path).unwrap()).collect();
    packed(&files.concat(), BLOCK_BYTES)
}
