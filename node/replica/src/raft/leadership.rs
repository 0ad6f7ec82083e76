//! Leader of the cluster as this node sees it, transfer of leadership, and the cluster time that a leader
//! sends with its messages.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    Instant as _, ServerState,
    async_runtime::watch::{RecvError, WatchReceiver},
    metrics::RaftServerMetrics,
    type_config::alias::WatchReceiverOf,
};
use parking_lot::Mutex;
use spine_core::Time;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};

use super::{
    Consensus, Gate,
    campaign_pause::CampaignPause,
    failover,
    pace::Pace,
    roster::{Roster, Rosters},
    state_machine::StateMachine,
    time_progress::TimeProgress,
    timing::Timing,
    types::{Membership, Peer, StoredMembership, Types},
};
use crate::{
    metrics_sink::{NodeMetrics, RaftEvent},
    peer::Links,
    startup::identity::ClusterId,
};

/// Time limit of a leadership transfer, in election timeouts. It usually takes a few milliseconds.
const TRANSFER_TIMEOUTS: u32 = 2;

/// Time for which a follower asks for each commit index at once, after a client has waited for one.
const COMMITS_AWAITED_FOR: Duration = Duration::from_secs(1);

/// Current leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Node id.
    pub id: u64,
    /// Name of the server.
    pub name: String,
    /// Address for other servers.
    pub peer_address: String,
    /// Term that it leads.
    pub term: u64,
}

/// Contact between the leader and its followers: the last message of the leader, and the cluster time that is
/// sent with entries and heartbeats. Shared by the Raft client, the Raft service and the registry.
#[derive(Debug)]
pub(super) struct LeaderContact {
    timing: Timing,
    /// True while no heartbeats are sent, because no majority responds to them.
    heartbeats_paused: AtomicBool,
    /// Last term in which this node was leader, and its latest cluster time in that term, in milliseconds.
    own_time: Mutex<(u64, u64)>,
    last_contact: Mutex<Option<LastContact>>,
    /// Last time at which a majority has confirmed this node as their leader.
    led_at: Mutex<Option<Instant>>,
    time_progress: Mutex<TimeProgress>,
    /// Notified by a leader's message if [`has_leader`](Self::has_leader) was false before it.
    leader_returned: Notify,
    /// Notified when a leader's stream of entries ends.
    pub(super) stream_ended: Notify,
    /// True while this node has no vote.
    is_learner: AtomicBool,
    /// Last time at which a client of this node waited for a commit.
    commit_awaited: Mutex<Option<Instant>>,
}

/// Last contact with the newest leader.
#[derive(Clone, Copy, Debug)]
struct LastContact {
    term: u64,
    /// Greatest cluster time that it sent, in milliseconds.
    time_ms: u64,
    /// Time of its last message.
    at: Instant,
}

impl LeaderContact {
    pub(super) fn new(timing: Timing) -> Self {
        Self {
            timing,
            heartbeats_paused: AtomicBool::new(false),
            own_time: Mutex::default(),
            last_contact: Mutex::default(),
            led_at: Mutex::default(),
            time_progress: Mutex::default(),
            leader_returned: Notify::new(),
            stream_ended: Notify::new(),
            is_learner: AtomicBool::new(false),
            commit_awaited: Mutex::default(),
        }
    }

    /// Records that a client of this node waits for commits: a writer, a reader or a watcher.
    pub(super) fn await_commits(&self) {
        *self.commit_awaited.lock() = Some(Instant::now());
    }

    /// Returns true if the leader needn't send a new commit index at once.
    pub(super) fn commit_may_wait(&self) -> bool {
        self.commit_awaited.lock().is_none_or(|at| at.elapsed() > COMMITS_AWAITED_FOR)
    }

    /// Returns true if no heartbeats may be sent. See [`Timing::sends_heartbeats`].
    pub(super) fn heartbeats_paused(&self) -> bool {
        self.heartbeats_paused.load(Ordering::Relaxed)
    }

    /// Returns the cluster time to send as the leader of `term`, in milliseconds. 0 if this node has set none
    /// in that term.
    ///
    /// The time of an earlier term is not sent again. [`record_leader`](Self::record_leader) gives the
    /// reason.
    pub(super) fn time_of_term(&self, term: u64) -> u64 {
        match *self.own_time.lock() {
            (of, time_ms) if of == term => time_ms,
            _ => 0,
        }
    }

