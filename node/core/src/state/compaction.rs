//! Compaction of the keys' history, and the facts from which a leader tells whether clients take care of it.

use super::State;
use crate::{
    access::RequestAuthor,
    etcd::ADDRESS_NAME,
    id::Revision,
    outcome::{Outcome, Rejection},
    replay,
    time::Time,
};

impl State {
    /// Time of the last compaction that a client asked for. `None` if there was none since feature level 8.
    pub fn compacted_by_client_at(&self) -> Option<Time> {
        self.settings.client_compacted
    }

    /// True if a member has announced an address for etcd's API.
    pub fn serves_etcd(&self) -> bool {
        self.settings.member_addresses.values().any(|addresses| addresses.contains_key(ADDRESS_NAME))
    }

    pub(super) fn compact(&mut self, author: &RequestAuthor, at: Revision) -> Result<Outcome, Rejection> {
        let outcome = self.kv.compact(at)?;
        if !author.is_cluster && self.had(replay::CLIENT_COMPACTIONS_RECORDED) {
            self.settings.client_compacted = Some(self.time);
        }
        Ok(outcome)
    }
}
