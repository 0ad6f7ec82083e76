//! Reads the rows of a closed sled database without sled.
//!
//! sled has no read-only mode. Opening a database writes to it, starts seven threads that never end, and fills
//! a cache that hardly obeys its limit. This reader changes nothing, and holds one leaf at a time. It knows
//! the format of sled 0.34, whose version is pinned:
//!
//! ```text
//! file      segments of 8 MiB, in any order
//! segment   CRC-32, position in sled's log, another position (20 bytes); then messages
//! message   CRC-32, kind, length, number of the segment, page; then the body
//! page      its last message of the kind NODE, and the messages of the kind LINK after that one
//! ```
//!
//! A page is a node of a B-link tree, and each link sets one row of it. Each leaf names the next one, so the
//! branches aren't needed. The database must have only its default tree, no removed rows and no blobs.
//!
//! A damaged message ends its segment, as in sled. Rows are then missing or outdated, which the caller must
//! notice. No input makes the reader panic or loop.

use std::{
    collections::{BTreeMap, btree_map},
    fs,
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::Path,
};

use bytes::{Buf, Bytes};

use super::db::SEGMENT_BYTES;

const SEGMENT: u64 = SEGMENT_BYTES as u64;
const SEGMENT_HEADER_BYTES: usize = 20;

/// Bytes that are read at a time while the messages are located.
const READ_BYTES: usize = 128 * 1024;

/// Kinds of messages. The others concern no row.
const NODE: u8 = 8;
const LINK: u8 = 10;

/// First byte of a link that sets a row, and of the content of a leaf.
const SET: u8 = 0;
const LEAF: u8 = 0;

/// Page of the leaf with the smallest keys. It is the first page of the tree, and keeps its number in splits.
const FIRST_LEAF: u64 = 2;

/// Key and value.
pub(super) type Row = (Vec<u8>, Bytes);

/// Reader of all rows of a database, in key order.
pub(super) struct RowReader {
    file: fs::File,
    /// Messages of the pages that weren't read yet: the node, then its links.
    pages: BTreeMap<u64, Vec<Body>>,
    /// Remaining rows of the current leaf.
    rows: btree_map::IntoIter<Vec<u8>, Bytes>,
    next_leaf: Option<u64>,
}

/// Location of the body of a message in the file.
#[derive(Clone, Copy)]
struct Body {
    offset: u64,
    bytes: usize,
}

impl RowReader {
    /// Opens the database in `dir`, and locates the messages of its pages.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let file = fs::File::open(dir.join("db"))?;
        let mut pages: BTreeMap<u64, Vec<Body>> = BTreeMap::new();
        let mut buffer = Vec::new();
        for (number, start) in segments(&file)? {
            let mut offset = start + SEGMENT_HEADER_BYTES as u64;
            (&file).seek(SeekFrom::Start(offset))?;
            let mut input = BufReader::with_capacity(READ_BYTES, (&file).take(start + SEGMENT - offset));
            while let Some(message) = Message::read(&mut input, number, &mut buffer)? {
                let body = Body { offset: offset + message.header_bytes, bytes: buffer.len() };
                offset = body.offset + body.bytes as u64;
                match (message.kind, pages.get_mut(&message.page)) {
                    (NODE, _) => drop(pages.insert(message.page, vec![body])),
                    (LINK, Some(bodies)) => bodies.push(body),
                    // A link without a node is outdated: sled has reused the segment of its node.
                    _ => {}
                }
            }
        }
        Ok(Self { file, pages, rows: btree_map::IntoIter::default(), next_leaf: Some(FIRST_LEAF) })
    }

    /// Returns the next row. `None` after the last one.
    pub(super) fn next_row(&mut self) -> io::Result<Option<Row>> {
        loop {
            if let Some(row) = self.rows.next() {
                return Ok(Some(row));
            }
            let Some(page) = self.next_leaf else { return Ok(None) };
            let leaf = self.read_leaf(page)?;
            self.rows = leaf.rows.into_iter();
            self.next_leaf = leaf.next;
        }
    }

    fn read_leaf(&mut self, page: u64) -> io::Result<Leaf> {
        let invalid = || io::Error::other(format!("page {page} can't be read"));
        // A page is read once, so leaves that form a circle end here.
        let mut bodies = self.pages.remove(&page).unwrap_or_default().into_iter();
        let node = self.read(bodies.next().ok_or_else(invalid)?)?;
        let mut leaf = Leaf::decode(node).ok_or_else(invalid)?;
        for link in bodies {
            leaf.apply(self.read(link)?).ok_or_else(invalid)?;
        }
        Ok(leaf)
    }

    fn read(&self, body: Body) -> io::Result<Bytes> {
        let mut bytes = vec![0; body.bytes];
        self.file.read_exact_at(&mut bytes, body.offset)?;
        Ok(bytes.into())
    }
}

