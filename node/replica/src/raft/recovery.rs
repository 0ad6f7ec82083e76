//! Recovery after the permanent loss of most voters: the data of one surviving server becomes a new cluster.
//!
//! ```text
//! inspect ──► Survivor: its identity, the end of its log, what it remembers of the other servers
//! assess  ──► refusal, or what may be lost          (no I/O)
//! recover ──► the same directory, as the first server of a new cluster with this state
//! ```
//!
//! All entries of the survivor's log are applied, even those that it doesn't know to be committed. Some of
//! these may have been acknowledged, because a follower learns of a commit a moment later. Others were never
//! acknowledged, and take effect now. Clients must expect that: the outcome of a request is unknown until its
//! response arrives.
//!
//! Of several survivors, the one whose last entry has the greatest (term, index) has all committed entries
//! that any of them has. Raft elects its leaders by the same rule. So [`assess`] refuses the others.
//!
//! The new cluster has an id of its own, so no server of the old one can vote in it.
//! [`State::resumed`](spine_core::State::resumed) skips indexes and revisions, so that clients notice a
//! possible loss. The directory changes to the new cluster in one atomic step ([`mod@switch`]). The servers
//! of the new cluster inform those of the old one that their cluster was abandoned ([`Lineage`]).

mod assessment;
pub(crate) mod switch;

use std::path::Path;

use serde::{Deserialize, Serialize};
use spine_core::{State, WallTime};
use spine_storage::log::{LogHooks, LogOptions, LogState, LogStore, Position, Write};

pub use self::assessment::{ExpectedLoss, UnsafeRecovery, assess};
use super::{
    checkpoint::{Checkpoints, Loaded},
    log_tail::entries_after,
    roster::{Roster, RosterMember, Rosters},
    state_machine::{Applied, decode_supported},
    types::Peer,
    wire,
};
use crate::{
    log_directory::LogDirectory,
    startup::{
        StartError,
        boot_history::last_start,
        data_directory::{self, StoppedServer},
        identity::{ClusterId, Identity},
        lineage::Lineage,
        peer_reports::PeerReports,
    },
    world::World,
};

/// Number of indexes and revisions that a recovered or restored cluster skips. At 20,000 writes per second,
/// they cover 14 hours of writes that the survivor, or the snapshot, may lack.
pub const NUMBERS_SKIPPED: u64 = 1_000_000_000;

/// Surviving server, as described by its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// Name of the server. Empty if no membership contains it.
    pub server: String,
    /// Node id.
    #[serde(with = "node_id")]
    pub node: u64,
    /// Cluster id.
    pub cluster: ClusterId,
    /// Number of its starts.
    pub starts: u64,
    /// Last term in which it voted or followed a leader. `None` if it never did.
    pub term: Option<u64>,
    /// Position of the last entry of its log. `None` if it has none.
    pub last: Option<LogEnd>,
    /// Commit index, as far as the server knows it.
    pub committed: Option<u64>,
    /// Log index at which its newest checkpoint ends.
    pub checkpoint: Option<u64>,
    /// Index of its state, with all of its log applied.
    pub index: u64,
    /// Revision of that state.
    pub revision: u64,
    /// Wall time of the newest entry in its log that has one. Only for information.
    pub last_write: Option<String>,
    /// Members as of the newest membership that it knows, itself included.
    pub members: Vec<Member>,
}

/// End of a log: position of its last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// Term.
    pub term: u64,
    /// Index.
    pub index: u64,
}

/// A member of the survivor's cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Name of the server.
    pub server: String,
    /// Node id.
    #[serde(with = "node_id")]
    pub node: u64,
    /// Address for other servers.
    pub peer_address: String,
    /// True for a voter, false for a learner.
    pub votes: bool,
    /// Durable state that it last reported to the survivor. `None` for the survivor itself, and for a member
    /// that never reported any.
    pub said: Option<ReportedState>,
}

/// Durable state that a server reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedState {
    /// Number of its starts.
    pub starts: u64,
    /// Commit index.
    pub committed: Option<u64>,
}