    /// Records a message of the leader of `term`, with its cluster time.
    ///
    /// Only the time of the newest leader counts. An earlier leader may have sent a later time that reached
    /// only this node. The new leader's clock started without that time and has set deadlines since. They
    /// would expire too early if the old time counted again.
    pub(super) fn record_leader(&self, term: u64, time_ms: u64) {
        let had_leader = self.has_leader();
        let mut heard = self.last_contact.lock();
        let time_ms = match *heard {
            Some(before) if before.term > term => return,
            Some(before) if before.term == term => before.time_ms.max(time_ms),
            _ => time_ms,
        };
        *heard = Some(LastContact { term, time_ms, at: Instant::now() });
        self.record_progress(time_ms);
        if !had_leader {
            self.leader_returned.notify_one();
        }
    }

    fn record_progress(&self, time_ms: u64) {
        self.time_progress.lock().record(time_ms, Instant::now(), self.timing);
    }

    /// Greatest cluster time received from the newest leader, in milliseconds.
    fn leader_time_ms(&self) -> u64 {
        self.last_contact.lock().map_or(0, |heard| heard.time_ms)
    }

    /// Time since the last message of a leader. `None` if there was none.
    pub(super) fn since_last_contact(&self) -> Option<Duration> {
        self.last_contact.lock().map(|heard| heard.at.elapsed())
    }

    /// See [`Consensus::leader_heard`].
    fn leader_heard(&self) -> Option<Duration> {
        let since_leading = self.led_at.lock().map(|at| at.elapsed());
        self.since_last_contact().into_iter().chain(since_leading).min()
    }

    /// Returns true if a leader sent a message within the last election timeout.
    fn has_leader(&self) -> bool {
        self.since_last_contact().is_some_and(|ago| ago <= self.timing.election_timeout())
    }
}

/// Error of a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node isn't the leader.
    #[error("this node does not lead")]
    NotLeader,
    /// There is no other voter.
    #[error("this node is the only voter")]
    Alone,
    /// No other voter responds.
    #[error("no other voter answers")]
    NoFollower,
    /// The other voter didn't become leader in time.
    #[error("{0} did not take over leadership in time")]
    NotTaken(String),
    /// Raft has ended.
    #[error("raft has ended")]
    Ended,
}

