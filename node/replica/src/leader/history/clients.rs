//! History that clients of etcd's API may need.
//!
//! etcd compacts only when it is told to, and Kubernetes' apiserver relies on that. Every five minutes it
//! compacts to the revision that it saw five minutes before, for the first time ten minutes after its start.
//! If a revision goes earlier, its caches are filled anew and its paged lists fail.

use std::time::Duration;

use spine_core::{State, Time};

use super::ages::RevisionAges;

/// Time after a client's compaction for which the next one is left to the clients.
const LEFT_TO_CLIENTS: Duration = Duration::from_mins(30);
/// Age up to which revisions are needed while no client compacts: the ten minutes until an apiserver's first
/// compaction, and one more of its turns.
const NEEDED_FOR: Duration = Duration::from_mins(15);

/// Tells which revisions clients of etcd's API may still ask for.
#[derive(Clone, Debug)]
pub(super) struct ClientNeeds {
    /// True if this server serves the API. After a restore it leads before the state says so.
    is_served_here: bool,
    ages: RevisionAges,
}

impl ClientNeeds {
    pub(super) fn new(is_served_here: bool) -> Self {
        Self { is_served_here, ages: RevisionAges::new(NEEDED_FOR) }
    }

    /// Records the newest revision at `now` of the monotonic clock.
    pub(super) fn record(&mut self, newest: u64, now: Duration) {
        self.ages.record(newest, now);
    }

    /// Oldest revision that may be needed at the cluster time `time`.
    pub(super) fn oldest_needed(&self, state: &State, time: Time) -> u64 {
        if !self.is_served_here && !state.serves_etcd() {
            return state.revision().0;
        }
        let is_recent = |compacted| time.since(compacted).duration() < LEFT_TO_CLIENTS;
        if state.compacted_by_client_at().is_some_and(is_recent) {
            return state.kv().compacted().0;
        }
        self.ages.aged()
    }
}
