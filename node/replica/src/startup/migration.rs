//! Start of a server whose data is below the [lowest feature level that it serves](RULES_MIN).
//!
//! The first leader raises that level at once, and older releases can't read what follows. So such a server takes no part
//! beside an older release, and waits until a majority of the voters runs its own. Until then it casts no vote, and
//! writes neither an entry nor a checkpoint: the former release can still start in its directory.
//!
//! A server that only lags behind, or is new, may run beside the previous release. The peer says which case it is.

use std::collections::BTreeSet;

use spine_core::{RULES_KNOWN, RULES_MIN};

use super::{
    hello::{self, NoIntroduction},
    refusal::StartRefusal,
};
use crate::{peer::Links, raft::roster::Roster};

/// Server that has answered.
#[derive(Clone, Debug)]
pub(super) struct RunningPeer {
    name: String,
    node: u64,
    release: PeerRelease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerRelease {
    /// This release, or a newer one.
    Current,
    /// The previous release, in a cluster whose feature level this one serves.
    Previous,
    /// Any older release, in a cluster below that level.
    Outdated,
}

impl RunningPeer {
    /// Asks the server at `address`.
    pub(super) async fn ask(links: &Links, address: &str) -> Result<Self, NoIntroduction> {
        let peer = hello::ask_introduction(links, address).await?;
        let release = if peer.rules >= RULES_KNOWN {
            PeerRelease::Current
        } else {
            // No message has the level in force. But a server refuses a release that doesn't know it.
            match hello::ask_introduction_knowing(RULES_MIN - 1, links, address).await {
                Err(NoIntroduction::Refused(_)) if peer.rules >= RULES_MIN => PeerRelease::Previous,
                Ok(_) | Err(NoIntroduction::Refused(_)) => PeerRelease::Outdated,
                Err(error) => return Err(error),
            }
        };
        Ok(Self { name: peer.name, node: peer.node, release })
    }

    /// Refuses to take part beside this server, if its cluster must be migrated.
    pub(super) fn check_release(&self) -> Result<(), StartRefusal> {
        match self.release {
            PeerRelease::Current | PeerRelease::Previous => Ok(()),
            PeerRelease::Outdated => Err(StartRefusal::BesideOlderRelease { other: self.name.clone() }),
        }
    }
}

/// Returns whether the server `own` may start Raft, or has to ask again.
///
/// # Errors
/// A member runs an older release.
pub(super) fn may_start(own: u64, roster: &Roster, peers: &[RunningPeer]) -> Result<bool, StartRefusal> {
    let members = || peers.iter().filter(|peer| roster.member(peer.node).is_some());
    // It outweighs one that is still replaying its log.
    if members().any(|peer| peer.release == PeerRelease::Previous) {
        return Ok(true);
    }
    members().try_for_each(RunningPeer::check_release)?;
    let running: BTreeSet<u64> = members().map(|peer| peer.node).chain([own]).collect();
    let voters = || roster.members.iter().filter(|(_, member)| member.votes);
    Ok(2 * voters().filter(|(node, _)| running.contains(node)).count() > voters().count())
}

#[cfg(test)]
mod tests {
    use super::{PeerRelease::*, *};
    use crate::{
        raft::{Peer, roster::RosterMember},
        startup::identity::Identity,
    };

    /// Decision of server 1 among the voters 1 to 5 and the learner 6.
    fn decide(peers: &[(u64, PeerRelease)]) -> Result<bool, StartRefusal> {
        let peer = |node| Peer { name: format!("n{node}"), address: String::new() };
        let mut roster = Roster::alone(Identity::random(&*crate::World::real().rng), peer(1));
        roster.members =
            (1..=6).map(|node| (node, RosterMember { peer: peer(node), votes: node < 6 })).collect();
        let running = |&(node, release)| RunningPeer { name: peer(node).name, node, release };
        may_start(1, &roster, &peers.iter().map(running).collect::<Vec<_>>())
    }

    #[test]
    fn old_data_waits_for_a_majority_of_the_voters_with_this_release() {
        assert_eq!(decide(&[(2, Current), (3, Current)]), Ok(true));
        // A server at two addresses, a learner, a stranger, and this server itself.
        assert_eq!(
            decide(&[(2, Current), (2, Current), (6, Current), (7, Current), (1, Current)]),
            Ok(false)
        );
    }

    #[test]
    fn any_member_with_an_older_release_stops_the_start() {
        let refusal = StartRefusal::BesideOlderRelease { other: "n6".into() };
        assert_eq!(decide(&[(2, Current), (3, Current), (6, Outdated)]), Err(refusal));
        assert_eq!(
            decide(&[(2, Current), (3, Current), (7, Outdated)]),
            Ok(true),
            "it is of another cluster"
        );
    }

    #[test]
    fn a_server_that_only_lags_starts_beside_the_previous_release() {
        assert_eq!(decide(&[(2, Outdated), (3, Previous)]), Ok(true));
        assert_eq!(decide(&[(7, Previous)]), Ok(false));
    }
}