impl Consensus {
    /// Watches the current leader. `None` while this node knows none. Another leader that failed or lost its
    /// connection is still named for at most an election timeout. A leader that lost its connection still
    /// names itself: see [`majority_heard`](Self::majority_heard).
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }

    /// Time since each member last responded to this leader. `None` for a member that hasn't responded since
    /// this node became leader. This node itself is included, with zero. Empty if this node isn't the leader.
    pub fn contacts(&self) -> BTreeMap<u64, Option<Duration>> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(heartbeat) = metrics.heartbeat else {
            return BTreeMap::new();
        };
        let members = metrics.membership_config.nodes();
        members
            .map(|(id, _)| {
                let heard = heartbeat.get(id).copied().flatten();
                let ago = heard.map(|heard| heard.elapsed());
                let ago = if *id == self.node { Some(Duration::ZERO) } else { ago };
                (*id, ago)
            })
            .collect()
    }

    /// Asks the leader to send each commit index at once, for some time.
    pub(crate) fn await_commits(&self) {
        self.contact.await_commits();
    }

    /// Returns true if this node has no vote.
    pub fn is_learner(&self) -> bool {
        self.contact.is_learner.load(Ordering::Relaxed)
    }

    /// Node ids of the other members. Empty if this node isn't the leader.
    pub fn others(&self) -> impl Iterator<Item = u64> + use<> {
        let own = self.node;
        self.contacts().into_keys().filter(move |id| *id != own)
    }

    /// Time since the last message of any leader, or since this node was a confirmed leader itself. `None` if
    /// neither has happened since its start.
    pub fn leader_heard(&self) -> Option<Duration> {
        self.contact.leader_heard()
    }

    /// Time since a majority of the voters, this node included, last confirmed this node as their leader.
    /// `None` if it isn't the leader, or if no majority has confirmed it yet. Zero if it is the only voter.
    ///
    /// In Raft, a leader without contact to the other servers remains leader until it learns of a new one.
    /// Only this value shows that it has lost its majority.
    pub fn majority_heard(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        // A short borrow, which blocks openraft for less time than a copy of all metrics takes.
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        // Not `voter_ids`, which allocates.
        if metrics.membership_config.get_joint_config().iter().flatten().all(|id| *id == self.node) {
            return Some(Duration::ZERO);
        }
        metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed())
    }

    /// Returns true if this node is in contact with its cluster: it knows a leader, or it is the leader and a
    /// majority responded within the last election timeout.
    pub(crate) fn hears_cluster(&self) -> bool {
        let leader = self.leader.borrow().as_ref().map(|leader| leader.id);
        leader.is_some_and(|leader| {
            let answered = || self.majority_heard().is_some_and(|ago| ago <= self.timing.election_timeout());
            leader != self.node || answered()
        })
    }

    /// Voters by node id, as of the newest membership that this node knows.
    pub fn voters(&self) -> BTreeMap<u64, Peer> {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let voters = members.voter_ids();
        voters.filter_map(|id| Some((id, members.get_node(&id)?.clone()))).collect()
    }

    /// Greatest cluster time received from the newest leader. If this node becomes leader, its own clock must
    /// not start lower.
    pub(crate) fn heard_time(&self) -> Time {
        Time(self.contact.leader_time_ms())
    }

    /// Last cluster time sent by the newest leader or by this node.
    pub fn cluster_time(&self) -> Time {
        let (_, own_ms) = *self.contact.own_time.lock();
        self.heard_time().max(Time(own_ms))
    }

    /// Sets the cluster time that this node, as the leader of `term`, sends with its entries and heartbeats
    /// from now on.
    pub(crate) fn tell_time(&self, term: u64, time: Time) {
        *self.contact.own_time.lock() = (term, time.0);
        self.contact.record_progress(time.0);
    }

    /// Returns true if cluster time has stood still for longer than an election takes, or if this node has
    /// not seen it run since its start.
    pub(crate) fn follows_outage(&self) -> bool {
        self.contact.time_progress.lock().follows_outage(Instant::now(), self.contact.timing)
    }

    /// Transfers leadership to the voter with the most advanced log, and waits until it leads.
    pub async fn transfer(&self) -> Result<Leader, TransferError> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(replication) = metrics.replication else {
            return Err(TransferError::NotLeader);
        };
        let members = metrics.membership_config.clone();
        if members.voter_ids().all(|id| id == self.node) {
            return Err(TransferError::Alone);
        }
        let best = members
            .voter_ids()
            .filter(|id| self.answers(*id))
            .max_by_key(|id| replication.get(id).copied().flatten())
            .ok_or(TransferError::NoFollower)?;
        self.transfer_to(best).await
    }

    /// Transfers leadership to a voter, and waits until this or another node leads.
    pub(crate) async fn transfer_to(&self, node: u64) -> Result<Leader, TransferError> {
        if !self.leads() {
            return Err(TransferError::NotLeader);
        }
        let Some(peer) = self.voters().remove(&node).filter(|_| self.answers(node)) else {
            return Err(TransferError::NoFollower);
        };
        let mut leader = self.leader();
        self.raft.trigger().transfer_leader(node).await.map_err(|_| TransferError::Ended)?;
        let another = |leader: &Option<Leader>| leader.as_ref().is_some_and(|leader| leader.id != self.node);
        match timeout(self.timing.election_timeout() * TRANSFER_TIMEOUTS, leader.wait_for(another)).await {
            Ok(Ok(leader)) => leader.clone().ok_or(TransferError::Ended),
            Ok(Err(_)) => Err(TransferError::Ended),
            Err(_) => Err(TransferError::NotTaken(peer.name)),
        }
    }

    /// Returns true if another member responded to this leader within the last election timeout.
    fn answers(&self, node: u64) -> bool {
        let ago = self.contacts().get(&node).copied().flatten();
        node != self.node && ago.is_some_and(|ago| ago <= self.timing.election_timeout())
    }
}

/// Raft of this node, and the receivers of its changes.
pub(super) struct LeadershipPublisher {
    pub(super) raft: openraft::Raft<Types, StateMachine>,
    pub(super) cluster: ClusterId,
    pub(super) contact: Arc<LeaderContact>,
    pub(super) campaign_pause: Arc<CampaignPause>,
    pub(super) links: Arc<Links>,
    pub(super) observer: Arc<dyn NodeMetrics>,
    /// Receives the members and the feature level in force.
    pub(super) gate: Arc<dyn Gate>,
    pub(super) applied: watch::Receiver<super::Applied>,
    /// Receives the current leader.
    pub(super) leader_sender: watch::Sender<Option<Leader>>,
}

