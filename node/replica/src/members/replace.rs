//! Replacement of a member by a server with another name. Once the new server is a voter, it has the old one
//! removed.
//!
//! So there are never fewer voters than before, and the leader's own checks decide whether the removal is
//! safe. The replaced member is the one that had the name when this server joined. A server that takes the
//! same name later is left alone, however often this server starts with the same command line.

use std::{sync::Arc, time::Duration};

use spine_registry::Error;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::changes::Members;
use crate::{
    raft::{Consensus, roster::Roster},
    startup::identity::Identity,
};

/// Interval at which this server checks whether it is a voter, and tries the removal.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Timeout of a removal. It takes an entry or two, and an election if the removed server leads.
const REMOVED_WITHIN: Duration = Duration::from_secs(10);

/// Member that is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    name: String,
    node: u64,
}

impl Replaced {
    /// Finds the member `name` in the roster with which this server joined; `None` if there was none.
    pub fn of(joined: Option<&Roster>, name: &str) -> Option<Self> {
        let members = joined.into_iter().flat_map(|roster| &roster.members);
        let node = members.filter(|(_, member)| member.peer.name == name).map(|(node, _)| *node);
        node.max().map(|node| Self { name: name.to_owned(), node })
    }

    /// Decides from the present members whether it is time to remove the replaced one.
    fn next_step(&self, roster: &Roster, own: u64) -> ReplacementStep {
        let namesakes = roster.members.values().filter(|member| member.peer.name == self.name);
        if roster.member(self.node).is_none() || namesakes.count() > 1 {
            return ReplacementStep::Finished;
        }
        match roster.member(own) {
            Some(member) if member.votes => ReplacementStep::Remove,
            Some(_) | None => ReplacementStep::Wait,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplacementStep {
    /// This server is not a voter yet.
    Wait,
    /// This server is a voter, so the replaced member can be removed.
    Remove,
    /// The replaced member is gone, or a server of the same name replaces it.
    Finished,
}

/// Waits until this server is a voter, and then has the replaced member removed.
pub async fn run(consensus: Arc<Consensus>, members: Arc<Members>, identity: Identity, replaced: Replaced) {
    let mut looks = interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut said = String::new();
    loop {
        looks.tick().await;
        let Some(roster) = consensus.roster(identity.cluster) else {
            continue;
        };
        match replaced.next_step(&roster, identity.node) {
            ReplacementStep::Wait => continue,
            ReplacementStep::Finished => return,
            ReplacementStep::Remove => {}
        }
        let deadline = Instant::now() + REMOVED_WITHIN;
        match members.remove_one(&replaced.name, replaced.node, deadline).await {
            Ok(_) => {
                tracing::info!(server = replaced.name, "this server has replaced a member");
                return;
            }
            Err(Error::NoMember(_) | Error::ShuttingDown) => return,
            Err(error) => {
                let why = error.to_string();
                if why != said {
                    tracing::warn!(
                        server = replaced.name,
                        why,
                        "the replaced member is not removed yet; this is tried again"
                    );
                    said = why;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        raft::{Peer, roster::RosterMember},
        startup::identity::ClusterId,
    };

    const OWN: u64 = 9;

    /// Roster with these members: node id, name, and a flag for voters.
    fn roster(members: &[(u64, &str, bool)]) -> Roster {
        let member = |(node, name, votes): &(u64, &str, bool)| {
            let peer = Peer { name: (*name).to_owned(), address: format!("{name}:8300") };
            (*node, RosterMember { peer, votes: *votes })
        };
        Roster {
            cluster: ClusterId(7),
            at: None,
            members: members.iter().map(member).collect::<BTreeMap<_, _>>(),
        }
    }

    #[test]
    fn the_replaced_member_is_removed_once_this_server_is_a_voter() {
        let joined = roster(&[(1, "n1", true), (2, "n2", true), (OWN, "n4", false)]);
        assert_eq!(Replaced::of(Some(&joined), "n3"), None);
        assert_eq!(Replaced::of(None, "n2"), None);
        let replaced = Replaced::of(Some(&joined), "n2").unwrap();
        assert_eq!(replaced.next_step(&joined, OWN), ReplacementStep::Wait);
        let votes = roster(&[(1, "n1", true), (2, "n2", true), (OWN, "n4", true)]);
        assert_eq!(replaced.next_step(&votes, OWN), ReplacementStep::Remove);
    }

    #[test]
    fn a_later_server_of_the_same_name_stays() {
        let joined = roster(&[(2, "n2", true), (OWN, "n4", false)]);
        let replaced = Replaced::of(Some(&joined), "n2").unwrap();
        let gone = roster(&[(OWN, "n4", true)]);
        let again = roster(&[(3, "n2", true), (OWN, "n4", true)]);
        let coming = roster(&[(2, "n2", true), (3, "n2", false), (OWN, "n4", true)]);
        for members in [gone, again, coming] {
            assert_eq!(replaced.next_step(&members, OWN), ReplacementStep::Finished, "{members:?}");
        }
    }
}
