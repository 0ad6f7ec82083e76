//! Changes of the members. This node makes them itself while it leads, and sends them to the leader
//! otherwise.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use spine_proto::internal::v1 as proto;
use spine_registry::Error;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tonic::Status;

use super::{
    decide::{self, JoinDecision, RemovalDecision, RemovalRequest, Steward},
    link::{self, Joined, Removed},
};
use crate::{
    peer::Links,
    raft::{Change, ChangeError, Consensus, MembersView, NodeBoot, Peer, wire},
    startup::{identity::Identity, release::Release},
    world::clock::Clock,
};

/// Pause before a change is tried again that was not possible at the moment.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two checks while answers of other servers are awaited.
const RECHECK_PAUSE: Duration = Duration::from_millis(20);
/// Election timeouts for which an unsafe change is tried again. A new leader has not received answers from
/// all servers yet.
const UNSAFE_RETRY_TIMEOUTS: u32 = 2;

/// Interface to change the members of this node's cluster.
pub struct Members {
    pub(super) consensus: Arc<Consensus>,
    pub(crate) links: Arc<Links>,
    pub(crate) me: NodeBoot,
    pub(super) clock: Arc<dyn Clock>,
    /// Memory of this node as the leader.
    pub(super) steward: Mutex<Steward>,
    departure: Arc<Departure>,
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Members").field(&self.me.identity).finish()
    }
}

/// Progress of this server's departure from the cluster, which it asked for itself.
#[derive(Debug)]
pub struct Departure {
    asked: AtomicBool,
    left: watch::Sender<bool>,
}

impl Default for Departure {
    fn default() -> Self {
        Self { asked: AtomicBool::new(false), left: watch::Sender::new(false) }
    }
}

impl Departure {
    /// Records that the cluster has removed this server. Returns whether this server had asked for that.
    pub fn is_over(&self) -> bool {
        let asked = self.asked.load(Ordering::Relaxed);
        if asked {
            self.left.send_replace(true);
        }
        asked
    }

    /// Waits until this server has left.
    pub async fn left(&self) {
        let mut left = self.left.subscribe();
        left.wait_for(|left| *left).await.expect("the sender is here");
    }
}

