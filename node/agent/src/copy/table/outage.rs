//! The [last lists](crate::copy::last) of a table: those that it follows, and those that it has followed.

use std::cmp::Reverse;

use spine_core::ServiceName;
use tokio::time::Instant;

use super::Table;
use crate::{
    copy::{CopyKey, LastList, ListId},
    limits::{AGENT_COPY_LAG_MAX, AGENT_LAST_LISTS_BYTES_MAX},
    memory::Unsaved,
};

impl Table {
    /// Newest form of a list, however old it is.
    pub(crate) fn last(&mut self, id: &ListId) -> Option<LastList> {
        let entries = self.entries.values().filter(|entry| entry.list_id == *id);
        let followed =
            entries.filter_map(|entry| entry.last(&self.datacenter)).max_by_key(|list| list.facts.index);
        followed.or_else(|| self.unfollowed.get(id).cloned())
    }

    /// Newest list that has all instances of a service, whichever credential has read it.
    pub(crate) fn newest_whole(&self, service: &ServiceName, now: Instant) -> Option<LastList> {
        let entries = self.entries.values().filter(|entry| entry.list_id.is_all_of(service));
        let followed = entries.filter_map(|entry| entry.last(&self.datacenter));
        let unfollowed =
            self.unfollowed.iter().filter(|(id, _)| id.is_all_of(service)).map(|(_, list)| list.clone());
        followed
            .chain(unfollowed)
            .filter(|list| !list.facts.is_restricted)
            .min_by_key(|list| list.age.at(now))
    }

    pub(crate) fn keep_last(&mut self, id: ListId, list: LastList) {
        let bytes = list.bytes;
        self.unfollowed.insert(id, list, bytes);
    }

    /// Forgets lists, soon on disk too. One that is followed counts again after its next confirmation.
    pub(crate) fn forget_last(&mut self, is_meant: impl Fn(&ListId) -> bool) {
        let meant: Vec<_> = self.unfollowed.keys().filter(|id| is_meant(id)).cloned().collect();
        let mut was_kept = !meant.is_empty();
        for id in &meant {
            self.unfollowed.remove(id);
        }
        for entry in self.entries.values_mut().filter(|entry| is_meant(&entry.list_id)) {
            was_kept |= entry.confirmed.take().is_some();
        }
        if was_kept {
            self.unsaved = Unsaved::OtherQuestions;
        }
    }

    /// Records that a server has answered a lookup. That answer is kept, and a much older list must not replace it.
    pub(crate) fn record_server_answer(&mut self, key: &CopyKey, is_found: bool, now: Instant) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.used = now;
            if entry.confirmed.is_some_and(|promise| now - promise.complete <= AGENT_COPY_LAG_MAX) {
                return;
            }
            entry.confirmed = None;
        } else if is_found || self.unfollowed.peek(&ListId::of(key)).is_some() {
            // It counts like a second lookup, so no watch loses its list for it.
            self.subscribe_unless_full(key, now);
        }
        self.unfollowed.remove(&ListId::of(key));
    }

    /// Lists for the disk: those that were used last, up to their limit. The newest come last.
    pub(crate) fn lists_to_save(&mut self) -> Vec<(ListId, LastList)> {
        self.unsaved = Unsaved::Nothing;
        let mut entries: Vec<_> = self.entries.values().collect();
        entries.sort_by_key(|entry| Reverse(entry.used));
        let followed =
            entries.into_iter().filter_map(|it| Some((it.list_id.clone(), it.last(&self.datacenter)?)));
        let unfollowed = self.unfollowed.iter().rev().map(|(id, list)| (id.clone(), list.clone()));
        let mut room = AGENT_LAST_LISTS_BYTES_MAX;
        let fits =
            |(_, list): &(ListId, LastList)| room.checked_sub(list.bytes).map(|left| room = left).is_some();
        let mut lists: Vec<_> = followed.chain(unfollowed).filter(fits).collect();
        lists.reverse();
        lists
    }

    /// Records the present promise for the lists that were subscribed before its sync.
    pub(super) fn confirm_lists(&mut self, sync: u64) {
        for entry in
            self.entries.values_mut().filter(|entry| entry.first_sync.is_some_and(|first| first <= sync))
        {
            if std::mem::replace(&mut entry.confirmed, self.promise).is_none() {
                self.unfollowed.remove(&entry.list_id);
                self.unsaved = Unsaved::OtherQuestions;
            }
        }
    }

    fn subscribe_unless_full(&mut self, key: &CopyKey, now: Instant) {
        // The first call makes it a candidate, unless it is one.
        if !self.subscribe(key, false, now) {
            self.subscribe(key, false, now);
        }
    }
}
