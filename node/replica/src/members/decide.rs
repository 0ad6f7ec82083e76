//! Decisions about members: join, promotion and removal. They follow from what the leader sees. Nothing here
//! waits or sends requests.
//!
//! A new server is a learner until it has caught up. Invariant: one change of the members at a time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use spine_core::{Autopilot, etcd::EtcdCluster};

use super::health::{HealthHistory, Moment};
use crate::{
    limits,
    raft::{Change, MemberState, MembersView, Peer, Phase},
};

/// Decision about a server that asks to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinDecision {
    /// The server is a member already.
    AlreadyMember,
    /// Change that admits the server.
    Admit(Change),
    /// The server can't be a member: cause and remedy.
    Refused(String),
    /// A member has the same name and answers.
    NameInUse(String),
    /// A member has the same name, and may have been silent only for a moment. The caller must ask again
    /// soon.
    Recheck,
    /// Reason why no server can join at present.
    NotNow(String),
}

/// Decides whether the server `peer`, whose directory has the node id `node`, may join. `ago` is the time
/// since its request.
///
/// A new server begins as a learner. If a member of its name no longer answers, the new server replaces it: a
/// learner is removed at once, a voter when the new server becomes one. A leader that was busy, or is new,
/// has not received answers from all servers, so it waits for them first.
pub fn join(seen: &MembersView, node: u64, peer: &Peer, ago: Duration) -> JoinDecision {
    if let Some(known) = seen.members.get(&node) {
        return if known.peer.name == peer.name {
            JoinDecision::AlreadyMember
        } else {
            JoinDecision::Refused(format!(
                "the directory of {:?} is asked for under the name {:?} (--name)",
                known.peer.name, peer.name
            ))
        };
    }
    if seen.phase != Phase::Settled {
        return JoinDecision::NotNow("another change of the members is under way".to_owned());
    }
    let named: Vec<_> = named(seen, &peer.name).collect();
    if let Some((_, live)) = named.iter().find(|(id, member)| seen.hears(**id, member)) {
        return JoinDecision::NameInUse(format!(
            "a server named {:?} is a member and answers at {}; give this one another --name, or stop that one if this \
             one is to take its place",
            peer.name, live.peer.address
        ));
    }
    if !named.is_empty() && ago < seen.timing.election_timeout() {
        return JoinDecision::Recheck;
    }
    let at_address = |(id, member): &(&u64, &MemberState)| {
        member.peer.address == peer.address && member.peer.name != peer.name && seen.hears(**id, member)
    };
    if let Some((_, other)) = seen.members.iter().find(at_address) {
        return JoinDecision::Refused(format!(
            "{} is the address of {:?}; give this server one of its own (--peer-addr, --advertise-peer-addr)",
            peer.address, other.peer.name
        ));
    }
    // Each name counts as one vote, because a server with the name of a member replaces it.
    let votes: BTreeSet<&str> = seen.members.values().map(|member| &*member.peer.name).collect();
    if named.is_empty() && votes.len() >= limits::VOTERS_MAX {
        return JoinDecision::Refused(format!(
            "the cluster has {} servers that vote or are about to, and more would make it slower and not safer; remove one \
             first (`spine members remove`)",
            votes.len()
        ));
    }
    let instead_of: BTreeSet<u64> = learners(named.iter().copied());
    let learning = seen.members.values().filter(|member| !member.votes).count();
    if learning - instead_of.len() >= limits::LEARNERS_MAX {
        return JoinDecision::NotNow(format!("{learning} servers are catching up already"));
    }
    JoinDecision::Admit(Change::Add { node, peer: peer.clone(), instead_of })
}

/// Request to remove a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalRequest {
    /// Name of the server.
    pub name: String,
    /// Node ids of the members that had this name at the time of the request. A server that takes the name
    /// later is not meant, however often the request is repeated. Empty: whichever servers have the name.
    pub nodes: BTreeSet<u64>,
    /// Removes the server even if too few of the remaining voters answer.
    pub forced: bool,
}

impl RemovalRequest {
    fn means(&self, node: u64, member: &MemberState) -> bool {
        member.peer.name == self.name && (self.nodes.is_empty() || self.nodes.contains(&node))
    }
}

