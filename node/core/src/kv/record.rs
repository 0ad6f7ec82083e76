//! Form in which the store keeps a version of a key: key, numbers and value in one allocation.
//!
//! The table, the history, the list of revisions and the change log all point to the same [`Record`]. Readers
//! get a [`KvRow`], which is made for them and shares the record's value. Snapshots and digests have the
//! encoding of a key and a `KvRow`, so this form is never stored and may change with any release.
//!
//! ```text
//! tombstone:  length of the key | key | revision
//! row:        length of the key | key | revision | parts | modify index | the parts that it has | value
//! ```
//!
//! Numbers have 7 bits in each byte. Most rows have none of the optional parts, and need about 10 bytes.

use std::{cmp::Ordering, fmt, sync::Arc};

use bytes::{Buf, Bytes};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::KvRow;
use crate::id::{Index, Key, LeaseId, Revision};

/// Part of a row that isn't the first version of its key: version, and revision and index of the creation.
const CHANGED: u8 = 1;
const FLAGS: u8 = 1 << 1;
const LEASE: u8 = 1 << 2;
const LOCK: u8 = 1 << 3;
const LOCK_INDEX: u8 = 1 << 4;

/// Room for all numbers of a record, in bytes.
const NUMBERS_BYTES: usize = 128;

/// Version of a key: its row, or a tombstone.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Record(Arc<[u8]>);

impl Record {
    /// Packs a row. Key and value are copied, so the record keeps no larger buffer alive.
    pub(crate) fn of_row(key: &[u8], row: &KvRow) -> Self {
        Self::pack(key, row, &row.value)
    }

    /// Record without a row. It marks a deletion, and stands for key and revision where only these count.
    pub(crate) fn tombstone(key: &[u8], revision: Revision) -> Self {
        Self(begin(key, revision, 0).into())
    }

    fn pack(key: &[u8], head: &KvRow, value: &[u8]) -> Self {
        let KvRow {
            value: _,
            flags,
            lease,
            lock,
            lock_index,
            create_revision,
            mod_revision,
            version,
            create_index,
            modify_index,
        } = *head;
        let mut bytes = begin(key, mod_revision, value.len());
        let parts = bytes.len();
        bytes.push(0);
        write_number(&mut bytes, modify_index.0);
        if (version, create_revision, create_index) != (1, mod_revision, modify_index) {
            bytes[parts] |= CHANGED;
            for number in [version, create_revision.0, create_index.0] {
                write_number(&mut bytes, number);
            }
        }
        for (part, number) in [(FLAGS, flags), (LOCK_INDEX, lock_index)] {
            if number != 0 {
                bytes[parts] |= part;
                write_number(&mut bytes, number);
            }
        }
        for (part, id) in [(LEASE, lease), (LOCK, lock)] {
            if let Some(id) = id {
                bytes[parts] |= part;
                bytes.extend_from_slice(&id.0.to_le_bytes());
            }
        }
        bytes.extend_from_slice(value);
        Self(bytes.into())
    }

    /// Key, and the bytes after it.
    #[inline]
    fn split(&self) -> (&[u8], &[u8]) {
        let mut rest = &self.0[..];
        let length = usize::try_from(read_number(&mut rest)).expect("it is the length of a slice");
        rest.split_at(length)
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.split().0
    }

    /// Copy of the key, which doesn't keep the value alive.
    pub(crate) fn to_key(&self) -> Key {
        Key::copy_from_slice(self.key())
    }

    /// Revision that wrote this version.
    pub(crate) fn revision(&self) -> Revision {
        Revision(read_number(&mut self.split().1))
    }

    #[inline]
    pub(super) fn cmp_keys(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }

    /// Order of versions: by key, then by revision.
    pub(super) fn cmp_versions(&self, other: &Self) -> Ordering {
        self.cmp_keys(other).then_with(|| self.revision().cmp(&other.revision()))
    }

    /// This record, unless it is a tombstone.
    pub(crate) fn if_row(&self) -> Option<&Self> {
        let mut rest = self.split().1;
        read_number(&mut rest);
        (!rest.is_empty()).then_some(self)
    }

    /// Record with the same key and revision, and without a row.
    pub(super) fn without_row(&self) -> Self {
        Self::tombstone(self.key(), self.revision())
    }

    /// Row with an empty value, and its value. This and the following methods are not for tombstones.
    pub(crate) fn head_and_value(&self) -> (KvRow, &[u8]) {
        let rest = &mut self.split().1;
        let mod_revision = Revision(read_number(rest));
        let parts = *rest.split_off_first().expect("the record is no tombstone");
        let has = |part| parts & part != 0;
        let modify_index = Index(read_number(rest));
        let (version, create_revision, create_index) = if has(CHANGED) {
            (read_number(rest), Revision(read_number(rest)), Index(read_number(rest)))
        } else {
            (1, mod_revision, modify_index)
        };
        let flags = if has(FLAGS) { read_number(rest) } else { 0 };
        let lock_index = if has(LOCK_INDEX) { read_number(rest) } else { 0 };
        let lease = has(LEASE).then(|| read_lease(rest));
        let lock = has(LOCK).then(|| read_lease(rest));
        let head = KvRow {
            value: Bytes::new(),
            flags,
            lease,
            lock,
            lock_index,
            create_revision,
            mod_revision,
            version,
            create_index,
            modify_index,
        };
        (head, rest)
    }

    /// Row with an empty value. It allocates nothing.
    pub(crate) fn head(&self) -> KvRow {
        self.head_and_value().0
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.head_and_value().1
    }