/// Follows the leadership until Raft ends.
pub(super) async fn follow(publisher: LeadershipPublisher) {
    let raft = publisher.raft.clone();
    let contact = publisher.contact.clone();
    tokio::select! {
        biased;
        () = publish(publisher) => {}
        () = failover::run(&raft, &contact, contact.timing) => {}
    }
}

/// Publishes the leader, the members and the feature level, and keeps Raft's [pace](super::pace), until Raft
/// ends. Runs after each change of role or members, and by a timer, because a silent leader causes no change.
async fn publish(publisher: LeadershipPublisher) {
    let LeadershipPublisher {
        raft,
        cluster,
        contact,
        campaign_pause,
        links,
        observer,
        gate,
        applied,
        leader_sender,
    } = publisher;
    let mut metrics = raft.server_metrics();
    let mut members = None;
    let mut was_learner = false;
    let mut began = None;
    let mut counted_term = None;
    let mut has_missed_leader = false;
    let mut pace = Pace::new(contact.timing);
    loop {
        // A clone, because a borrow would block openraft.
        let seen = metrics.borrow_watched().clone();
        let unanswered = unanswered(&raft, &seen, &mut began);
        contact.heartbeats_paused.store(!contact.timing.sends_heartbeats(unanswered), Ordering::Relaxed);
        contact.is_learner.store(seen.state == ServerState::Learner, Ordering::Relaxed);
        if seen.state == ServerState::Leader
            && let Some(acked) = &raft.metrics().borrow_watched().last_quorum_acked
        {
            *contact.led_at.lock() = Instant::now().checked_sub(acked.elapsed());
        }
        let entries = (*seen.membership_config.log_id(), *seen.committed_membership_config.log_id());
        if members.replace(entries) != Some(entries)
            && let Some(rosters) =
                rosters(cluster, &seen.membership_config, &seen.committed_membership_config)
        {
            gate.members_are(rosters);
            match member_role(seen.committed_membership_config.membership(), seen.id) {
                MemberRole::Learner => was_learner = true,
                MemberRole::Voter if mem::take(&mut was_learner) => tracing::info!("this server votes now"),
                MemberRole::Voter | MemberRole::Other => {}
            }
        }
        gate.rules_are(applied.borrow().state.rules());
        let heard = |id: &u64| *id == seen.id || contact.has_leader();
        let leader = seen.current_leader.filter(heard).and_then(|id| {
            let peer = seen.membership_config.membership().get_node(&id)?;
            Some(Leader {
                id,
                name: peer.name.clone(),
                peer_address: links.addresses().current(id, &peer.address),
                term: seen.vote.leader_id.term,
            })
        });
        if leader.as_ref().is_some_and(|leader| counted_term.replace(leader.term) != Some(leader.term)) {
            observer.raft(RaftEvent::NewLeader);
            if has_missed_leader {
                observer.raft(RaftEvent::LeaderReplaced);
            }
        }
        has_missed_leader = (has_missed_leader && leader.is_none())
            || contact.leader_heard().is_some_and(|ago| ago >= contact.timing.lease());
        leader_sender.send_if_modified(|known| {
            let changed = *known != leader;
            *known = leader;
            changed
        });
        let decision = match seen.state {
            ServerState::Leader => pace.lead(Instant::now()),
            // A follower that has left its leader, for example by a vote, may have to campaign sooner.
            _ => pace.follow(seen.current_leader.and(contact.since_last_contact()), Instant::now()),
        };
        let may_campaign = decision.may_campaign && !campaign_pause.is_active();
        // Each call wakes Raft.
        if raft.runtime_config().is_elect_enabled() != may_campaign {
            raft.runtime_config().elect(may_campaign);
        }
        if decision.sends_heartbeat && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::select! {
            biased;
            changed = timeout_at(decision.next, leadership_change(&mut metrics, &seen)) => {
                if let Ok(Err(_)) = changed {
                    return;
                }
            }
            // After a restart or a silence the vote names the leader already, so no metric changes.
            () = contact.leader_returned.notified() => {}
        }
        let late = decision.next.elapsed();
        if late > contact.timing.heartbeat() {
            observer.raft(RaftEvent::Paused(late));
        }
    }
}

