//! Encoding of the state as rows, for digests and snapshots.
//!
//! Each row consists of a table's number, a key and a value. Derived indexes are left out: they are rebuilt
//! from the rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{State, settings::ClusterSettings, tables::TableNumber};
use crate::{
    access::Governance,
    change_log::ChangeLog,
    codec::{self, DecodeError},
    deadline::DeadlineKey,
    dedup::Session,
    id::{Index, Revision, SessionId},
    kv::{Deletion, DeletionRow},
    limits,
    snapshot::{Header, SNAPSHOT_FORMAT},
    table::{Table, row_digest},
    time::Time,
    tree::{Stamped, Tree},
};

/// Values of the state that are not in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Scalars {
    index: Index,
    time: Time,
    feature_level: u32,
    revision: Revision,
    compacted: Revision,
    swept: (Revision, u32),
    key_floor: Index,
    topic_floor: Index,
    log_dropped: Index,
}

/// Rows that are encoded with the same table number.
pub(super) trait Rows {
    /// Number of rows.
    fn count(&self) -> usize;

    /// Sum of the rows' digests. 0 if the rows follow from others, or are added to the digest in another way.
    fn digest(&self) -> u128 {
        0
    }

    /// Encoded size that counts towards the quota, in bytes.
    fn bytes(&self) -> u64 {
        0
    }

    /// Rows in encoded form, in key order.
    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>>;
}

impl<K: Ord + Clone + Serialize, V: Clone + Stamped + Serialize> Rows for Table<K, V> {
    fn count(&self) -> usize {
        self.len()
    }

    fn digest(&self) -> u128 {
        self.digest()
    }

    fn bytes(&self) -> u64 {
        self.bytes()
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.iter().map(move |(key, value)| encode_row(table, key, value))
    }
}

impl<K: Serialize, V: Serialize> Rows for Tree<K, V> {
    fn count(&self) -> usize {
        self.len()
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.iter().map(move |(key, value)| encode_row(table, key, value))
    }
}

impl Rows for ChangeLog {
    fn count(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> u64 {
        self.bytes()
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.events().map(move |(position, event)| encode_row(table, &position, &event))
    }
}

/// Deletions with rows that are not archived yet. The rows of the deleted keys follow that of their deletion.
impl Rows for Tree<(Revision, u32), Deletion> {
    /// Number of deleted keys: each is an old version.
    fn count(&self) -> usize {
        self.iter().map(|(_, deletion)| deletion.rows.len()).sum()
    }

    fn digest(&self) -> u128 {
        let digests = self.iter().map(|(position, deletion)| {
            row_digest(&codec::encode_row(&(position, DeletionRow::of(deletion))))
        });
        digests.fold(0, u128::wrapping_add)
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.iter().flat_map(move |(position, deletion)| {
            let row = encode_row(table, position, &DeletionRow::of(deletion));
            std::iter::once(row).chain(deletion.rows.encode(TableNumber::DeletedKeys))
        })
    }
}

/// Rows that are encoded with the [`Deletion`] to which they belong. The digest of `Keys` includes them.
pub(super) struct EncodedWithDeletions;

impl Rows for EncodedWithDeletions {
    fn count(&self) -> usize {
        0
    }

    fn encode(&self, _: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        std::iter::empty()
    }
}

/// Scalars of the state, as one row.
impl Rows for State {
    fn count(&self) -> usize {
        1
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        std::iter::once(encode_row(table, &(), &self.scalars()))
    }
}

/// Quota. The default quota has no row.
impl Rows for Option<u64> {
    fn count(&self) -> usize {
        self.iter().len()
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        self.iter().map(move |quota| encode_row(table, &(), quota))
    }
}

/// Settings and other single values of the governance tables, as one row. It exists once a governance table
/// has changed.
impl Rows for Governance {
    fn count(&self) -> usize {
        usize::from(!self.scalars().is_empty())
    }

    fn digest(&self) -> u128 {
        let scalars = self.scalars();
        if scalars.is_empty() {
            return 0;
        }
        row_digest(&codec::encode_row(&((), scalars)))
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        let scalars = self.scalars();
        let row = (!scalars.is_empty()).then(|| encode_row(table, &(), &scalars));
        row.into_iter()
    }
}

impl Rows for ClusterSettings {
    fn count(&self) -> usize {
        usize::from(!self.is_empty())
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        let row = (!self.is_empty()).then(|| encode_row(table, &(), self));
        row.into_iter()
    }
}

fn encode_row<K: Serialize, V: Serialize>(table: TableNumber, key: &K, value: &V) -> Vec<u8> {
    codec::encode_transient(&(table as u8, key, value))
}

fn decode_pair<K: DeserializeOwned, V: DeserializeOwned>(bytes: &[u8]) -> Result<(K, V), DecodeError> {
    codec::decode_row(bytes)
}

/// Computes the header of a snapshot from its rows, without building the state.
#[derive(Default)]
pub(crate) struct HeaderBuilder {
    scalars: Option<Scalars>,
    tables: TableDigests,
    quota: Option<u64>,
    settings: ClusterSettings,
}

impl HeaderBuilder {
    /// Adds a row of [`State::rows`].
    pub(crate) fn add(&mut self, row: &[u8]) -> Result<(), DecodeError> {
        let (table, body) = TableNumber::split(row)?;
        if table == TableNumber::Scalars {
            let ((), scalars) = decode_pair(body)?;
            self.scalars = Some(scalars);
        } else if table == TableNumber::Quota {
            let ((), quota) = decode_pair(body)?;
            self.quota = Some(known_quota(quota)?);
        } else if table == TableNumber::ClusterSettings {
            ((), self.settings) = decode_pair(body)?;
        } else {
            self.tables.add(table.digest_part(), || row_digest(body));
        }
        Ok(())
    }

