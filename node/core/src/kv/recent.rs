//! Keys that were written or deleted last. They are found in the tables, so a write costs nothing more.

use std::{borrow::Borrow, collections::BTreeMap};

use super::{ByVersion, KeyRange, Kv, KvRow, Record};
use crate::{
    id::{Index, Key, Revision},
    limits::RECENT_KEYS_VISITED_MAX,
    tree::{NewestFirst, Stamped, Tree},
};

impl Kv {
    /// Newest keys that were written since an index, and the newest that were deleted, each with the index of that.
    pub(crate) fn changed_since(&self, since: Index) -> Vec<(&[u8], Index)> {
        [newest(self.rows.tree(), since), newest(&self.tombstones.by_key, since)].concat()
    }

    /// Present and former rows of a key without their values, the newest first.
    pub(crate) fn heads_of(&self, key: &[u8]) -> impl Iterator<Item = KvRow> {
        let former = self.history.range(ByVersion::at(key, Revision(0))..=ByVersion::at(key, self.revision));
        let former = former.rev().filter_map(|(ByVersion(record), ())| record.if_row());
        self.record(key).into_iter().chain(former).map(Record::head)
    }
}

/// First folder of a key and the one within it, each with its slash. A slash at the start begins no folder.
pub(crate) fn top_folders(key: &[u8]) -> [Option<&[u8]>; 2] {
    let mut folders = (1..key.len()).filter(|at| key[*at] == b'/').map(|at| &key[..=at]);
    [folders.next(), folders.next()]
}

/// A folder gets only a part of the visits, so that a flood of keys in it hides no other one.
fn newest<K: Ord + Borrow<[u8]>, V: Stamped>(tree: &Tree<K, V>, since: Index) -> Vec<(&[u8], Index)> {
    const SHARES: [usize; 2] = [RECENT_KEYS_VISITED_MAX / 4, RECENT_KEYS_VISITED_MAX / 16];
    let (mut entries, mut found) = (NewestFirst::new(tree), Vec::new());
    let mut visits = BTreeMap::<&[u8], usize>::new();
    while found.len() < RECENT_KEYS_VISITED_MAX
        && let Some((key, stamp)) = entries.next().filter(|(_, stamp)| stamp.index() >= since)
    {
        let key: &[u8] = key.borrow();
        found.push((key, stamp.index()));
        for (folder, share) in top_folders(key).into_iter().flatten().zip(SHARES) {
            let count = visits.entry(folder).or_default();
            *count += 1;
            if *count == share {
                entries.leave_out(&KeyRange::prefix(Key::copy_from_slice(folder)).slices());
            }
        }
    }
    found
}