/// Waits until the role, the vote, the leader or the members differ from `seen`. A follower's metrics also
/// change with each message of its leader.
async fn leadership_change(
    metrics: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    seen: &RaftServerMetrics<Types>,
) -> Result<(), RecvError> {
    let leadership = |of: &RaftServerMetrics<Types>| {
        let members = [*of.membership_config.log_id(), *of.committed_membership_config.log_id()];
        (of.state, of.vote, of.current_leader, members)
    };
    while leadership(&metrics.borrow_watched()) == leadership(seen) {
        metrics.changed().await?;
    }
    Ok(())
}

/// Time since a majority last responded to this leader. Zero if this node isn't the leader, or is the only
/// voter. `began` keeps the term that it leads, and the start of that term.
fn unanswered(
    raft: &openraft::Raft<Types, StateMachine>,
    seen: &RaftServerMetrics<Types>,
    began: &mut Option<(u64, Instant)>,
) -> Duration {
    let voters = seen.membership_config.membership().voter_ids();
    if seen.state != ServerState::Leader || voters.into_iter().all(|id| id == seen.id) {
        *began = None;
        return Duration::ZERO;
    }
    let term = seen.vote.leader_id.term;
    // The votes in the election count as the first responses.
    let elected = match *began {
        Some((of, elected)) if of == term => elected,
        _ => Instant::now(),
    };
    *began = Some((term, elected));
    let answered = raft.data_metrics().borrow_watched().last_quorum_acked;
    answered.map_or(elected.elapsed(), |answered| answered.elapsed())
}

/// Role of a server in its cluster.
enum MemberRole {
    Learner,
    Voter,
    /// The server isn't a member, or a membership change is in its joint phase. Then the votes of the old
    /// members are still needed. If one of them is lost now, there may be no leader any more.
    Other,
}

fn member_role(membership: &Membership, node: u64) -> MemberRole {
    if membership.get_joint_config().len() > 1 || membership.get_node(&node).is_none() {
        MemberRole::Other
    } else if membership.voter_ids().any(|voter| voter == node) {
        MemberRole::Voter
    } else {
        MemberRole::Learner
    }
}

/// Members as of the log. `None` while the log has none.
fn rosters(cluster: ClusterId, newest: &StoredMembership, committed: &StoredMembership) -> Option<Rosters> {
    let newest = Roster::of(cluster, newest)?;
    // No membership is known to be committed before the first entry is.
    let committed = Roster::of(cluster, committed).unwrap_or_else(|| Roster { at: None, ..newest.clone() });
    Some(Rosters { newest, committed })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::advance;

    use super::{LeaderContact, Timing};

    #[tokio::test(start_paused = true)]
    async fn only_the_first_message_after_a_start_or_a_silence_wakes_the_publisher() {
        let timing = Timing::default();
        let contact = LeaderContact::new(timing);
        let message_wakes = || {
            contact.record_leader(1, 0);
            contact.leader_returned.notified().now_or_never().is_some()
        };
        assert!(message_wakes());
        advance(timing.heartbeat()).await;
        assert!(!message_wakes());
        advance(timing.election_timeout() + timing.heartbeat()).await;
        assert!(message_wakes());
    }

    #[test]
    fn the_time_of_an_earlier_leader_is_ignored() {
        let contact = LeaderContact::new(Timing::default());
        contact.record_leader(1, 9_000);
        contact.record_leader(1, 8_000);
        assert_eq!(contact.leader_time_ms(), 9_000, "what overtook another message tells nothing new");
        // The new leader never received 9,000, and has set deadlines since.
        contact.record_leader(2, 6_000);
        contact.record_leader(1, 9_100);
        assert_eq!(contact.leader_time_ms(), 6_000);
    }

    #[test]
    fn a_reelected_leader_does_not_send_the_time_of_its_earlier_term() {
        let contact = LeaderContact::new(Timing::default());
        *contact.own_time.lock() = (1, 9_000);
        assert_eq!(contact.time_of_term(1), 9_000);
        assert_eq!(contact.time_of_term(3), 0, "its clock of term 3 has not begun");
    }
}