    /// True if the record has this row.
    pub(super) fn holds(&self, row: &KvRow) -> bool {
        self.if_row().map(Self::head_and_value).is_some_and(|(head, value)| {
            head == row.without_value() && (std::ptr::eq(value, &raw const *row.value) || row.value == value)
        })
    }

    /// Row whose value is a part of this record.
    pub(crate) fn row(&self) -> KvRow {
        let (mut row, value) = self.head_and_value();
        row.value = Bytes::from_owner(self.0.clone());
        row.value.advance(self.0.len() - value.len());
        row
    }

    /// Row in the form that readers get.
    pub(crate) fn shared_row(&self) -> Arc<KvRow> {
        Arc::new(self.row())
    }

    /// Key and row. Both are parts of this record, so the key shouldn't be kept longer than the row.
    pub(crate) fn key_and_row(&self) -> (Key, KvRow) {
        let (mut row, value) = self.head_and_value();
        row.value = Bytes::from_owner(self.0.clone());
        let key = row.value.slice_ref(self.key());
        row.value.advance(self.0.len() - value.len());
        (key, row)
    }

    /// Like [`key_and_row`](Self::key_and_row), in the form that readers get.
    pub(crate) fn entry(&self) -> (Key, Arc<KvRow>) {
        let (key, row) = self.key_and_row();
        (key, Arc::new(row))
    }

    /// Row in a form that is encoded as a [`KvRow`] is.
    pub(super) fn encoded_row(&self) -> EncodedRow<'_> {
        let (head, value) = self.head_and_value();
        EncodedRow {
            value: Slice(value),
            flags: head.flags,
            lease: head.lease,
            lock: head.lock,
            lock_index: head.lock_index,
            create_revision: head.create_revision,
            mod_revision: head.mod_revision,
            version: head.version,
            create_index: head.create_index,
            modify_index: head.modify_index,
        }
    }

    /// Number of structures and readers that point to this record.
    #[cfg(test)]
    pub(super) fn holders(&self) -> usize {
        Arc::strong_count(&self.0)
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.to_key(), self.revision(), self.if_row().map(Self::row)).fmt(f)
    }
}

/// [`KvRow`] that borrows its value. Encoding and decoding it allocate nothing.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct EncodedRow<'a> {
    #[serde(borrow)]
    value: Slice<'a>,
    flags: u64,
    lease: Option<LeaseId>,
    lock: Option<LeaseId>,
    lock_index: u64,
    create_revision: Revision,
    mod_revision: Revision,
    version: u64,
    create_index: Index,
    modify_index: Index,
}

impl EncodedRow<'_> {
    pub(super) fn pack(self, key: &[u8]) -> Record {
        let head = KvRow {
            value: Bytes::new(),
            flags: self.flags,
            lease: self.lease,
            lock: self.lock,
            lock_index: self.lock_index,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            create_index: self.create_index,
            modify_index: self.modify_index,
        };
        Record::pack(key, &head, self.value.0)
    }
}

/// Borrowed bytes that are encoded in one piece, as [`Bytes`] are.
#[derive(Clone, Copy)]
pub(crate) struct Slice<'a>(pub(crate) &'a [u8]);

impl Serialize for Slice<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Slice<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Self)
    }
}

/// Beginning of a record, with room for the rest.
fn begin(key: &[u8], revision: Revision, value_len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + NUMBERS_BYTES + value_len);
    write_number(&mut bytes, key.len() as u64);
    bytes.extend_from_slice(key);
    write_number(&mut bytes, revision.0);
    bytes
}

fn write_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

#[inline]
fn read_number(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = bytes[0];
        *bytes = &bytes[1..];
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

fn read_lease(bytes: &mut &[u8]) -> LeaseId {
    let (id, rest) = bytes.split_first_chunk().expect("the record has this part");
    *bytes = rest;
    LeaseId(u128::from_le_bytes(*id))
}

#[cfg(test)]
mod tests {
    use proptest::{option, prelude::*};

    use super::*;
    use crate::codec;

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![4 => 0..2_u64, 1 => 126..130_u64, 1 => Just(u64::MAX), 1 => any::<u64>()]
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_record_gives_back_its_key_and_row_and_their_encoding(
            key in prop::collection::vec(any::<u8>(), 0..200),
            value in prop::collection::vec(any::<u8>(), 0..4),
            numbers in prop::array::uniform7(number()),
            leases in prop::array::uniform2(option::of(any::<u128>().prop_map(LeaseId))),
        ) {
            let row = KvRow {
                value: value.into(),
                flags: numbers[0],
                lease: leases[0],
                lock: leases[1],
                lock_index: numbers[1],
                create_revision: Revision(numbers[2]),
                mod_revision: Revision(numbers[3]),
                version: numbers[4],
                create_index: Index(numbers[5]),
                modify_index: Index(numbers[6]),
            };
            let record = Record::of_row(&key, &row);
            assert_eq!(record.key_and_row(), (key.clone().into(), row.clone()));
            assert!(record.holds(&record.row()) && record.holds(&row));
            assert!(!record.holds(&KvRow { value: "other".into(), ..row }));
            let encoded = codec::encode_row(&row);
            assert_eq!(codec::encode_row(&record.encoded_row()), encoded);
            assert_eq!(codec::decode_borrowed::<EncodedRow<'_>>(&encoded).unwrap().pack(&key), record);
            let tombstone = record.without_row();
            assert_eq!((tombstone.cmp_versions(&record), tombstone.if_row()), (Ordering::Equal, None));
        }
    }
}
