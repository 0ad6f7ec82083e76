//! Encoding of the log's rows. Does no I/O, and no input makes it panic.
//!
//! ```text
//! tree "state"     0          format, identity; written once
//!                  1          number of the last whole group, end of the stream, vote, committed, purged, first, last
//! tree "entries"   index, n   the nth piece of an entry's payload; before the first: its term, leader and length
//! ```
//!
//! Each row begins with a CRC-32C over its key and the rest of the row. From the second piece of an entry on,
//! it also covers the entry's term and leader. So pieces that are left of a longer entry, which was replaced,
//! don't pass as pieces of the new one.

use bytes::{Buf, BufMut, Bytes};

use crate::log::{
    IDENTITY_BYTES_MAX, LogEntry, Position,
    record::{INDEX_MAX, Summary, get_bytes, put_bytes},
};

/// Format that this code writes, and the newest one that it reads.
pub(super) const FORMAT: u32 = 1;

/// Maximum bytes of an entry's payload in one row. sled keeps up to 16 rows in a page, and a page must be far
/// shorter than a quarter of its segment.
pub(super) const PIECE_BYTES: usize = 60 * 1024;

pub(super) const IDENTITY_KEY: &[u8] = &[0];
pub(super) const STATE_KEY: &[u8] = &[1];

/// Key and value of a row in sled.
pub(super) type SledRow = (Vec<u8>, Vec<u8>);

/// State of the log without the entries themselves, as it is stored in its row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StateRow {
    /// Number of the group that it belongs to. All groups up to this one are complete.
    pub(super) sequence: u64,
    /// Length of the stream in bytes.
    pub(super) stream_end: u64,
    pub(super) summary: Summary,
}

impl StateRow {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.put_u64_le(self.sequence);
        out.put_u64_le(self.stream_end);
        self.summary.put(&mut out);
        with_checksum(STATE_KEY, &[], out)
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut rest = verified(STATE_KEY, &[], row)?;
        Some(Self {
            sequence: rest.try_get_u64_le().ok()?,
            stream_end: rest.try_get_u64_le().ok()?,
            summary: Summary::get(&mut rest)?,
        })
    }
}

pub(super) fn encode_identity(identity: &[u8]) -> Vec<u8> {
    let mut out = vec![0; 4];
    out.put_u32_le(FORMAT);
    put_bytes(&mut out, identity);
    with_checksum(IDENTITY_KEY, &[], out)
}

/// Decodes the format and the identity. The identity is `None` if the format is another one than [`FORMAT`].
pub(super) fn decode_identity(row: &[u8]) -> Option<(u32, Option<Bytes>)> {
    let mut rest = verified(IDENTITY_KEY, &[], row)?;
    let format = rest.try_get_u32_le().ok()?;
    if format != FORMAT {
        return Some((format, None));
    }
    Some((format, Some(get_bytes(&mut rest, IDENTITY_BYTES_MAX)?)))
}

/// Returns the key of an entry's first row. The rows of the entry before it are all smaller.
pub(super) fn first_key(index: u64) -> [u8; 10] {
    key(index, 0)
}

fn key(index: u64, piece: u16) -> [u8; 10] {
    let mut key = [0; 10];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&piece.to_be_bytes());
    key
}

/// Encodes an entry as rows.
pub(super) fn encode_entry(entry: &LogEntry) -> impl Iterator<Item = SledRow> + '_ {
    let Position { term, leader, index } = entry.position;
    let pieces = entry.payload.len().div_ceil(PIECE_BYTES).max(1);
    (0..pieces).map(move |number| {
        let begin = number * PIECE_BYTES;
        let piece = &entry.payload[begin..entry.payload.len().min(begin + PIECE_BYTES)];
        let mut out = Vec::with_capacity(24 + piece.len());
        out.put_u32_le(0);
        if number == 0 {
            out.put_u64_le(term);
            out.put_u64_le(leader);
            out.put_u32_le(
                u32::try_from(entry.payload.len()).expect("bounded at submission, far below 4 GiB"),
            );
        }
        out.put_slice(piece);
        let key = key(index, u16::try_from(number).expect("bounded at submission, far below 2 GiB"));
        let row = with_checksum(&key, &owner(number, entry.position), out);
        (key.to_vec(), row)
    })
}

