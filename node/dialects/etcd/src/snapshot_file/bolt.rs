//! Reader of bbolt's format: named buckets, each a B+tree of pages. All numbers are little-endian.
//!
//! ```text
//! page            id u64, kind u16, elements u16, overflow pages u32, the elements, their keys and values
//! meta page       magic u32, format u32, page size u32, flags u32, root bucket, free list u64, pages u64,
//!                 transaction u64, FNV-1a of all these u64
//! branch element  position u32, key size u32, child u64
//! leaf element    flags u32, position u32, key size u32, value size u32
//! bucket          root page u64, sequence u64; if the root is 0, a leaf page follows inline
//! ```
//!
//! Pages 0 and 1 are meta pages. A position counts from the beginning of its element.
//!
//! Invariants, whatever the bytes: no page is read twice and no two rows share bytes, so the work is in
//! proportion to the file. Only one page is in memory, with the children of those above it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Seek, SeekFrom},
};

use bytes::Buf;

use super::EtcdFileError;
use crate::limits;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT: u32 = 2;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
/// Size of the fields of a meta page that its checksum covers.
const META_BYTES: usize = 56;

const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
/// Flag of a leaf element whose value is a bucket.
const BUCKET_FLAG: u32 = 1;

/// Description of the damage in a page or a row.
pub(super) type Damage = &'static str;

/// Source of a database.
pub(super) trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

/// An open database.
pub(super) struct Database<'a> {
    input: &'a mut dyn Input,
    meta: Meta,
    /// Buckets that haven't been scanned, by name.
    buckets: BTreeMap<Vec<u8>, Bucket>,
    visited: BTreeSet<u64>,
    progress: &'a dyn Fn(u64),
}

/// Content of a meta page.
#[derive(Clone, Copy)]
pub(super) struct Meta {
    pub(super) page_bytes: u64,
    /// Root page of the bucket that holds the other buckets.
    root: u64,
    pages: u64,
    transaction: u64,
}

enum Bucket {
    /// Root page.
    Tree(u64),
    /// A leaf page, and the number of the page in which it is stored.
    Inline(Vec<u8>, u64),
}

/// Element of a leaf.
#[derive(Clone, Copy)]
struct Row<'a> {
    page: u64,
    is_bucket: bool,
    key: &'a [u8],
    value: &'a [u8],
}

type Visitor<'a> = &'a mut dyn FnMut(Row<'_>) -> Result<(), Damage>;

impl<'a> Database<'a> {
    /// Reads the list of buckets. `progress` gets the bytes of all pages that have been read.
    pub(super) fn open(
        input: &'a mut dyn Input,
        meta: Meta,
        progress: &'a dyn Fn(u64),
    ) -> Result<Self, EtcdFileError> {
        let mut database = Self { input, meta, buckets: BTreeMap::new(), visited: BTreeSet::new(), progress };
        let mut buckets = BTreeMap::new();
        database.walk(&Bucket::Tree(meta.root), &mut |row| {
            let parts = row.value.split_at_checked(BUCKET_BYTES).filter(|_| row.is_bucket);
            let (mut header, inline) = parts.ok_or("a bucket is malformed")?;
            let bucket = match header.get_u64_le() {
                0 => Bucket::Inline(inline.to_vec(), row.page),
                root => Bucket::Tree(root),
            };
            buckets.insert(row.key.to_vec(), bucket);
            Ok(())
        })?;
        Ok(Self { buckets, ..database })
    }

    /// Names of the buckets that haven't been scanned.
    pub(super) fn unscanned(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.keys().map(Vec::as_slice)
    }

    /// Passes the keys and values of a bucket to `visit`, in key order. A missing bucket counts as empty.
    pub(super) fn scan(
        &mut self,
        name: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Damage>,
    ) -> Result<(), EtcdFileError> {
        let Some(bucket) = self.buckets.remove(name) else { return Ok(()) };
        self.walk(&bucket, &mut |row| {
            if row.is_bucket { Err("a bucket is within another") } else { visit(row.key, row.value) }
        })
    }

    fn walk(&mut self, bucket: &Bucket, visit: Visitor<'_>) -> Result<(), EtcdFileError> {
        // bbolt has no empty key, so every key is greater than this.
        let mut last = Vec::new();
        let mut in_order = |row: Row<'_>| {
            if row.key <= &last[..] {
                return Err("the keys are out of order");
            }
            row.key.clone_into(&mut last);
            visit(row)
        };
        match bucket {
            Bucket::Tree(root) => self.descend(*root, 1, &mut in_order),
            Bucket::Inline(leaf, page) => visit_leaf(leaf, *page, &mut in_order).map_err(damaged(*page)),
        }
    }

    fn descend(&mut self, id: u64, depth: usize, visit: Visitor<'_>) -> Result<(), EtcdFileError> {
        if depth > limits::BOLT_DEPTH_MAX {
            return Err(damaged(id)("the tree is deeper than any can be"));
        }
        let page = self.read_page(id)?;
        let (kind, elements) = elements(&page).map_err(damaged(id))?;
        if kind != BRANCH_PAGE {
            return visit_leaf(&page, id, visit).map_err(damaged(id));
        }
        let children: Vec<_> = elements.map(|element| (&element[8..]).get_u64_le()).collect();
        drop(page);
        if children.is_empty() {
            return Err(damaged(id)("a branch is empty"));
        }
        children.into_iter().try_for_each(|child| self.descend(child, depth + 1, visit))
    }

    /// Reads a page with its overflow pages.
    fn read_page(&mut self, id: u64) -> Result<Vec<u8>, EtcdFileError> {
        let Meta { page_bytes, pages, .. } = self.meta;
        if !(2..pages).contains(&id) {
            return Err(damaged(id)("a tree refers to this page, which it can't have"));
        }
        let mut header = [0; HEADER_BYTES];
        self.input.seek(SeekFrom::Start(id * page_bytes))?;
        self.input.read_exact(&mut header)?;
        if (&header[..]).get_u64_le() != id {
            return Err(damaged(id)("it has the number of another page"));
        }
        let length = 1 + u64::from((&header[12..]).get_u32_le());
        let bytes = usize::try_from(length * page_bytes).unwrap_or(usize::MAX);
        if bytes > limits::BOLT_PAGE_BYTES_MAX {
            return Err(damaged(id)("it is longer than any can be"));
        }
        if length > pages - id {
            return Err(damaged(id)("it reaches past the last page"));
        }
        if !(id..id + length).all(|part| self.visited.insert(part)) {
            return Err(damaged(id)("it is used twice"));
        }
        let mut page = vec![0; bytes];
        page[..HEADER_BYTES].copy_from_slice(&header);
        self.input.read_exact(&mut page[HEADER_BYTES..])?;
        (self.progress)(self.visited.len() as u64 * page_bytes);
        Ok(page)
    }
}