    /// Header of the state with these rows. `None` if the rows are not those of a state.
    pub(crate) fn header(&self) -> Option<Header> {
        let scalars = self.scalars?;
        Some(Header {
            format: SNAPSHOT_FORMAT,
            rules: scalars.feature_level,
            index: scalars.index,
            revision: scalars.revision,
            time: scalars.time,
            digest: digest(&scalars, &self.tables, self.quota, &self.settings),
        })
    }
}

/// Number of parts that belong to the digest of every state.
const FIRST_PARTS: usize = 12;

/// Digests of the tables, added up in parts.
#[derive(Default)]
pub(super) struct TableDigests {
    first: [u128; FIRST_PARTS],
    /// Parts of tables that came later. They only count if they have rows.
    later: BTreeMap<u8, u128>,
}

impl TableDigests {
    /// Adds the digest of rows to a part. It isn't computed for rows that belong to none.
    pub(super) fn add(&mut self, part: Option<u8>, digest: impl FnOnce() -> u128) {
        let Some(part) = part else { return };
        let sum = match self.first.get_mut(usize::from(part)) {
            Some(sum) => sum,
            None => self.later.entry(part).or_default(),
        };
        *sum = sum.wrapping_add(digest());
    }
}

/// Digest of the state. Everything that came after the first release only changes it if it is set or has
/// rows. So a state without it has the same digest as in older releases.
fn digest(scalars: &Scalars, tables: &TableDigests, quota: Option<u64>, settings: &ClusterSettings) -> u128 {
    let mut digest = row_digest(&codec::encode_row(&(scalars, tables.first)));
    if let Some(quota) = quota {
        digest = row_digest(&codec::encode_row(&(digest, quota)));
    }
    if !settings.is_empty() {
        digest = row_digest(&codec::encode_row(&(digest, settings)));
    }
    for later in tables.later.iter().filter(|(_, sum)| **sum != 0) {
        digest = row_digest(&codec::encode_row(&(digest, later)));
    }
    digest
}

/// Checks the quota of a row. The default quota has no row.
pub(super) fn known_quota(quota: u64) -> Result<u64, DecodeError> {
    if quota >= limits::STATE_BYTES_MAX {
        return Err(DecodeError::Malformed("a quota that is none".into()));
    }
    Ok(quota)
}

impl State {
    /// Hash of the state. It is the same on every node that has applied the same entries.
    ///
    /// It doesn't include the change log, whose events repeat earlier content of the rows.
    pub fn digest(&self) -> u128 {
        digest(&self.scalars(), &self.table_digests(), self.quota, &self.settings)
    }

    /// Numbers of rows for display, with the names of the tables.
    pub fn counts(&self) -> Vec<(&'static str, usize)> {
        let mut counts: Vec<(&str, usize)> = Vec::new();
        for (name, rows) in self.table_counts() {
            let Some(name) = name else { continue };
            match counts.iter_mut().find(|(counted, _)| *counted == name) {
                Some((_, sum)) => *sum += rows,
                None => counts.push((name, rows)),
            }
        }
        counts
    }

    fn scalars(&self) -> Scalars {
        Scalars {
            index: self.index,
            time: self.time,
            feature_level: self.feature_level,
            revision: self.kv.revision,
            compacted: self.kv.compacted,
            swept: self.kv.swept,
            key_floor: self.kv.tombstones.floor,
            topic_floor: self.touched.gone.floor,
            log_dropped: self.changes.dropped,
        }
    }

    pub(super) fn load_scalars(&mut self, scalars: Scalars) {
        self.index = scalars.index;
        self.time = scalars.time;
        self.feature_level = scalars.feature_level;
        self.kv.revision = scalars.revision;
        self.kv.compacted = scalars.compacted;
        self.kv.swept = scalars.swept;
        self.kv.tombstones.floor = scalars.key_floor;
        self.touched.gone.floor = scalars.topic_floor;
        self.changes.dropped = scalars.log_dropped;
    }

    /// Completes a state after its last row.
    pub(crate) fn finish_loading(&mut self) {
        self.kv.finish_loading();
    }

    /// Loads a request session. Its deadline must be loaded before.
    pub(super) fn load_session(&mut self, id: SessionId, session: Session) {
        if let Some(ends) = self.deadlines.get(&DeadlineKey::Session(id)) {
            self.sessions.set_deadline(id, None, ends);
        }
        self.sessions.rows.put(id, session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_table_changes_the_digest_only_if_it_has_rows() {
        let digest_with = |parts: &[(u8, u128)]| {
            let mut tables = TableDigests::default();
            for (part, sum) in parts {
                tables.add(Some(*part), || *sum);
            }
            digest(&State::new().scalars(), &tables, None, &ClusterSettings::default())
        };
        assert_eq!(digest_with(&[(12, 0), (13, 0)]), State::new().digest());
        let digests = [&[(12, 1)][..], &[(13, 1)], &[(12, 1), (13, 1)], &[(11, 1)]].map(digest_with);
        for (at, one) in digests.iter().enumerate() {
            assert!(*one != State::new().digest() && !digests[..at].contains(one));
        }
    }
}
