//! Lock delay of locks with a queue.
//!
//! Clients of etcd and of Consul's API decide themselves who holds such a lock: the oldest key does. So the
//! delay is a key, too. The holder's place stays after the end of its lease, without lease and value, until
//! the delay ends. Every client waits for that key as for any other place.
//!
//! Only a holder's place is delayed, not a waiter's. The server that reports the lock as acquired marks the
//! place: it locks the key `NAME/LEASE` with the lease to which that key is attached.

use bytes::Bytes;

use super::{Kv, KvRow, OpenRevision, mvcc::RowContent};
use crate::{
    command::Repeat,
    id::{Key, LeaseId},
    writer::Writer,
};

impl KvRow {
    /// Flags of a delayed place. Consul's clients mark their locks with such numbers, too.
    pub const DELAYED_PLACE_FLAGS: u64 = u64::from_be_bytes(*b"\0delayed");

    /// True for the row that stays in the place of a lost holder until its lock delay ends.
    pub fn is_delayed_place(&self) -> bool {
        self.flags == Self::DELAYED_PLACE_FLAGS && self.lease.is_none() && self.lock.is_none()
    }
}

impl Kv {
    /// Detaches the places with which a lease holds locks, so that they outlive it. Returns their keys.
    pub(crate) fn delay_places(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        lease: LeaseId,
    ) -> Vec<Key> {
        let ending = format!("/{lease}");
        let is_place = |key: &&Key| {
            key.ends_with(ending.as_bytes()) && self.head(key).is_some_and(|row| row.lease == Some(lease))
        };
        let places: Vec<_> = self.locked_by(lease).filter(is_place).cloned().collect();
        for key in &places {
            let present = self.record(key).cloned();
            let content = RowContent {
                value: Bytes::new(),
                flags: KvRow::DELAYED_PLACE_FLAGS,
                lease: None,
                lock: None,
            };
            self.store(w, open_revision, key, present.as_ref(), content, Repeat::Write);
        }
        places
    }

    /// Deletes a key whose lock delay has ended, if it is a delayed place.
    pub(crate) fn end_delayed_place(&mut self, w: &mut Writer, key: Key) {
        if self.head(&key).is_some_and(|row| row.is_delayed_place()) {
            self.remove_all(w, &mut OpenRevision::default(), &[key]);
        }
    }
}