impl Survivor {
    /// Returns the survivor's own entry in `members`. `None` if it isn't a member any more.
    pub fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.node == self.node)
    }

    /// Returns all voters except the survivor itself.
    pub fn other_voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes && member.node != self.node)
    }
}

/// Survivor with its state in memory. Its directory stays locked.
pub struct InspectedServer {
    stopped: StoppedServer,
    survivor: Survivor,
    state: State,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// New identity of the server.
    pub identity: Identity,
    /// Index at which the new cluster begins.
    pub index: u64,
    /// Revision at which the new cluster begins.
    pub revision: u64,
    /// Name of the subdirectory with the old data.
    pub aside: String,
}

/// Reads the data of a stopped server in `directory`, and keeps the directory locked. `None` if no server has
/// used it. Blocks on the disk.
///
/// # Errors
/// A server is running in the directory, or the data is damaged or inconsistent.
pub fn inspect(
    world: &World,
    directory: &Path,
    options: LogOptions,
) -> Result<Option<InspectedServer>, StartError> {
    let Some(stopped) = data_directory::open_stopped(world, directory, options)? else {
        return Ok(None);
    };
    let base = stopped.base.clone().unwrap_or_else(|| Roster::alone(stopped.identity, Peer::default()));
    let rosters = Rosters::on_disk(base, &stopped.loaded.applied, &*stopped.log)?;
    let reports = PeerReports::open(world.files.clone(), directory)
        .map_err(StartError::io("reading what is known of the peers"))?;
    let starts = last_start(&world.files, directory).map_err(StartError::io("reading the boot number"))?;
    let (state, wall) = replay(&stopped.loaded, &*stopped.log)?;
    let roster = rosters.latest();
    let own = roster.member(stopped.identity.node);
    let survivor = Survivor {
        server: own.map_or_else(String::new, |member| member.peer.name.clone()),
        starts,
        index: state.index().0,
        revision: state.revision().0,
        last_write: wall.map(|wall| wall.to_string()),
        members: members(roster, &reports, stopped.identity.node),
        ..describe_storage(&stopped)?
    };
    Ok(Some(InspectedServer { stopped, survivor, state }))
}

/// Describes a server by the state of its log and its checkpoint, without reading log entries. Leaves the
/// other fields empty.
fn describe_storage(stopped: &StoppedServer) -> Result<Survivor, StartError> {
    let LogState { vote, committed, last, purged, .. } = stopped.log.state();
    let vote = vote.as_deref().map(wire::decode_vote).transpose();
    let vote = vote.map_err(|error| StartError::Raft(error.to_string()))?;
    let Identity { cluster, node } = stopped.identity;
    let checkpoint = stopped.loaded.applied.position.map(|position| position.index);
    let index = |position: Option<Position>| position.map(|position| position.index);
    Ok(Survivor {
        server: String::new(),
        node,
        cluster,
        starts: 0,
        term: vote.map(|vote| vote.leader_id.term),
        last: last.max(purged).map(|last| LogEnd { term: last.term, index: last.index }),
        // Entries in a checkpoint were applied, and purged entries were in a checkpoint, so both are
        // committed.
        committed: index(committed).max(index(purged)).max(checkpoint),
        checkpoint,
        index: 0,
        revision: 0,
        last_write: None,
        members: Vec::new(),
    })
}

fn members(roster: &Roster, reports: &PeerReports, own: u64) -> Vec<Member> {
    let member = |(node, member): (&u64, &RosterMember)| Member {
        server: member.peer.name.clone(),
        node: *node,
        peer_address: member.peer.address.clone(),
        votes: member.votes,
        said: reports.get(*node).filter(|_| *node != own).map(|report| ReportedState {
            starts: report.boot.number,
            committed: report.committed.map(|position| position.index),
        }),
    };
    let mut members: Vec<_> = roster.members.iter().map(member).collect();
    members.sort_by(|one, other| one.server.cmp(&other.server));
    members
}

