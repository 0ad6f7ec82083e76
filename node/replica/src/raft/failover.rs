//! Early election after the leader's connection has closed.
//!
//! Followers refuse votes for the time of the leader's lease. After that openraft waits for a random time as
//! well, because silence may be a mere pause. A process that dies closes its connections, so its followers
//! skip the random time and campaign in the order of their ids. They ask for pre-votes as always, so a
//! mistake deposes no leader.

use std::sync::Arc;

use openraft::{Raft, async_runtime::WatchReceiver};
use tokio::time::sleep;

use super::{Timing, leadership::LeaderContact, state_machine::StateMachine, types::Types};

/// Stream of entries from a leader. Its end is reported when this is dropped.
pub(super) struct OpenAppendStream(pub(super) Arc<LeaderContact>);

impl OpenAppendStream {
    pub(super) fn contact(&self) -> &LeaderContact {
        &self.0
    }
}

impl Drop for OpenAppendStream {
    fn drop(&mut self) {
        self.0.stream_ended.notify_one();
    }
}

/// Campaigns whenever a leader stays silent after its stream has ended. Returns once Raft has ended.
pub(super) async fn run(raft: &Raft<Types, StateMachine>, contact: &LeaderContact, timing: Timing) {
    let lease = timing.lease();
    loop {
        contact.stream_ended.notified().await;
        let seen = raft.server_metrics().borrow_watched().clone();
        let Some(leader) = seen.current_leader else {
            continue;
        };
        let followers = seen.membership_config.voter_ids().filter(|id| *id != leader);
        let Some((_, turn)) = followers.zip(0..).find(|(id, _)| *id == seen.id) else {
            continue;
        };
        // The leases of the others may end a moment later.
        sleep(lease + timing.heartbeat() / 10 + timing.campaign_spacing() * turn).await;
        let is_unchanged = raft.server_metrics().borrow_watched().vote == seen.vote;
        let is_silent = contact.since_last_contact().is_some_and(|ago| ago >= lease);
        if is_unchanged && is_silent && raft.trigger().elect(true).await.is_err() {
            return;
        }
    }
}
