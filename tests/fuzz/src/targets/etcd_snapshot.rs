//! Snapshot files of etcd. An input is one of these:
//!
//! | it begins with | each part is | added to it |
//! |---|---|---|
//! | zero | a page | the checksums of the meta pages, and the hash |
//! | anything else | a row: the number of its bucket, the length of its key, key and value | the database |

use std::io::{Cursor, Read};

use flate2::read::GzDecoder;
use prost::{Message, encoding::bytes};
use sha2::{Digest, Sha256};
use spine_core::{KeyRange, State, state::etcd_import::ImportedHistory};
use spine_etcd::snapshot_file::{self, EtcdFileError, ReadOptions};
use spine_etcd_proto::{authpb::Permission, mvccpb::KeyValue};

use crate::{
    bolt_writer::{self, PAGE_BYTES, Rows, Writer},
    input::{joined, packed, parts, unpacked},
    seeds, state,
};

const BUCKETS: [&str; 9] =
    ["other", "key", "meta", "lease", "auth", "authRoles", "authUsers", "cluster", "alarm"];

pub(crate) fn run(input: &[u8]) -> bool {
    let Some(mut file) = (if input.starts_with(&[0]) { file_of_pages(input) } else { file_of_rows(input) })
    else {
        return false;
    };
    let Some(state) = read(&file, ImportedHistory::Kept) else { return false };
    state::check_usable(&state);

    file.extend(Sha256::digest(&file));
    let newest = read(&file, ImportedHistory::Dropped).expect("the hash and less history are no obstacles");
    assert_eq!(newest.revision(), state.revision());
    assert!(newest.kv().rows(&KeyRange::all()).eq(state.kv().rows(&KeyRange::all())));
    true
}

fn read(file: &[u8], history: ImportedHistory) -> Option<State> {
    let options = ReadOptions { history, allows_missing_hash: true };
    let snapshot = snapshot_file::read(Cursor::new(file), options, &|_, _| {});
    assert!(!matches!(snapshot, Err(EtcdFileError::Io(_))), "it reads only within the file");
    snapshot.ok()?.content.state.ok()
}

fn file_of_pages(input: &[u8]) -> Option<Vec<u8>> {
    let page_bytes = usize::from(u16::from_le_bytes(*input.get(24..)?.first_chunk()?)).clamp(512, 4_096);
    let mut file = unpacked(input, page_bytes);
    for page in file.chunks_mut(page_bytes).take(2) {
        let checksum = bolt_writer::fnv_1a(&page[16..72]);
        page[72..80].copy_from_slice(&checksum.to_le_bytes());
    }
    Some(file)
}

fn file_of_rows(input: &[u8]) -> Option<Vec<u8>> {
    let mut rows = Vec::new();
    for part in parts(input) {
        let ([bucket, key_bytes], row) = part.split_first_chunk()?;
        let (key, value) = row.split_at_checked(usize::from(*key_bytes))?;
        rows.push((BUCKETS[usize::from(*bucket) % BUCKETS.len()], key, value));
    }
    Some(bolt_writer::file_of(&rows))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let rows = joined(rows());
    let mut writer = Writer::new();
    let leaves = [(); 2].map(|()| writer.leaf(&Rows::new(), false));
    let buckets = [("key", writer.branch(&leaves[..1])), ("meta", leaves[1])];
    let small = [writer.finish(&buckets), file_of_rows(&rows).unwrap()].map(|file| packed(&file, PAGE_BYTES));
    let real = seeds::files("node/dialects/etcd/tests/snapshots", "3.7.db.gz").into_iter().map(|gzip| {
        let mut file = Vec::new();
        GzDecoder::new(&gzip[..]).read_to_end(&mut file).unwrap();
        packed(&file[..file.len() - 32], 4_096)
    });
    real.chain(small).chain([rows]).collect()
}

/// Rows of every bucket.
fn rows() -> Vec<Vec<u8>> {
    let row = |bucket: &str, key: &[u8], value: &[u8]| {
        let bucket = BUCKETS.iter().position(|name| *name == bucket).unwrap();
        [&[bucket, key.len()].map(|number| u8::try_from(number).unwrap()), key, value].concat()
    };
    let at = |revision: i64| [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
    let change = |key: &'static str, create_revision, mod_revision, lease| {
        let (key, value) = (key.into(), "v".into());
        KeyValue { key, create_revision, mod_revision, version: 1, value, lease }.encode_to_vec()
    };
    let message = |fields: &[&[u8]]| {
        let mut message = Vec::new();
        (1..).zip(fields).for_each(|(tag, field)| bytes::encode(tag, &field.to_vec(), &mut message));
        message
    };
    let permission = Permission { key: "a".into(), range_end: "b".into(), ..Permission::default() };
    let password = b"$2a$10$FYrIKo4zMR42YMarQZM2ROz859waFcrU50gitYqrA301fT7j4rsHy";
    vec![
        row("key", &at(2), &change("a", 2, 2, 0)),
        row("key", &at(3), &change("a", 2, 3, 7)),
        row("key", &at(4), &change("b", 4, 4, 8)),
        row("key", &[&at(5)[..], b"t"].concat(), &change("b", 0, 0, 0)),
        row("meta", b"scheduledCompactRev", &at(2)),
        row("lease", &7_i64.to_be_bytes(), &[8, 7, 16, 60]),
        row("auth", b"authEnabled", &[1]),
        row("auth", b"authRevision", &9_u64.to_be_bytes()),
        row("authRoles", b"root", &message(&[b"root", &permission.encode_to_vec()])),
        row("authUsers", b"root", &message(&[b"root", password, b"root"])),
        row("cluster", b"clusterVersion", b"3.5.0"),
        row("alarm", &[8, 1, 16, 2], b""),
    ]
}
