//! The one task that handles all writes of this node. It puts them into entries while this node leads, and
//! forwards them while another one does.
//!
//! Requests that were not proposed when the leader changes go to the next one. Without a leader they wait
//! until their clients give up.

use std::{sync::Arc, time::Duration};

use spine_registry::hub::Hub;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    admission::Admission, ask::RequestQueue, batcher::Batcher, follow::Forwarder, gather::WaitLimits,
    intake::WakeAt, lead::LeaderWriter, outage::OutageClock, window::Window,
};
use crate::{
    condition::PeerStatus,
    leader::Policy,
    raft::{Consensus, Leader},
    startup::identity::Identity,
    world::clock::Clock,
};

/// Pause before a new leader tries again to be confirmed by a majority.
const CONFIRM_AGAIN: Duration = Duration::from_millis(10);
/// Timeout of an attempt to be confirmed.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// Reason why the task stopped leading, forwarding or waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// The leader has changed.
    LeaderChanged,
    /// The registry is closed, and all requests are answered.
    Drained,
    /// Raft has ended.
    Ended,
}

/// Parts and state of the task.
pub(super) struct Submitter {
    pub(super) node: u64,
    pub(super) queue: RequestQueue,
    pub(super) consensus: Arc<Consensus>,
    pub(super) hub: Arc<Hub>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) condition: Arc<PeerStatus>,
    pub(super) policy: Policy,
    pub(super) identity: Identity,
    pub(super) admission: Admission,
    pub(super) forwarder: Forwarder,
}

impl Submitter {
    /// Runs until Raft ends, or no more requests can arrive.
    pub(super) async fn run(mut self) {
        let mut leader_watch = self.consensus.leader();
        loop {
            let leader = leader_watch.borrow_and_update().clone();
            let stop = match leader {
                Some(leader) if leader.id == self.node => self.lead(leader.term, &mut leader_watch).await,
                Some(leader) => self.forwarder.run(&mut self.queue, leader, &mut leader_watch).await,
                None => wait_for_leader(&mut self.queue, &mut leader_watch).await,
            };
            if stop != StopReason::LeaderChanged {
                return;
            }
        }
    }

    async fn lead(&mut self, term: u64, leader_watch: &mut watch::Receiver<Option<Leader>>) -> StopReason {
        match self.take_lead(term, leader_watch).await {
            Ok(leading) => {
                // A heartbeat is 100 ms, or longer than a round trip between distant servers.
                let window = Window::new(self.consensus.timing().heartbeat());
                let bytes_max = self.admission.request_bytes_max;
                let batcher = Batcher::new(&mut self.queue, bytes_max, window, WaitLimits::RENEWALS);
                let stop = leading.run(batcher, leader_watch, &mut self.forwarder.numbering).await;
                tracing::info!("this node does not lead any more");
                stop
            }
            Err(stop) => stop,
        }
    }

    /// Waits until everything is applied that earlier leaders may have proposed. The state then has the
    /// greatest timestamp.
    async fn take_lead(
        &mut self,
        term: u64,
        leader_watch: &mut watch::Receiver<Option<Leader>>,
    ) -> Result<LeaderWriter, StopReason> {
        let confirmed = async {
            let index = self.consensus.read_index().await.map_err(|error| error.to_string())?;
            let mut applied = self.consensus.applied();
            let reached = applied.wait_for(|applied| applied.reaches(index)).await;
            reached.map(drop).map_err(|_| "the state machine has ended".to_owned())
        };
        tokio::select! {
            biased;
            changed = leader_watch.changed() => {
                return Err(if changed.is_ok() { StopReason::LeaderChanged } else { StopReason::Ended });
            }
            confirmed = timeout(CONFIRM_WITHIN, confirmed) => {
                let confirmed = confirmed.unwrap_or_else(|_| Err("no answer in time".to_owned()));
                if let Err(error) = confirmed {
                    tracing::debug!(error, "not leading yet");
                    tokio::time::sleep(CONFIRM_AGAIN).await;
                    self.queue.take_returned();
                    self.queue.remove_abandoned(Instant::now());
                    return Err(StopReason::LeaderChanged);
                }
            }
        }
        let state = self.hub.newest();
        // Followers have received later cluster times than the log holds. Time continues from the latest one
        // known here, so that no deadline comes earlier than they expect.
        let time = state.time().max(self.consensus.heard_time());
        tracing::info!(index = %state.index(), time_ms = time.0, "this node leads");
        let mut clock = OutageClock::start(time, self.consensus.timing(), self.clock.monotonic());
        if state.next_deadline().is_some() && self.consensus.follows_outage() {
            clock.follow_outage();
        }
        Ok(LeaderWriter::begin(self, term, clock))
    }
}

/// Holds the requests of clients while there is no leader.
pub(super) async fn wait_for_leader(
    queue: &mut RequestQueue,
    leader_watch: &mut watch::Receiver<Option<Leader>>,
) -> StopReason {
    loop {
        if leader_watch.borrow_and_update().is_some() {
            return StopReason::LeaderChanged;
        }
        queue.take_returned();
        queue.return_forwarded();
        if queue.is_done() {
            return StopReason::Drained;
        }
        tokio::select! {
            biased;
            changed = leader_watch.changed() => if changed.is_err() { return StopReason::Ended },
            () = queue.wait(WakeAt::EACH, |_| true) => {}
        }
    }
}
