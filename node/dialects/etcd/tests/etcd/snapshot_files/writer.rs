//! Writer of bbolt's format, for files that no etcd would write.

use std::collections::BTreeMap;

use bytes::BufMut;

pub(super) const PAGE_BYTES: usize = 512;

/// Rows of a bucket.
pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A database under construction. Its pages are numbered from 2 on.
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn new() -> Self {
        Self(vec![0; 2 * PAGE_BYTES])
    }

    /// Number of the next page.
    pub(super) fn next(&self) -> u64 {
        (self.0.len() / PAGE_BYTES) as u64
    }

    /// Appends a leaf, and returns its number.
    pub(super) fn leaf(&mut self, rows: &Rows, are_buckets: bool) -> u64 {
        let (mut elements, mut data) = (Vec::new(), Vec::new());
        for (key, value) in rows {
            let position = 16 * rows.len() - elements.len() + data.len();
            for field in [are_buckets.into(), position, key.len(), value.len()] {
                elements.put_u32_le(field.try_into().unwrap());
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        self.page(2, rows.len(), &[elements, data].concat())
    }

    /// Appends a branch, and returns its number.
    pub(super) fn branch(&mut self, children: &[u64]) -> u64 {
        let elements: Vec<_> =
            children.iter().flat_map(|child| [0, *child]).flat_map(u64::to_le_bytes).collect();
        self.page(1, children.len(), &elements)
    }

    fn page(&mut self, kind: u16, count: usize, body: &[u8]) -> u64 {
        let id = self.next();
        self.0.put_u64_le(id);
        self.0.put_u16_le(kind);
        self.0.put_u16_le(count.try_into().unwrap());
        self.0.put_u32_le(((15 + body.len()) / PAGE_BYTES).try_into().unwrap());
        self.0.put_slice(body);
        self.0.resize(self.0.len().next_multiple_of(PAGE_BYTES), 0);
        id
    }

    /// Returns the file without a hash. Each bucket is given with its root page.
    pub(super) fn finish(mut self, buckets: &[(&str, u64)]) -> Vec<u8> {
        let row =
            |(name, root): &(&str, u64)| (name.as_bytes().into(), [root.to_le_bytes(), [0; 8]].concat());
        let root = self.leaf(&buckets.iter().map(row).collect(), true);
        let mut meta = Vec::new();
        for field in [0xED0C_DAED, 2, PAGE_BYTES.try_into().unwrap(), 0] {
            meta.put_u32_le(field);
        }
        for field in [root, 0, u64::MAX, self.next(), 1] {
            meta.put_u64_le(field);
        }
        meta.put_u64_le(fnv_1a(&meta));
        for start in [16, PAGE_BYTES + 16] {
            self.0[start..][..meta.len()].copy_from_slice(&meta);
        }
        self.0
    }
}

/// Checksum of a meta page.
pub(super) fn fnv_1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(1_099_511_628_211);
    bytes.iter().fold(14_695_981_039_346_656_037, step)
}

/// File with these rows, each with its bucket. The buckets `key` and `meta` always exist.
pub(super) fn file_of(rows: &[(&str, &[u8], &[u8])]) -> Vec<u8> {
    let mut buckets = BTreeMap::from([("key", Rows::new()), ("meta", Rows::new())]);
    for (bucket, key, value) in rows {
        buckets.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
    }
    let mut writer = Writer::new();
    let roots: Vec<_> = buckets.iter().map(|(name, rows)| (*name, writer.leaf(rows, false))).collect();
    writer.finish(&roots)
}