impl Members {
    /// Creates the interface for the cluster of `consensus`. `boot_number` is the present start of this
    /// server.
    pub fn new(
        consensus: Arc<Consensus>,
        links: Arc<Links>,
        (identity, boot_number): (Identity, u64),
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            consensus,
            links,
            me: NodeBoot { identity, boot_number },
            clock,
            steward: Mutex::default(),
            departure: Arc::default(),
        }
    }

    /// Departure of this server.
    pub fn departure(&self) -> Arc<Departure> {
        self.departure.clone()
    }

    /// Admits a server to the cluster, or has the leader do so.
    pub(super) async fn join(&self, request: proto::JoinRequest) -> Result<Joined, Status> {
        let me = request.me.clone();
        let peer = wire::message_server(me.ok_or_else(|| Status::invalid_argument("malformed server"))?);
        if peer.name.is_empty() || peer.address.is_empty() || request.node_id == 0 {
            return Err(Status::invalid_argument("a server has a name, an address and an id"));
        }
        if self.consensus.leads() {
            let release = Release::reported(request.version, request.rules);
            return Ok(self.admit_server(request.node_id, peer, &release).await);
        }
        let leader = self.consensus.leader().borrow().clone();
        Ok(match leader {
            Some(leader) if leader.id != self.me.identity.node && !request.forwarded => {
                let request = proto::JoinRequest { forwarded: true, ..request };
                let answer = link::ask_join(&self.links, &leader.peer_address, request).await;
                answer.unwrap_or_else(|why| Joined::NotNow(format!("the leader, {}: {why}", leader.name)))
            }
            Some(_) => Joined::NotNow("another server leads now".to_owned()),
            None => Joined::NotNow("no leader is known".to_owned()),
        })
    }

    /// Admits a server as the leader.
    async fn admit_server(&self, node: u64, peer: Peer, release: &Release) -> Joined {
        let in_force = self.consensus.applied().borrow().state.rules();
        if let Err(why) = release.check_supports(in_force, &peer.name) {
            return Joined::Refused(why);
        }
        // A removed server still has a valid certificate.
        let is_revoked = self.consensus.applied().borrow().state.identities().refuses_server(&peer.name);
        let asked = Instant::now();
        let decide_join = |seen: &MembersView| match decide::join(seen, node, &peer, asked.elapsed()) {
            JoinDecision::Admit(_) if is_revoked => Err(JoinDecision::Refused(format!(
                "the identity of the server {:?} is revoked; empty its data directory, and join with a new invitation",
                peer.name
            ))),
            JoinDecision::Admit(change) => Ok(change),
            decided => Err(decided),
        };
        let decided = loop {
            match self.consensus.change_members(decide_join).await {
                Ok(Err(JoinDecision::Recheck)) => sleep(RECHECK_PAUSE).await,
                decided => break decided,
            }
        };
        match decided {
            Ok(Ok(()) | Err(JoinDecision::AlreadyMember)) => {
                // A committed change is visible here a moment later.
                let roster = self.consensus.roster(self.me.identity.cluster);
                match roster.filter(|roster| roster.member(node).is_some()) {
                    Some(roster) => Joined::Member(roster),
                    None => Joined::NotNow("it is being admitted".to_owned()),
                }
            }
            Ok(Err(JoinDecision::Refused(why))) | Err(ChangeError::Impossible(why)) => Joined::Refused(why),
            Ok(Err(JoinDecision::NameInUse(why))) => Joined::NameInUse(why),
            Ok(Err(JoinDecision::NotNow(why))) => Joined::NotNow(why),
            Ok(Err(JoinDecision::Admit(_) | JoinDecision::Recheck)) => unreachable!("both are handled above"),
            Err(error) => Joined::NotNow(error.to_string()),
        }
    }

    /// Removes the server that has this name now, and returns its node id.
    ///
    /// # Errors
    /// No member has this name, the removal would be unsafe, or it was not done before the deadline.
    pub async fn remove(&self, name: &str, forced: bool, deadline: Instant) -> Result<u64, Error> {
        let roster = self.consensus.roster(self.me.identity.cluster);
        let members = roster.map_or_default(|roster| roster.members);
        let named = members.iter().filter(|(_, member)| member.peer.name == name);
        let counts = named.clone().max_by_key(|(_, member)| member.votes);
        let wish =
            RemovalRequest { name: name.to_owned(), nodes: named.map(|(id, _)| *id).collect(), forced };
        self.request_removal(&wish, counts.map(|(id, _)| *id), deadline).await
    }

    /// Removes the server with the node id `node`, if it is a member.
    ///
    /// # Errors
    /// The same as for [`remove`](Self::remove).
    pub(crate) async fn remove_by_id(&self, node: u64, deadline: Instant) -> Result<u64, Error> {
        let name = self.consensus.member_names().remove(&node);
        let name = name.ok_or_else(|| Error::NoMember(node.to_string().into()))?;
        self.remove_one(&name, node, deadline).await
    }

    /// Removes the server with the node id `node`, and no other one of its name.
    ///
    /// # Errors
    /// The same as for [`remove`](Self::remove).
    pub(super) async fn remove_one(&self, name: &str, node: u64, deadline: Instant) -> Result<u64, Error> {
        let wish = RemovalRequest { name: name.to_owned(), nodes: BTreeSet::from([node]), forced: false };
        self.request_removal(&wish, Some(node), deadline).await
    }

    /// Has the leader carry out a removal. `counts` is a node that is known to have been a member. Its id is
    /// returned if an earlier attempt turns out to have removed it.
    async fn request_removal(
        &self,
        wish: &RemovalRequest,
        counts: Option<u64>,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let began = Instant::now();
        let mut may_be_done = false;
        let election_timeout = self.consensus.timing().election_timeout();
        loop {
            let leader = self.consensus.leader().borrow().clone();
            let removed = match &leader {
                None => Ok(Removed::NotNow("no leader is known".to_owned())),
                Some(leader) if leader.id == self.me.identity.node => {
                    let removed = timeout_at(deadline, self.remove_here(wish)).await;
                    removed.unwrap_or_else(|_| Err("it was not committed in time".to_owned()))
                }
                Some(leader) => link::remove(&self.links, self.me, leader, wish).await,
            };
            let why = match (removed, counts) {
                (Ok(Removed::Done(id)), _) => return Ok(id),
                (Ok(Removed::Unknown), Some(id)) if may_be_done => return Ok(id),
                (Ok(Removed::Unknown), None) if may_be_done => {
                    let text = "there is no such server now, and an unanswered attempt may have removed it";
                    return Err(Error::Unknown(text.into()));
                }
                (Ok(Removed::Unknown), _) => return Err(Error::NoMember(wish.name.as_str().into())),
                (Ok(Removed::Refused(why)), _)
                    if !may_be_done && began.elapsed() >= election_timeout * UNSAFE_RETRY_TIMEOUTS =>
                {
                    return Err(Error::Unsafe(why.into()));
                }
                (Ok(Removed::Refused(why) | Removed::NotNow(why)), _) => why,
                (Err(why), _) => {
                    may_be_done = true;
                    why
                }
            };
            // By then another server may have the name.
            let may_repeat = !may_be_done || !wish.nodes.is_empty();
            if !may_repeat || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(match leader {
                    None if !may_be_done => Error::NoLeader,
                    _ => Error::Unknown(why.into()),
                });
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Removes a server as the leader. The remaining voters get an election timeout to answer.
    ///
    /// # Errors
    /// The reason why the result is unknown.
    pub(super) async fn remove_here(&self, wish: &RemovalRequest) -> Result<Removed, String> {
        let wished = Instant::now();
        let election_timeout = self.consensus.timing().election_timeout();
        loop {
            let removed = self.try_remove(wish, wished).await?;
            if !matches!(removed, Removed::Refused(_)) || wished.elapsed() > election_timeout {
                return Ok(removed);
            }
            sleep(RECHECK_PAUSE).await;
        }
    }

    async fn try_remove(&self, wish: &RemovalRequest, wished: Instant) -> Result<Removed, String> {
        let mut removed_node = 0;
        let removal = |seen: &MembersView| match decide::removal(seen, wish, wished.elapsed()) {
            RemovalDecision::Remove(change, id) => {
                removed_node = id;
                Ok::<Change, _>(change)
            }
            decided => Err(decided),
        };
        Ok(match self.consensus.change_members(removal).await {
            Ok(Ok(())) => Removed::Done(removed_node),
            Ok(Err(RemovalDecision::Unknown)) => Removed::Unknown,
            Ok(Err(RemovalDecision::Refused(why))) | Err(ChangeError::Impossible(why)) => {
                Removed::Refused(why)
            }
            Ok(Err(RemovalDecision::NotNow(why))) => Removed::NotNow(why),
            Ok(Err(RemovalDecision::HandOver)) => Removed::NotNow(match self.consensus.transfer().await {
                Ok(leader) => format!("{} leads now", leader.name),
                Err(error) => error.to_string(),
            }),
            Ok(Err(RemovalDecision::Remove(..))) => unreachable!("the change is made above"),
            Err(error @ ChangeError::Busy) => Removed::NotNow(error.to_string()),
            Err(error @ (ChangeError::NotLeader | ChangeError::Unknown | ChangeError::Ended)) => {
                return Err(error.to_string());
            }
        })
    }

    /// Makes this server leave the cluster. It should then be stopped.
    ///
    /// # Errors
    /// The same as for [`remove`](Self::remove).
    pub async fn leave(&self, name: &str, deadline: Instant) -> Result<(), Error> {
        self.departure.asked.store(true, Ordering::Relaxed);
        // Whichever comes first: the leader's answer, or a report from another server that this one was
        // removed.
        let left = tokio::select! {
            biased;
            removed = self.remove_one(name, self.me.identity.node, deadline) => removed.map(drop),
            () = self.departure.left() => Ok(()),
        };
        match &left {
            Ok(()) => drop(self.departure.is_over()),
            Err(Error::Unknown(_)) => {}
            Err(_) => self.departure.asked.store(false, Ordering::Relaxed),
        }
        left
    }
}