/// Decision about a request to remove a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalDecision {
    /// No member has the name.
    Unknown,
    /// Change that removes the server, and the server's node id. If a voter and learners have the name, this
    /// is the id of the voter.
    Remove(Change, u64),
    /// The server leads: another one must take over first.
    HandOver,
    /// The removal would be unsafe: cause and remedy.
    Refused(String),
    /// Reason why no server can be removed at present.
    NotNow(String),
}

/// Decides whether a server may be removed. `ago` is the time since the request.
///
/// The remaining servers must be able to go on: a majority of their voters must have answered since the
/// request, unless it is `forced`. A server that answered before may have died meanwhile. Then the removal
/// itself could not be committed, nor anything after it. The last voter is never removed.
pub fn removal(seen: &MembersView, wish: &RemovalRequest, ago: Duration) -> RemovalDecision {
    let name = &wish.name;
    let members = seen.members.iter();
    let meant: Vec<_> = members.filter(|(id, member)| wish.means(**id, member)).collect();
    // Also for a server that is missing: the entry that removes it may still be replaced.
    if seen.phase != Phase::Settled {
        return RemovalDecision::NotNow("another change of the members is under way".to_owned());
    }
    let Some((counts, _)) = meant.iter().max_by_key(|(_, member)| member.votes) else {
        return RemovalDecision::Unknown;
    };
    let rest: Vec<_> = seen.voters().filter(|(id, member)| !wish.means(**id, member)).collect();
    if rest.is_empty() {
        return RemovalDecision::Refused(format!(
            "{name} is the only voter, and a cluster needs one; to end the cluster, stop the server and delete its directory"
        ));
    }
    let voters: BTreeSet<u64> = meant.iter().filter(|(_, member)| member.votes).map(|(id, _)| **id).collect();
    if !voters.is_empty() && !wish.forced {
        let answers = |(id, member): &&(&u64, &MemberState)| seen.heard_within(ago, **id, member);
        let live = rest.iter().filter(answers).count();
        let quorum = rest.len() / 2 + 1;
        if live < quorum {
            let silent = rest.iter().filter(|member| !answers(member));
            let silent: Vec<_> = silent.map(|(_, member)| member.peer.name.as_str()).collect();
            return RemovalDecision::Refused(format!(
                "without {name} the cluster has {} voters, of which {live} answer, and {quorum} are needed: nothing could be \
                 written any more until {} is back, the removal itself included; start or replace that one first, or force \
                 it (--force)",
                rest.len(),
                silent.join(" or "),
            ));
        }
    }
    if voters.contains(&seen.leader) {
        return RemovalDecision::HandOver;
    }
    let learners = learners(meant.iter().copied());
    RemovalDecision::Remove(Change::Remove { voters, learners }, **counts)
}

/// The leader's memory between two checks of its members.
#[derive(Clone, Debug, Default)]
pub struct Steward {
    /// Committed index at the last check; `None` before the first one.
    committed: Option<u64>,
    /// Health of the members.
    pub(super) health: HealthHistory,
    /// Announcements of etcd's API, which may withhold the vote of a learner.
    pub(super) announced: Arc<EtcdCluster>,
}

impl Steward {
    /// Returns the change that is due, if there is one. There is one at a time, and none while another change
    /// is in progress.
    ///
    /// A learner has caught up when it has everything that was committed at the last check, however fast the
    /// log grows.
    pub fn next(&mut self, seen: &MembersView, settings: &Autopilot, now: Moment) -> Option<Change> {
        let before = self.committed.replace(seen.committed);
        self.health.update(seen, settings, now);
        match seen.phase {
            Phase::Uncommitted => None,
            Phase::Halfway => Some(Change::Finish),
            Phase::Settled => {
                address_change(seen).or_else(|| self.promotion(seen, before?, settings, now.monotonic))
            }
        }
    }