/// Returns the offsets of the valid segments by their numbers, which is the order in which they were written.
fn segments(file: &fs::File) -> io::Result<BTreeMap<u64, u64>> {
    let mut found = BTreeMap::new();
    let last = file.metadata()?.len().saturating_sub(SEGMENT_HEADER_BYTES as u64);
    for start in (0..last).step_by(SEGMENT_BYTES) {
        let mut header = [0; SEGMENT_HEADER_BYTES];
        file.read_exact_at(&mut header, start)?;
        let mut fields = &header[..];
        // sled inverts these numbers, so that zeros are no valid header.
        if !fields.get_u32_le() == crc32fast::hash(fields) {
            found.insert((fields.get_u64_le() ^ (u64::MAX >> 1)) / SEGMENT, start);
        }
    }
    Ok(found)
}

/// Header of a message.
struct Message {
    kind: u8,
    page: u64,
    header_bytes: u64,
}

impl Message {
    /// Reads the next message of the segment `segment`, and its body into `body`. `None` if there is no valid
    /// one.
    fn read(input: &mut impl Read, segment: u64, body: &mut Vec<u8>) -> io::Result<Option<Self>> {
        match Self::read_whole(input, segment, body) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read,
        }
    }

    fn read_whole(input: &mut impl Read, segment: u64, body: &mut Vec<u8>) -> io::Result<Option<Self>> {
        // The checksum, the kind, and three numbers of at most 9 bytes.
        let mut header = [0; 32];
        let mut end = 5;
        input.read_exact(&mut header[..end])?;
        for _ in 0..3 {
            input.read_exact(&mut header[end..=end])?;
            let number_end = end + number_bytes(header[end]);
            input.read_exact(&mut header[end + 1..number_end])?;
            end = number_end;
        }
        let mut fields = &header[..end];
        let checksum = fields.get_u32_le();
        let kind = fields.get_u8();
        let mut next = || get_number(&mut fields);
        let (Some(bytes), Some(written_in), Some(page)) = (next(), next(), next()) else { return Ok(None) };
        // A segment that was reused may end with messages of its earlier use.
        let Some(bytes) = usize::try_from(bytes).ok().filter(|_| bytes < SEGMENT && written_in == segment)
        else {
            return Ok(None);
        };
        body.resize(bytes, 0);
        input.read_exact(body)?;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(&header[4..end]);
        Ok((!checksum == hasher.finalize()).then_some(Self { kind, page, header_bytes: end as u64 }))
    }
}

/// Leaf of the tree.
struct Leaf {
    /// Beginning of all its keys. sled stores the keys without it.
    prefix: Bytes,
    rows: BTreeMap<Vec<u8>, Bytes>,
    next: Option<u64>,
}

impl Leaf {
    fn decode(mut node: Bytes) -> Option<Self> {
        let next = Some(get_number(&mut node)?).filter(|page| *page != 0);
        let _merging_child = get_number(&mut node)?;
        let _is_merging = node.try_get_u8().ok()?;
        let prefix_bytes = usize::from(node.try_get_u8().ok()?);
        let lower_bound = get_bytes(&mut node)?;
        let _upper_bound = get_bytes(&mut node)?;
        if node.try_get_u8().ok()? != LEAF || prefix_bytes > lower_bound.len() {
            return None;
        }
        let mut leaf = Self { prefix: lower_bound.slice(..prefix_bytes), rows: BTreeMap::new(), next };
        let keys: Option<Vec<Bytes>> = (0..get_number(&mut node)?).map(|_| get_bytes(&mut node)).collect();
        for key in keys? {
            leaf.set(&key, get_bytes(&mut node)?);
        }
        Some(leaf)
    }

    fn apply(&mut self, mut link: Bytes) -> Option<()> {
        link.try_get_u8().ok().filter(|kind| *kind == SET)?;
        let key = get_bytes(&mut link)?;
        self.set(&key, get_bytes(&mut link)?);
        Some(())
    }

    fn set(&mut self, key: &[u8], value: Bytes) {
        self.rows.insert([&self.prefix, key].concat(), value);
    }
}

/// Length of a number in sled's encoding, by its first byte.
fn number_bytes(first: u8) -> usize {
    match first {
        0..=240 => 1,
        241..=248 => 2,
        249 => 3,
        250.. => usize::from(first) - 246,
    }
}

fn get_number(input: &mut impl Buf) -> Option<u64> {
    let first = input.try_get_u8().ok()?;
    Some(match first {
        0..=240 => u64::from(first),
        241..=248 => 240 + 256 * u64::from(first - 241) + u64::from(input.try_get_u8().ok()?),
        249 => 2288 + u64::from(input.try_get_u16().ok()?),
        250.. => input.try_get_uint_le(number_bytes(first) - 1).ok()?,
    })
}

/// Takes a length and that many bytes.
fn get_bytes(input: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(get_number(input)?).ok()?;
    (length <= input.len()).then(|| input.split_to(length))
}