/// Applies every entry of the log. Returns the state, and the wall time of the newest entry that has one.
fn replay(loaded: &Loaded, log: &dyn LogStore) -> Result<(State, Option<WallTime>), StartError> {
    let (mut state, mut wall) = (loaded.applied.state.clone(), None);
    for entry in entries_after(&loaded.applied, log) {
        let entry = entry?;
        let Some(payload) = wire::commands_in(&entry) else {
            continue;
        };
        let entry = decode_supported(payload, entry.position.index).map_err(StartError::Entry)?;
        wall = Some(entry.wall);
        state.apply(&entry);
    }
    Ok((state, wall))
}

impl InspectedServer {
    /// State with which a recovery from this server would begin.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the description of the survivor.
    pub fn survivor(&self) -> &Survivor {
        &self.survivor
    }

    /// Turns the directory into that of the only server of a new cluster, which continues from this state.
    /// The old data is kept in a subdirectory. Blocks on the disk.
    ///
    /// # Errors
    /// Errors of the disk. The directory is then unchanged, or the next start completes the recovery.
    pub fn recover(
        self,
        world: &World,
        directory: &Path,
        options: &LogOptions,
    ) -> Result<Recovered, StartError> {
        let Self { stopped, state, survivor } = self;
        let old = stopped.identity.cluster;
        stopped.log.close()?;
        let identity = Identity::random(&*world.rng);
        let log_begins_after = log_begins_after(&survivor);
        let state = state.resumed(NUMBERS_SKIPPED);
        let draft = directory.join(switch::DRAFT);
        world.files.remove_all(&draft).map_err(StartError::io("removing what an attempt before left"))?;
        world.files.create_dir(&draft).map_err(StartError::io("creating a directory"))?;
        let checkpoints = Checkpoints::new((world.engine)(&draft.join("checkpoint"))?);
        let applied =
            Applied::with_one_voter(log_begins_after, identity.node, own_peer(&survivor)?, state.clone())?;
        checkpoints.write(&identity, &applied, 0)?;
        drop(checkpoints);
        let options = LogOptions { engine: stopped.engine, ..options.clone() };
        let log_home = LogDirectory::new(world, &draft, options, LogHooks::fatal(|_| {}));
        let log = log_home.create(&identity.encode(), world)?;
        let purge = Write::Purge { up_to: log_begins_after };
        log.submit(purge, Box::new(|_| {}));
        log.close()?;
        let lineage =
            Lineage::read(&world.files, directory).map_err(StartError::io("reading the earlier clusters"))?;
        lineage
            .and(old)
            .write(&world.files, &draft)
            .and_then(|()| world.files.sync_dir(&draft))
            .map_err(StartError::io("storing the earlier clusters"))?;
        let aside = old_data_name(old);
        switch::make(&world.files, directory, aside.clone()).map_err(StartError::io(
            "moving the recovered data to its place, which the next start will continue",
        ))?;
        // The draft directory is empty now. It does no harm if it can't be removed.
        let _ = world.files.remove_all(&draft);
        drop(stopped.lock);
        Ok(Recovered { identity, index: state.index().0, revision: state.revision().0, aside })
    }
}

/// Position after which the new cluster's log begins.
///
/// The log begins after entries that no server has. So a joining server gets the state as a snapshot, and
/// doesn't mistake the log for a complete one.
fn log_begins_after(survivor: &Survivor) -> Position {
    Position {
        // Term 0, so that the entries of every leader come later.
        term: 0,
        leader: 0,
        index: survivor.last.map_or(1, |last| last.index.max(1)),
    }
}

/// Name and peer address of the survivor.
fn own_peer(survivor: &Survivor) -> Result<Peer, StartError> {
    let own = survivor.own();
    let own = own.ok_or_else(|| StartError::Raft("the server is no member of its cluster".to_owned()))?;
    Ok(Peer { name: own.server.clone(), address: own.peer_address.clone() })
}

/// Name of the subdirectory for the old data of a server of this cluster.
fn old_data_name(cluster: ClusterId) -> String {
    let id = cluster.to_string();
    format!("before-recovery-{}", id.split('-').next().unwrap_or(&id))
}

/// Serializes a node id as text, because it has more digits than a JSON number can reliably hold.
mod node_id {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
    pub(super) fn serialize<S: Serializer>(node: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{node:016x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}
