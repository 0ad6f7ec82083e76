//! Restore of the keys, interval by interval. Together the intervals have all keys, except those that clients
//! have locked or bound to a lease since the restore began.

use std::{cmp::Ordering, ops::Range};

use super::{PlanError, SavedState, planner::Pass};
use crate::{
    command::{Command, KeysRestore, RestoredKey},
    id::{Index, Key},
    kv::{KeyRange, KvRow},
    limits,
    state::{State, memory::RowWeight, tables::TableNumber},
};

/// Memory of the saved or of the present keys after which an interval takes no further key.
const INTERVAL_BYTES: u64 = 1 << 20;

/// Position in the saved and the present keys.
pub(super) struct KeysCursor {
    /// First key of the next interval. `None` after the last.
    start: Option<Key>,
    rows: Range<u64>,
    /// Saved key that was read, and belongs to no interval yet.
    ahead: Option<RestoredKey>,
}

impl KeysCursor {
    pub(super) fn new(saved: &SavedState) -> Self {
        Self { start: Some(Key::new()), rows: saved.rows(TableNumber::Keys), ahead: None }
    }

    /// Compares the next interval, and returns its command if it differs. `None` after the last interval.
    pub(super) fn advance(
        &mut self,
        state: &State,
        saved: &mut SavedState,
        pass: Pass,
        began: Index,
    ) -> Result<Option<Vec<Command>>, PlanError> {
        let Some(start) = self.start.take() else { return Ok(None) };
        let mut range = KeyRange { start, end: None };
        let mut present = state.kv.records(&range).peekable();
        let (mut keys, mut removed, mut differs) = (Vec::new(), 0, false);
        let (mut before, mut after, mut is_skipped) = (0, 0, false);
        range.end = loop {
            if self.ahead.is_none() {
                self.ahead = saved.take(&mut self.rows)?.map(restored_key);
            }
            let next_is_held = present.peek().is_some_and(|record| is_held_since(&record.head(), began));
            let (order, key) = match (&self.ahead, present.peek()) {
                (None, None) => break None,
                (Some(ahead), None) => (Ordering::Less, &ahead.key[..]),
                (None, Some(record)) => (Ordering::Greater, record.key()),
                (Some(ahead), Some(record)) => {
                    (ahead.key[..].cmp(record.key()), record.key().min(&ahead.key))
                }
            };
            // More removed rows would stay in memory, and not count as history, until later entries archive them.
            let has_most = match order {
                Ordering::Greater => removed == limits::DELETE_ARCHIVED_AT_ONCE_MAX,
                Ordering::Less | Ordering::Equal => keys.len() == limits::RESTORED_KEYS_MAX,
            };
            // The key of a living lease is an interval of its own, which gets no command.
            let is_held = next_is_held && order.is_ge();
            let is_cut = is_skipped || (is_held && keys.len() + removed > 0);
            if has_most || is_cut || before.max(after) >= INTERVAL_BYTES {
                break Some(Key::copy_from_slice(key));
            }
            let old = present.next_if(|_| order.is_ge());
            let new = self.ahead.take_if(|_| order.is_le());
            if is_held {
                is_skipped = true;
                continue;
            }
            before += old.map_or(0, |old| memory(old.key(), old.value()));
            after += new.as_ref().map_or(0, |new| memory(&new.key, &new.value));
            differs |= old.zip(new.as_ref()).is_none_or(|(old, new)| !is_same(&old.head(), old.value(), new));
            removed += usize::from(new.is_none());
            keys.extend(new);
        };
        self.start.clone_from(&range.end);
        let is_due = differs && (pass == Pass::All || after <= before);
        Ok(Some(Vec::from_iter(is_due.then_some(Command::KeysRestore(KeysRestore { range, keys })))))
    }
}

fn restored_key((key, row): (Key, KvRow)) -> RestoredKey {
    RestoredKey { key, value: row.value, flags: row.flags, lock_index: row.lock_index }
}

fn memory(key: &[u8], value: &[u8]) -> u64 {
    RowWeight::PACKED.of(1, (key.len() + value.len()) as u64)
}

/// True if a client has locked a row or bound it to a lease after `began`. A restore ends only older leases.
fn is_held_since(head: &KvRow, began: Index) -> bool {
    head.is_held() && head.modify_index > began
}

/// True if a row has the saved content, and is neither locked nor ends with a lease.
fn is_same(head: &KvRow, value: &[u8], saved: &RestoredKey) -> bool {
    saved.value == value
        && head.flags == saved.flags
        && head.lock_index >= saved.lock_index
        && head.lease.is_none()
        && head.lock.is_none()
}
