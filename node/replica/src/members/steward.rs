//! Task of the leader that checks the members and makes the changes that [`Steward`] decides.

use std::{sync::Arc, time::Duration};

use super::{changes::Members, decide::Steward, health::Moment};
use crate::raft::ChangeError;

/// Interval between two checks. A learner that is at most this far behind has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Checks the members whenever this node leads, until its Raft ends.
pub async fn run(members: Arc<Members>) {
    let mut looks = members.consensus.every(LOOK_EVERY);
    loop {
        looks.tick().await;
        let consensus = &members.consensus;
        if !consensus.leads() {
            *members.steward.lock() = Steward::default();
            continue;
        }
        let (settings, announced) = {
            let term = consensus.status().term;
            let applied = consensus.applied();
            let applied = applied.borrow();
            if applied.position.is_none_or(|position| position.leader_id.term < term) {
                // A new leader may not have applied the announcement of a learner yet.
                continue;
            }
            (applied.state.autopilot().settings, applied.state.etcd_cluster().clone())
        };
        members.steward.lock().announced = announced;
        let now = Moment { monotonic: members.clock.monotonic(), wall: members.clock.wall() };
        let changed =
            consensus.change_members(|seen| members.steward.lock().next(seen, &settings, now).ok_or(()));
        match changed.await {
            Ok(_) | Err(ChangeError::NotLeader | ChangeError::Busy) => {}
            Err(ChangeError::Ended) => return,
            Err(error) => tracing::warn!(%error, "the members were not changed; this is tried again"),
        }
    }
}