/// Decodes the entry at `index`. `next` returns its rows in the order of their keys. `None` if they don't
/// form a valid entry.
pub(super) fn decode_entry<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    index: u64,
    mut next: impl FnMut() -> Option<(K, V)>,
) -> Option<LogEntry> {
    let (found, row) = next()?;
    if found.as_ref() != key(index, 0) || index >= INDEX_MAX {
        return None;
    }
    let mut rest = verified(found.as_ref(), &[], row.as_ref())?;
    let position = Position { term: rest.try_get_u64_le().ok()?, leader: rest.try_get_u64_le().ok()?, index };
    let length = usize::try_from(rest.try_get_u32_le().ok()?).ok()?;
    if rest.len() != length.min(PIECE_BYTES) {
        return None;
    }
    if rest.len() == length {
        return Some(LogEntry { position, payload: Bytes::copy_from_slice(rest) });
    }
    // The buffer grows with the pieces that are found, so that an invalid length takes no memory.
    let mut payload = rest.to_vec();
    let mut number = 1;
    while payload.len() < length {
        let (found, row) = next()?;
        if found.as_ref() != key(index, u16::try_from(number).ok()?) {
            return None;
        }
        let piece = verified(found.as_ref(), &owner(number, position), row.as_ref())?;
        if piece.len() != (length - payload.len()).min(PIECE_BYTES) {
            return None;
        }
        payload.extend_from_slice(piece);
        number += 1;
    }
    Some(LogEntry { position, payload: payload.into() })
}

/// Returns the data that the checksum of a piece covers besides its key and content. The first piece contains
/// term and leader itself. The others are bound to them by the checksum.
fn owner(number: usize, position: Position) -> Vec<u8> {
    let mut owner = Vec::new();
    if number > 0 {
        owner.put_u64_le(position.term);
        owner.put_u64_le(position.leader);
    }
    owner
}

/// Writes the checksum into the first four bytes of `row`.
fn with_checksum(key: &[u8], owner: &[u8], mut row: Vec<u8>) -> Vec<u8> {
    let checksum = checksum(key, owner, &row[4..]);
    row[..4].copy_from_slice(&checksum.to_le_bytes());
    row
}

/// Returns the content after the checksum of `row`, if the checksum is right.
fn verified<'a>(key: &[u8], owner: &[u8], row: &'a [u8]) -> Option<&'a [u8]> {
    let (found, rest) = row.split_first_chunk()?;
    (u32::from_le_bytes(*found) == checksum(key, owner, rest)).then_some(rest)
}

fn checksum(key: &[u8], owner: &[u8], rest: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(key), owner), rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, length: usize) -> LogEntry {
        let position = Position { term, leader: 3, index: 9 };
        LogEntry { position, payload: (0..length).map(|n| u8::try_from(n % 251).unwrap()).collect() }
    }

    fn decoded(rows: &[SledRow]) -> Option<LogEntry> {
        let mut rows = rows.iter().cloned();
        decode_entry(9, || rows.next())
    }

    #[test]
    fn entries_of_every_length_survive_their_rows() {
        for length in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 5 * PIECE_BYTES] {
            let entry = entry(1, length);
            let rows: Vec<SledRow> = encode_entry(&entry).collect();
            assert!(rows.iter().all(|(_, row)| row.len() <= 64 * 1024));
            assert_eq!(decoded(&rows), Some(entry), "{length}");
        }
    }

    #[test]
    fn a_piece_that_is_damaged_missing_or_of_another_entry_is_noticed() {
        let rows: Vec<SledRow> = encode_entry(&entry(2, 3 * PIECE_BYTES)).collect();
        for number in 0..rows.len() {
            let mut damaged = rows.clone();
            let last = damaged[number].1.len() - 1;
            damaged[number].1[last] ^= 1;
            assert_eq!(decoded(&damaged), None);
            let mut missing = rows.clone();
            missing.remove(number);
            assert_eq!(decoded(&missing), None);
        }
        let mut mixed: Vec<SledRow> = encode_entry(&entry(1, 3 * PIECE_BYTES)).collect();
        mixed[0] = rows[0].clone();
        assert_eq!(decoded(&mixed), None, "the first piece is of another term");
    }

    #[test]
    fn the_state_survives_its_row_and_damage_is_noticed() {
        let state = StateRow {
            sequence: 7,
            stream_end: 1 << 40,
            summary: Summary {
                vote: Some(Bytes::from_static(b"vote")),
                committed: Some(entry(1, 0).position),
                purged: None,
                first: Some(4),
                last: Some(entry(2, 0).position),
            },
        };
        let row = state.encode();
        assert_eq!(StateRow::decode(&row), Some(state));
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 4;
            assert_eq!(StateRow::decode(&damaged), None, "byte {at}");
        }
    }
}