/// Reads the meta page of the last transaction, and checks that the file has all its pages.
///
/// bbolt falls back to the other meta page if one is damaged. That may lose a transaction without a word, so
/// both must be valid here.
pub(super) fn newest_meta(input: &mut dyn Input, file_bytes: u64) -> Result<Meta, EtcdFileError> {
    let mut read = |page: u64, offset: u64| {
        let mut bytes = [0; HEADER_BYTES + META_BYTES + 8];
        if file_bytes < offset + bytes.len() as u64 {
            return Err(EtcdFileError::CutOff(file_bytes));
        }
        input.seek(SeekFrom::Start(offset))?;
        input.read_exact(&mut bytes)?;
        decode_meta(&bytes[HEADER_BYTES..]).map_err(damaged(page))
    };
    let first = read(0, 0)?;
    let second = read(1, first.page_bytes)?;
    let newest = if second.transaction > first.transaction { second } else { first };
    if newest.pages > file_bytes / newest.page_bytes {
        return Err(EtcdFileError::CutOff(file_bytes));
    }
    Ok(newest)
}

fn decode_meta(bytes: &[u8]) -> Result<Meta, Damage> {
    let (mut fields, mut checksum) = bytes.split_at(META_BYTES);
    if fnv_1a(fields) != checksum.get_u64_le() || fields.get_u32_le() != MAGIC {
        return Err("its checksum is wrong");
    }
    if fields.get_u32_le() != FORMAT {
        return Err("the format of bbolt is unknown");
    }
    let page_bytes = u64::from(fields.get_u32_le());
    // bbolt takes the page size of the machine.
    if !page_bytes.is_power_of_two() || page_bytes < 512 {
        return Err("the size of pages is impossible");
    }
    let _flags = fields.get_u32_le();
    let [root, _sequence, _free_list, pages, transaction] = [(); 5].map(|()| fields.get_u64_le());
    Ok(Meta { page_bytes, root, pages, transaction })
}

fn fnv_1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Kind of a page, and its elements.
fn elements(page: &[u8]) -> Result<(u16, impl ExactSizeIterator<Item = &[u8]>), Damage> {
    let (header, body) = page.split_at_checked(HEADER_BYTES).ok_or("a page has no header")?;
    let mut fields = &header[8..];
    let (kind, count) = (fields.get_u16_le(), usize::from(fields.get_u16_le()));
    let elements = body.get(..count * ELEMENT_BYTES).ok_or("its elements reach past its end")?;
    Ok((kind, elements.chunks(ELEMENT_BYTES)))
}

fn visit_leaf(page: &[u8], id: u64, visit: Visitor<'_>) -> Result<(), Damage> {
    let (kind, elements) = elements(page)?;
    if kind != LEAF_PAGE {
        return Err("it is neither a branch nor a leaf");
    }
    // bbolt writes the rows one after the other. So a wrong size or number of elements shows, too.
    let mut rest = &page[HEADER_BYTES + elements.len() * ELEMENT_BYTES..];
    for (number, mut element) in elements.enumerate() {
        let is_bucket = element.get_u32_le() & BUCKET_FLAG != 0;
        let [position, key_bytes, value_bytes] = [(); 3].map(|()| element.get_u32_le() as usize);
        if position != page.len() - rest.len() - (HEADER_BYTES + number * ELEMENT_BYTES) {
            return Err("a row doesn't begin where the one before it ends");
        }
        let mut take = |bytes| rest.split_off(..bytes).ok_or("a row reaches past the end of its page");
        visit(Row { page: id, is_bucket, key: take(key_bytes)?, value: take(value_bytes)? })?;
    }
    Ok(())
}

fn damaged(page: u64) -> impl Fn(Damage) -> EtcdFileError {
    move |what| EtcdFileError::Damaged { page, what }
}
