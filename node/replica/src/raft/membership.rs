//! Members of the cluster as its leader sees them, and changes of the membership. Changes go through the log,
//! one at a time.
//!
//! [`crate::members`] decides on the changes. openraft adds or removes one voter with one log entry, and
//! makes other changes of the voters with two (joint consensus). If the leader fails between them, both sets
//! of voters stay in force until the next leader applies [`Change::Finish`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::{
    ChangeMembers, LogIdOptionExt,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    raft::Precondition,
};
use spine_storage::log::Position;

use super::{
    Consensus,
    roster::Roster,
    timing::Timing,
    types::{Peer, Types},
    wire,
};
use crate::startup::identity::ClusterId;

/// Members of the cluster, as the leader sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersView {
    /// Node id of the leader.
    pub leader: u64,
    /// Position of the log entry that set the members.
    pub at: Option<Position>,
    /// Progress of the last membership change.
    pub phase: Phase,
    /// Commit index.
    pub committed: u64,
    /// Heartbeat interval and timeouts.
    pub timing: Timing,
    /// All members by node id, the leader included.
    pub members: BTreeMap<u64, MemberState>,
}

/// Progress of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The change is complete.
    Settled,
    /// The entry of the change isn't committed yet.
    Uncommitted,
    /// The change is in its joint phase: the old and the new set of voters are both in force.
    Halfway,
}

/// State of a member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// Name, and the address in the log.
    pub peer: Peer,
    /// Address that the member itself reported, if any.
    pub reported_address: Option<String>,
    /// True for a voter, false for a learner.
    pub votes: bool,
    /// Index of the last log entry that the member is known to have. `None` if unknown.
    pub matched: Option<u64>,
    /// Time since its last response. `None` if it hasn't responded since this leader was elected.
    pub heard: Option<Duration>,
}

/// Membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Completes a change that an earlier leader left in its joint phase.
    Finish,
    /// Adds a learner, in place of other learners.
    Add {
        /// Node id of the new learner.
        node: u64,
        /// Name and address.
        peer: Peer,
        /// Learners to remove.
        instead_of: BTreeSet<u64>,
    },
    /// Turns a learner into a voter, in place of other voters.
    Promote {
        /// The learner.
        node: u64,
        /// Voters to remove.
        instead_of: BTreeSet<u64>,
    },
    /// Changes the address of a member.
    Move {
        /// Node id of the member.
        node: u64,
        /// Name and address.
        peer: Peer,
    },
    /// Removes members.
    Remove {
        /// Voters to remove.
        voters: BTreeSet<u64>,
        /// Learners to remove.
        learners: BTreeSet<u64>,
    },
}

/// Error of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node isn't the leader. Either nothing was proposed, or the change is in its joint phase and the
    /// next leader completes it.
    #[error("this node does not lead")]
    NotLeader,
    /// Another change is in progress or was a moment ago, or this leader's first entry isn't committed yet.
    /// Nothing was proposed.
    #[error("another change of the members is under way")]
    Busy,
    /// The change was proposed, and may or may not take effect.
    #[error("leadership changed before it was committed")]
    Unknown,
    /// Raft can't perform this change.
    #[error("{0}")]
    Impossible(String),
    /// Raft has ended.
    #[error("raft has ended")]
    Ended,
}