    /// Promotion of a learner that has caught up, and has been healthy for as long as the settings require.
    fn promotion(
        &self,
        seen: &MembersView,
        committed: u64,
        settings: &Autopilot,
        now: Duration,
    ) -> Option<Change> {
        let stable = Duration::from_millis(settings.stable_before_vote.0);
        seen.members.iter().find_map(|(id, learner)| {
            // Its vote may be needed at once, so it must answer now.
            let there = !learner.votes
                && seen.heard_within(seen.timing.gap(), *id, learner)
                && learner.matched.is_some_and(|matched| matched >= committed)
                && (stable.is_zero() || self.health.lasts(*id, true, stable, now));
            let others = named(seen, &learner.peer.name).filter(|(_, member)| member.votes);
            let others: Vec<_> = others.collect();
            // A voter of its name that has returned meanwhile keeps its vote.
            let free = !others.iter().any(|(id, member)| seen.hears(**id, member));
            // Earlier releases admitted more servers than may vote. These stay learners.
            let room = !others.is_empty() || seen.voters().count() < limits::VOTERS_MAX;
            if !(there && free && room) || self.announced.withholds_vote(*id, &learner.peer.address) {
                return None;
            }
            let mut instead_of: BTreeSet<u64> = others.iter().map(|(id, _)| **id).collect();
            if instead_of.is_empty() {
                match self.lost_voter(seen, settings, now) {
                    LostVoter::None => {}
                    LostVoter::Silent => return None,
                    LostVoter::Lost(lost) => {
                        instead_of.insert(lost);
                    }
                }
            }
            Some(Change::Promote { node: *id, instead_of })
        })
    }

    /// Voter whose place a new server takes, if the settings allow that.
    fn lost_voter(&self, seen: &MembersView, settings: &Autopilot, now: Duration) -> LostVoter {
        let voters_min = usize::try_from(settings.voters_min).unwrap_or(usize::MAX);
        if !settings.replaces_lost || seen.voters().count() < voters_min {
            return LostVoter::None;
        }
        // A leader that is new, or was paused, has not received answers from all servers yet.
        let lost_after = seen.timing.lost_after();
        let mut silent = seen
            .voters()
            .filter(|(id, member)| !seen.heard_within(seen.timing.gap(), **id, member))
            .peekable();
        if silent.peek().is_none() {
            return LostVoter::None;
        }
        let lost = silent.find(|(id, member)| {
            !seen.heard_within(lost_after, **id, member) && self.health.lasts(**id, false, lost_after, now)
        });
        lost.map_or(LostVoter::Silent, |(id, _)| LostVoter::Lost(*id))
    }
}

/// Voter whose place a new server takes.
enum LostVoter {
    /// No voter is lost.
    None,
    /// A voter is silent, and may be lost soon.
    Silent,
    /// The voter with this node id is lost.
    Lost(u64),
}

/// Change for a member that reports another address than the one in the log.
fn address_change(seen: &MembersView) -> Option<Change> {
    seen.members.iter().find_map(|(id, member)| {
        let address = member.reported_address.as_ref()?;
        (*address != member.peer.address).then(|| Change::Move {
            node: *id,
            peer: Peer { address: address.clone(), ..member.peer.clone() },
        })
    })
}

impl MembersView {
    fn voters(&self) -> impl Iterator<Item = (&u64, &MemberState)> {
        self.members.iter().filter(|(_, member)| member.votes)
    }

    /// Returns whether a member has answered within the election timeout. If not, another server may replace
    /// it.
    fn hears(&self, id: u64, member: &MemberState) -> bool {
        self.heard_within(self.timing.election_timeout(), id, member)
    }

    /// Returns whether a member has acknowledged something that was sent within this time. The leader itself
    /// always has.
    fn heard_within(&self, time: Duration, id: u64, member: &MemberState) -> bool {
        id == self.leader || member.heard.is_some_and(|heard| heard <= time)
    }
}

fn named<'a>(seen: &'a MembersView, name: &str) -> impl Iterator<Item = (&'a u64, &'a MemberState)> {
    seen.members.iter().filter(move |(_, member)| member.peer.name == name)
}

fn learners<'a>(members: impl Iterator<Item = (&'a u64, &'a MemberState)>) -> BTreeSet<u64> {
    members.filter(|(_, member)| !member.votes).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests;
