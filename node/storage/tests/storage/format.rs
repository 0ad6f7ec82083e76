//! Format of the log: its bytes stay the same, and no bytes make it panic when it is opened.

#![allow(clippy::unwrap_used)]

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use spine_fixtures::{
    disk::{Rng, SimDisk},
    segment::{seal_group, seal_header},
};
use spine_storage::{
    log::{LogEntry, LogError, LogHooks, LogStore, Position, Write},
    segment::{LogOptions, SegmentLogDirectory},
};

const SEGMENT: &str = "/log/0000000000000001.log";
const SALT: u64 = 0x0123_4567_89ab_cdef;

fn place(disk: &SimDisk) -> SegmentLogDirectory {
    SegmentLogDirectory {
        files: Arc::new(disk.clone()),
        dir: PathBuf::from("/log"),
        options: LogOptions { segment_bytes: 64 * 1024, spares: 0, ..LogOptions::default() },
        hooks: LogHooks::fatal(|_| {}),
    }
}

fn at(term: u64, index: u64) -> Position {
    Position { term, leader: 7, index }
}

/// A small log with every kind of record, in several groups.
fn example() -> SimDisk {
    let disk = SimDisk::new();
    let opened = place(&disk).create(Bytes::from_static(b"cluster 1, node 2"), SALT).unwrap();
    let (log, mut driver) = opened.driven(Arc::new(|| {})).unwrap();
    let entry = |term, index, payload: &'static [u8]| LogEntry {
        position: at(term, index),
        payload: Bytes::from_static(payload),
    };
    let groups = [
        vec![Write::Vote(Bytes::from_static(b"vote for 7")), Write::Truncate { after: None }],
        vec![
            Write::Append(vec![entry(1, 0, b"a"), entry(1, 1, b""), entry(2, 2, b"ccc")]),
            Write::Committed(at(1, 1)),
        ],
        vec![Write::Truncate { after: Some(at(1, 1)) }, Write::Append(vec![entry(3, 2, b"dd")])],
        vec![Write::Purge { up_to: at(1, 0) }],
    ];
    for group in groups {
        for write in group {
            log.submit(write, Box::new(|outcome| outcome.unwrap()));
        }
        assert!(driver.write().unwrap());
        driver.flush().unwrap();
    }
    driver.finish().unwrap();
    disk
}

/// Hexadecimal lines of 16 bytes each, without those that have only zeros.
fn dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (number, line) in bytes.chunks(16).enumerate() {
        if line.iter().any(|byte| *byte != 0) {
            writeln!(text, "{:06x} {}", number * 16, hex::encode(line)).unwrap();
        }
    }
    text
}

#[test]
fn the_format_stays_as_it_is() {
    let found = dump(&example().contents(Path::new(SEGMENT)).unwrap());
    assert_eq!(found, include_str!("../golden/segment_v1.hex"), "found:\n{found}");
}

#[test]
fn a_newer_format_is_refused_by_name() {
    let mut bytes = example().contents(Path::new(SEGMENT)).unwrap();
    bytes[12] = 9;
    seal_header(&mut bytes);
    assert!(matches!(open_anything(&bytes), Err(LogError::Format { found: 9, known: 1, .. })));
}

#[test]
fn a_header_whose_indexes_are_out_of_order_is_refused() {
    let open = |purged: Option<u64>, first: Option<u64>, last: Option<u64>| {
        let mut bytes = example().contents(Path::new(SEGMENT)).unwrap();
        bytes[4096..].fill(0);
        // Offsets of a flag, and of the index that belongs to it.
        for (index, flag, at) in [(purged, 89, 106), (last, 114, 131), (first, 139, 140)] {
            bytes[flag] = index.is_some().into();
            bytes[at..at + 8].copy_from_slice(&index.unwrap_or(0).to_le_bytes());
        }
        seal_header(&mut bytes);
        open_anything(&bytes)
    };
    assert_eq!(open(Some(5), None, Some(5)).unwrap(), 0);
    for wrong in [
        open(None, Some(10), Some(3)),
        open(None, Some(10), None),
        open(Some(5), None, None),
        open(Some(5), Some(5), Some(5)),
    ] {
        assert!(wrong.unwrap_err().to_string().contains("the segment header makes no sense"));
    }
}

/// Opens a log whose only segment has these bytes, and reads everything.
fn open_anything(bytes: &[u8]) -> Result<usize, LogError> {
    let disk = SimDisk::new();
    disk.put(Path::new(SEGMENT), bytes);
    let (log, mut driver) = place(&disk).open()?.driven(Arc::new(|| {}))?;
    let entries = log.read(0..u64::MAX, usize::MAX)?;
    driver.finish()?;
    Ok(entries.len())
}

#[test]
fn no_bytes_make_an_open_panic() {
    let whole = example().contents(Path::new(SEGMENT)).unwrap();
    assert_eq!(open_anything(&whole).unwrap(), 2);
    let mut sealed = whole.clone();
    seal_group(&mut sealed, 3 * 4096);
    assert!(sealed == whole, "wrong checksums would keep every change below from being read");
    let mut rng = Rng::new(3);
    let mut opened = 0;
    for _ in 0..4000 {
        let mut bytes = whole.clone();
        // Usually within bytes that have a meaning: headers, and the first bytes of each group.
        for _ in 0..=rng.below(4) {
            let block = rng.below(7) * 4096;
            let width = if rng.one_in(4) { 4096 } else { 200 };
            let at = usize::try_from(block + rng.below(width)).unwrap();
            bytes[at] = match rng.below(4) {
                0 => 0,
                1 => 0xff,
                2 => bytes[at] ^ (1 << rng.below(8)),
                _ => rng.next_u64().to_le_bytes()[0],
            };
        }
        seal_header(&mut bytes);
        for block in 1..7 {
            if !rng.one_in(8) {
                seal_group(&mut bytes, block * 4096);
            }
        }
        opened += usize::from(open_anything(&bytes).is_ok());
    }
    assert!(opened > 100, "some get through: {opened}");
    for _ in 0..200 {
        let length = usize::try_from(rng.below(20_000)).unwrap();
        let noise: Vec<u8> = (0..length).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
        assert!(open_anything(&noise).is_err());
    }
}
