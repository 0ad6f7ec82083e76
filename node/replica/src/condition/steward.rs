//! Task that polls the other servers, and hands leadership over when [`TransferDecider`] decides so.

use std::{sync::Arc, time::Duration};

use super::{
    PeerStatus,
    decide::{DiskView, LeadershipTransfer, TransferDecider, Voter},
    heartbeats,
    peers::ConditionPoller,
    root_key,
};
use crate::{
    metrics_sink::NodeMetrics,
    peer::Links,
    raft::{Consensus, MembersView, NodeBoot},
};

/// Interval between two rounds of polls.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Time for a voter to take over leadership. One that hasn't by then never will, and the transfer is tried
/// again.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Age up to which a response counts: three rounds.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(3);

/// Polls the other servers, hands leadership over when that is due, sends the additional [heartbeats] that
/// other servers expect, and reports a requested [root key](root_key), until it is aborted.
pub(crate) fn run(
    links: &Arc<Links>,
    me: NodeBoot,
    consensus: &Arc<Consensus>,
    condition: &Arc<PeerStatus>,
    metrics: &Arc<dyn NodeMetrics>,
) -> impl Future<Output = ()> + use<> {
    let consensus = consensus.clone();
    let condition = condition.clone();
    let poller = ConditionPoller::new(links.clone(), me, consensus.clone(), condition.clone());
    let heartbeats = heartbeats::run(consensus.clone(), condition.clone());
    let root_key = root_key::run(consensus.clone(), condition.clone());
    let monitor = DiskMonitor { poller, consensus, condition, metrics: metrics.clone() };
    async move {
        tokio::join!(monitor.run(), heartbeats, root_key);
    }
}

struct DiskMonitor {
    poller: ConditionPoller,
    consensus: Arc<Consensus>,
    condition: Arc<PeerStatus>,
    metrics: Arc<dyn NodeMetrics>,
}

impl DiskMonitor {
    async fn run(self) {
        let mut rounds = self.consensus.every(ASK_EVERY);
        let mut decider = TransferDecider::default();
        let mut asked = None;
        loop {
            rounds.tick().await;
            self.poller.round().await;
            let now = self.condition.clock.monotonic();
            let asked_ago = asked.map(|asked| now.saturating_sub(asked));
            let is_asked = asked_ago.is_some_and(|ago| ago < TAKEOVER_TIMEOUT);
            let Some(composition) = self.consensus.composition() else {
                // While its disk is stuck, this server repeats the transfer. It learns of the new leader when
                // the disk works again.
                if asked_ago.is_some_and(|ago| ago < 2 * TAKEOVER_TIMEOUT) {
                    self.stepped_aside(now);
                }
                asked = None;
                decider = TransferDecider::default();
                continue;
            };
            if !is_asked && let Some(transfer) = decider.next(&self.view(&composition)) {
                asked = Some(now);
                decider = TransferDecider::default();
                self.hand_over(transfer).await;
            }
        }
    }

    fn view(&self, composition: &MembersView) -> DiskView {
        let now = self.condition.clock.monotonic();
        let peers = self.condition.peers.lock();
        let fresh = peers.iter().filter_map(|(id, seen)| {
            let answer = seen.answer.filter(|_| seen.failure.is_none())?;
            let standing = composition.members.get(id).filter(|member| member.votes)?;
            (now.saturating_sub(answer.at) <= RESPONSE_AGE_MAX).then_some(Voter {
                id: *id,
                pace: answer.pace,
                matched: standing.matched,
            })
        });
        let others = fresh.collect();
        let elsewhere = peers.values().filter_map(|seen| seen.answer?.stepped_aside);
        let last = elsewhere.chain(*self.condition.stepped_aside.lock()).max();
        drop(peers);
        DiskView {
            now,
            own: self.condition.flushes.pace(now),
            last: last.map(|at| now.saturating_sub(at)),
            committed: composition.committed,
            others,
        }
    }

    async fn hand_over(&self, transfer: LeadershipTransfer) {
        let LeadershipTransfer { to, own, other } = transfer;
        tracing::warn!(
            own_ms = own.as_secs_f64() * 1e3,
            other_ms = other.as_secs_f64() * 1e3,
            "writes to this server's disk take far longer than elsewhere: leadership is handed over; see to the disk"
        );
        // This server learns of the new leader only after its own disk has stored the vote for it, so a
        // missing answer says little.
        if let Err(error) = self.consensus.transfer_to(to).await {
            tracing::info!(%error, "no other server has confirmed its leadership yet");
        }
    }

    fn stepped_aside(&self, now: Duration) {
        *self.condition.stepped_aside.lock() = Some(now);
        self.metrics.stepped_aside();
        tracing::warn!("another server leads now, because of this one's disk");
    }
}
