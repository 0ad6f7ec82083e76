//! Snapshot files of Spine. An input is one of these:
//!
//! | it begins like | added to it |
//! |---|---|
//! | a snapshot file | the checksums of its frames |
//! | the tar file in an archive for Consul | gzip |
//! | anything else: each part is a row | their digest, and the file around them |

use std::io::{Read, Write};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use spine_core::{
    Index, State, WallTime,
    snapshot::{self, CHUNK_BYTES, Header, Proof},
};
use spine_registry::snapshot_file::{self, ArchiveMeta, ArchiveWriter, Head, Writer};

use crate::{
    input::{joined, parts},
    seeds, state,
};

pub(crate) fn run(input: &[u8]) -> bool {
    let file = if input.starts_with(b"SPINESNP") {
        with_checksums(input)
    } else if input.starts_with(b"meta.json") {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
        gzip.write_all(input).unwrap();
        gzip.finish().unwrap()
    } else {
        file_of(&parts(input))
    };
    let Ok(loaded) = snapshot_file::read(&file[..], &mut |_| {}) else { return false };
    assert_eq!((loaded.totals.file_bytes, loaded.header), (file.len() as u64, Header::of(&loaded.state)));
    state::check_usable(&loaded.state);
    true
}

fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut file = input.to_vec();
    let mut rest = file.get_mut(12..).unwrap_or_default();
    let mut number = 0_u64;
    while let Some([kind, a, b, c, d, checksum @ ..]) = rest.split_off_mut(..9)
        && let Some(body) = rest.split_off_mut(..u32::from_le_bytes([*a, *b, *c, *d]) as usize)
    {
        let sum = crc32c::crc32c(&[&[*kind][..], &number.to_le_bytes(), body].concat());
        checksum.copy_from_slice(&sum.to_le_bytes());
        number += 1;
    }
    file
}

fn file_of(rows: &[&[u8]]) -> Vec<u8> {
    let with_length = |row: &&[u8]| [&u32::try_from(row.len()).unwrap().to_le_bytes(), *row].concat();
    let stream: Vec<u8> = rows.iter().flat_map(with_length).collect();
    let empty = Header::of(&State::new());
    let mut proof = Proof::new(empty).unwrap();
    let header = proof.push(&stream).ok().and_then(|()| proof.computed_header());
    let mut writer = Writer::new(Vec::new(), &head(header.unwrap_or(empty))).unwrap();
    // Chunks end within rows.
    for chunk in stream.chunks(CHUNK_BYTES.min(1 + stream.len() / 3)) {
        writer.chunk(chunk).unwrap();
    }
    writer.finish().unwrap().1
}

fn head(header: Header) -> Head {
    Head { state: header.encode().into(), release: "0.5.0".into(), ..Head::default() }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = containers();
    for script in seeds::golden_bytes() {
        // A whole state begins with a row of table 0.
        seeds.extend(script.rows.iter().filter(|rows| rows[0][0] == 0).map(joined));
        if !script.entries.is_empty() {
            seeds.push(joined(rows_of(&state::after(&state::newest_level(&script.entries)).unwrap())));
        }
    }
    seeds
}

fn rows_of(state: &State) -> Vec<Vec<u8>> {
    let stream: Vec<u8> = snapshot::chunks(state).flatten().collect();
    let mut rest = &stream[..];
    let next_row = || {
        let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().unwrap());
        rest.split_off(..length as usize).map(<[u8]>::to_vec)
    };
    std::iter::from_fn(next_row).collect()
}

/// The empty state in a file for etcd's tools, and in an archive.
fn containers() -> Vec<Vec<u8>> {
    let head = head(Header::of(&State::new()));
    let chunk = snapshot::chunks(&State::new()).next().unwrap();
    let mut writer = Writer::new(Vec::new(), &head).unwrap();
    writer.chunk(&chunk).unwrap();
    let (file, hash) = writer.finish_for_etcd().unwrap();

    let state_bytes = chunk.len() as u64;
    let meta = ArchiveMeta { index: Index(0), term: 1, wall: WallTime(0), chunks: 1, state_bytes };
    let mut writer = ArchiveWriter::new(&head, &meta).unwrap();
    let archive = [writer.chunk(&chunk).unwrap(), writer.finish().unwrap()].concat();
    let mut tar = Vec::new();
    GzDecoder::new(&archive[..]).read_to_end(&mut tar).unwrap();
    vec![[&file[..], &hash].concat(), tar]
}
