//! Beats of one stream: when the next one is due, and what it says.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Beat, ClusterFacts, publisher::Progress};
use crate::pace::until_next_beat;

/// State of a stream's beats.
#[derive(Debug)]
pub(super) struct Beats {
    /// Start of the grid.
    epoch: Instant,
    pub(super) due: Instant,
    /// Progress that the last beat has stated.
    pub(super) stated: Progress,
    /// True if the last beat has named a leader. `None` before the first one.
    had_leader: Option<bool>,
    pub(super) open_sync: Option<SyncRequest>,
    complete_sync: SyncRequest,
}

/// Request for a beat that covers every write before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct SyncRequest {
    pub(super) number: u64,
    pub(super) arrived: Instant,
    /// Ticket of the confirmation that it needs.
    pub(super) ticket: u64,
}

impl Beats {
    pub(super) fn new(epoch: Instant, now: Instant) -> Self {
        Self {
            epoch,
            due: now,
            stated: Progress::default(),
            had_leader: None,
            open_sync: None,
            complete_sync: SyncRequest { number: 0, arrived: now, ticket: 0 },
        }
    }

    /// True if a beat for this progress would say otherwise about the leader than the last one.
    pub(super) fn is_outdated(&self, sent: Progress, cluster: &ClusterFacts, now: Instant) -> bool {
        self.had_leader != Some(sent.lag(cluster, now).is_some())
    }

    /// Makes the beat of a stream that has sent everything up to `sent`.
    pub(super) fn beat(
        &mut self,
        sent: Progress,
        ends_sync: bool,
        cluster: &Arc<ClusterFacts>,
        now: Instant,
    ) -> Beat {
        self.complete_sync = self.open_sync.take_if(|_| ends_sync).unwrap_or(self.complete_sync);
        self.due = now + until_next_beat(now - self.epoch, cluster.beat_interval);
        self.stated = sent;
        let lag = sent.lag(cluster, now);
        Beat {
            cluster: cluster.clone(),
            is_first: self.had_leader.replace(lag.is_some()).is_none(),
            index: sent.index,
            lag,
            sync: self.complete_sync.number,
            since_sync: now - self.complete_sync.arrived,
        }
    }
}
