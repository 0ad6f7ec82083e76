//! Additional heartbeats while this server leads, for members that expect them more often than it sends them.
//! These were started with a shorter `--peer-round-trip`, or run an earlier release. So the setting can be
//! changed on one server after another.

use std::sync::Arc;

use tokio::time::sleep;

use super::PeerStatus;
use crate::raft::{Consensus, Timing};

/// Sends the heartbeats until it is aborted. Returns at once if no member can need them.
pub(crate) async fn run(consensus: Arc<Consensus>, condition: Arc<PeerStatus>) {
    let own = consensus.timing().heartbeat();
    let least = Timing::default().heartbeat();
    if own <= least {
        return;
    }
    loop {
        let members = consensus.others();
        let wanted = condition.heartbeat_wanted(members).unwrap_or(least);
        sleep(wanted.min(own)).await;
        if wanted < own && consensus.leads() {
            consensus.send_heartbeat().await;
        }
    }
}