impl Consensus {
    /// Returns the members and their state. `None` if this node isn't the leader.
    pub(crate) fn composition(&self) -> Option<MembersView> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication?;
        let newest = metrics.membership_config;
        let voters: BTreeSet<u64> = newest.voter_ids().collect();
        let contacts = self.contacts();
        let standing = |(id, peer): (&u64, &Peer)| {
            let matched = if *id == self.node {
                metrics.last_log_index
            } else {
                matched.get(id).copied().flatten().index()
            };
            let standing = MemberState {
                peer: peer.clone(),
                reported_address: self.links.addresses().reported(*id),
                votes: voters.contains(id),
                matched,
                heard: contacts.get(id).copied().flatten(),
            };
            (*id, standing)
        };
        Some(MembersView {
            leader: self.node,
            at: newest.log_id().as_ref().map(wire::position),
            phase: if newest.log_id() != metrics.committed_membership_config.log_id() {
                Phase::Uncommitted
            } else if newest.membership().get_joint_config().len() > 1 {
                Phase::Halfway
            } else {
                Phase::Settled
            },
            committed: metrics.local_committed.index().unwrap_or(0),
            timing: self.timing,
            members: newest.nodes().map(standing).collect(),
        })
    }

    /// Names of the members by node id. Includes members that a change in progress adds or removes.
    pub(crate) fn member_names(&self) -> BTreeMap<u64, String> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let rosters = [metrics.membership_config, metrics.committed_membership_config];
        let members = rosters.iter().flat_map(|roster| roster.nodes());
        members.map(|(id, peer)| (*id, peer.name.clone())).collect()
    }

    /// Members as of the newest log entry that is known to be committed.
    pub fn roster(&self, cluster: ClusterId) -> Option<Roster> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        Roster::of(cluster, &metrics.committed_membership_config)
    }

    /// Members as of the newest log entry, committed or not. Raft counts votes by these.
    pub(crate) fn newest_roster(&self, cluster: ClusterId) -> Option<Roster> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        Roster::of(cluster, &metrics.membership_config)
    }

    /// Changes the members, and waits until the change is committed. `decide` chooses the change from the
    /// current state of the members. If it returns an error instead, nothing is changed.
    pub async fn change_members<T>(
        &self,
        decide: impl FnOnce(&MembersView) -> Result<Change, T>,
    ) -> Result<Result<(), T>, ChangeError> {
        let Ok(_changing_members) = self.change_lock.try_lock() else {
            return Err(ChangeError::Busy);
        };
        // A snapshot that can't be loaded leaves an empty state, in which the caller has found no revocation.
        if self.applied.borrow().position.is_none() {
            return Err(ChangeError::NotLeader);
        }
        let composition = self.composition().ok_or(ChangeError::NotLeader)?;
        let change = match decide(&composition) {
            Ok(change) => change,
            Err(nothing) => return Ok(Err(nothing)),
        };
        tracing::info!(?change, "changing the members");
        let as_seen =
            Precondition::LastMembershipLogId { last_membership_log_id: composition.at.map(wire::log_id) };
        // Voters that go are members no longer: nothing is left of them as learners.
        let changed = self.raft.change_membership_if(wanted(change), false, [as_seen]).await;
        changed.map(|_| Ok(())).map_err(|error| change_error(&error))
    }
}

fn wanted(change: Change) -> ChangeMembers<u64, Peer> {
    match change {
        Change::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        Change::Add { node, peer, instead_of } => ChangeMembers::Batch(vec![
            ChangeMembers::RemoveNodes(instead_of),
            ChangeMembers::AddNodes([(node, peer)].into()),
        ]),
        Change::Promote { node, instead_of } => ChangeMembers::Batch(vec![
            ChangeMembers::RemoveVoters(instead_of),
            ChangeMembers::AddVoterIds([node].into()),
        ]),
        Change::Move { node, peer } => ChangeMembers::SetNodes([(node, peer)].into()),
        Change::Remove { voters, learners } => ChangeMembers::Batch(vec![
            ChangeMembers::RemoveNodes(learners),
            ChangeMembers::RemoveVoters(voters),
        ]),
    }
}

fn change_error(error: &RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
    match error {
        RaftError::Fatal(_) => ChangeError::Ended,
        RaftError::APIError(error) => match error {
            ClientWriteError::ForwardToLeader(_) => ChangeError::NotLeader,
            ClientWriteError::LogEntryDiscarded(_) => ChangeError::Unknown,
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => ChangeError::Busy,
            ClientWriteError::ChangeMembershipError(error) => ChangeError::Impossible(error.to_string()),
        },
    }
}
