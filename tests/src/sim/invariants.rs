//! Invariants that hold after every step: Raft's guarantees, and the same state on all nodes at the same log
//! position.
//!
//! The checks read the status and the log of each node, and nothing that clients see. They don't rely on the
//! code under test: committed entries are compared with those seen before, and states by their digests.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use prost::Message;
use spine_proto::internal::v1 as proto;
use spine_registry::{NodeStatus, Role};
use spine_storage::log::LogStore;
use spine_tests::trace::Trace;

use crate::{
    config::MembershipConfig,
    node::{self, SimServer},
};

/// Largest number of entries that one step compares for one node; the next step continues.
const COMPARED_MAX: u64 = 4_096;
/// Payload bytes read from a log at once.
const READ_BYTES: usize = 8 << 20;

/// Longest time that a leader without a vote may lead. A server that is elected during the change that
/// removes its own vote completes that change. It then leads until the remaining voters know that the change
/// is committed, or until another server is elected.
const VOTELESS_MAX: Duration = Duration::from_secs(3);

/// Observations of all nodes over all their runs.
pub(crate) struct Invariants {
    /// Leader of each term: its server number and node id.
    leaders: BTreeMap<u64, (usize, u64)>,
    /// Term and checksum of each entry that some node reported as committed.
    committed: BTreeMap<u64, (u64, u32)>,
    /// Digest of the state at each log position, and the first node seen there. Positions are the key, not
    /// indexes: one index has several states, because cluster time advances.
    digests: BTreeMap<u64, (u128, usize)>,
    /// Membership in each committed entry that holds one, by log position.
    configs: BTreeMap<u64, MembershipConfig>,
    /// Last observation of each node's current run.
    observations: BTreeMap<usize, RunObservation>,
    trace: Trace,
}

/// Last observation of one run of a node.
#[derive(Clone, Debug, Default)]
struct RunObservation {
    run: u64,
    term: u64,
    committed: u64,
    applied: u64,
    index: u64,
    time: u64,
    /// Index below which all entries were compared.
    compared: u64,
    leads: bool,
    /// Newest membership in the node's log, while it is the leader.
    config: Option<MembershipConfig>,
    /// Start of the time that it has led without a vote.
    voteless: Option<Duration>,
}

impl Invariants {
    /// Creates a checker without observations.
    pub(crate) fn new(trace: Trace) -> Self {
        Self {
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            digests: BTreeMap::new(),
            configs: BTreeMap::new(),
            observations: BTreeMap::new(),
            trace,
        }
    }

    /// Checks every running node.
    ///
    /// # Errors
    /// The invariant that is violated.
    pub(crate) fn look(&mut self, now: Duration, nodes: &[Rc<SimServer>]) -> Result<(), String> {
        for subject in nodes {
            let (Some(registry), Some(status), Some(log)) =
                (subject.registry(), subject.status(), subject.machine().log())
            else {
                continue;
            };
            let state = registry.hub().newest();
            let wrong = |what: String| format!("n{}: {what}; it says {status:?}", subject.number);
            if let Some(lost) = subject.machine().lost_vote() {
                return Err(wrong(format!("its vote is lost: {lost}")));
            }
            let before = self.seen(subject);
            check_rising(&before, &status).map_err(wrong)?;
            order(&status, &*log).map_err(wrong)?;
            self.one_leader(subject.number, &status).map_err(wrong)?;
            self.one_state(subject.number, status.applied, state.digest()).map_err(wrong)?;
            let compared = self.one_history(before.compared, &status, &*log).map_err(wrong)?;
            let config = self.one_electorate(&before, &status, &*log, nodes).map_err(wrong)?;
            let voteless = config.as_ref().filter(|config| !config.votes(status.node_id));
            let voteless = voteless.map(|_| before.voteless.unwrap_or(now));
            if let Some(since) = voteless
                && now > since + VOTELESS_MAX
            {
                return Err(wrong(format!("it leads without a vote since {since:?}")));
            }
            let seen = RunObservation {
                run: subject.starts(),
                term: status.term,
                committed: status.committed,
                applied: status.applied,
                index: status.index.0,
                time: status.time.0,
                compared,
                leads: status.role == Role::Leader,
                config,
                voteless,
            };
            if (before.term, before.leads) != (seen.term, seen.leads) {
                self.trace.record_at(
                    now,
                    node::name(subject.number),
                    format_args!("is {:?} in term {}", status.role, status.term),
                );
            }
            self.observations.insert(subject.number, seen);
        }
        Ok(())
    }

    /// Checks that all nodes have the same index and state, and have applied every committed entry.
    pub(crate) fn converged(nodes: &[Rc<SimServer>]) -> Result<(), String> {
        let mut found = Vec::new();
        for subject in nodes {
            let (Some(registry), Some(status)) = (subject.registry(), subject.status()) else {
                return Err(format!("n{} is not there", subject.number));
            };
            let state = registry.hub().newest();
            if !status.ready || status.applied != status.committed {
                return Err(format!("n{} is not ready: {status:?}", subject.number));
            }
            found.push((state.index(), state.digest(), status.applied));
        }
        if found.windows(2).all(|pair| pair[0] == pair[1]) {
            Ok(())
        } else {
            Err(format!("index, digest and log position differ: {found:?}"))
        }
    }

    /// Newest membership in a node's log, if the node is the leader.
    pub(crate) fn config(&self, subject: &SimServer) -> Option<&MembershipConfig> {
        let seen = self.observations.get(&subject.number)?;
        let is_current = seen.run == subject.starts() && subject.registry().is_some();
        seen.config.as_ref().filter(|_| is_current)
    }

    /// Newest committed membership.
    pub(crate) fn committed_config(&self) -> Option<&MembershipConfig> {
        self.configs.last_key_value().map(|(_, config)| config)
    }

    fn seen(&self, subject: &SimServer) -> RunObservation {
        let seen = self.observations.get(&subject.number);
        seen.filter(|seen| seen.run == subject.starts()).cloned().unwrap_or_default()
    }

    fn one_leader(&mut self, number: usize, status: &NodeStatus) -> Result<(), String> {
        if status.role != Role::Leader {
            return Ok(());
        }
        let own = (number, status.node_id);
        let leader = *self.leaders.entry(status.term).or_insert(own);
        if leader == own { Ok(()) } else { Err(format!("n{} leads term {} too", leader.0, status.term)) }
    }

    /// Checks a leader: it had a vote, a majority of the voters elected it, and a majority has the entries
    /// that it counts as committed. Returns the newest membership in its log.
    fn one_electorate(
        &self,
        before: &RunObservation,
        status: &NodeStatus,
        log: &dyn LogStore,
        nodes: &[Rc<SimServer>],
    ) -> Result<Option<MembershipConfig>, String> {
        if status.role != Role::Leader {
            return Ok(None);
        }
        let newest = MembershipConfig::uncommitted(log, status.committed)?;
        let committed = self.configs.range(..=status.committed).next_back();
        let committed = committed.map(|(_, config)| config);
        // Both memberships may have been in force since the last check.
        let in_force: Vec<&MembershipConfig> = newest.iter().chain(committed).collect();
        if in_force.is_empty() {
            return Ok(None);
        }
        let any = |holds: &dyn Fn(&MembershipConfig) -> bool| in_force.iter().any(|config| holds(config));
        let is_new = !before.leads || before.term != status.term;
        if is_new && !any(&|config| config.votes(status.node_id)) {
            return Err(format!("it leads and has no vote by {in_force:?}"));
        }
        let by_id = |id: u64| nodes.iter().find(|subject| subject.node_id() == Some(id));
        let voted = |id: u64| by_id(id).is_none_or(|voter| may_have_elected(voter, status));
        if is_new && !any(&|config| config.has_quorum(voted)) {
            return Err(format!("it leads without the votes of a majority of {in_force:?}"));
        }
        let has = |id: u64| {
            // The disk of a node that is down isn't read: the node counts as having the entries.
            let log = by_id(id).and_then(|voter| voter.machine().log());
            log.is_none_or(|log| log.state().last.is_some_and(|last| last.index >= status.committed))
        };
        if status.committed > before.committed && !any(&|config| config.has_quorum(has)) {
            return Err(format!("it takes for committed what no majority of {in_force:?} has"));
        }
        Ok(newest.or_else(|| committed.cloned()))
    }

    fn one_state(&mut self, number: usize, position: u64, digest: u128) -> Result<(), String> {
        let (known, by) = *self.digests.entry(position).or_insert((digest, number));
        if known == digest {
            Ok(())
        } else {
            Err(format!("its state at log position {position} differs from that of n{by}"))
        }
    }

    /// Compares committed entries with those seen before. Returns the index of the next entry to compare.
    fn one_history(&mut self, from: u64, status: &NodeStatus, log: &dyn LogStore) -> Result<u64, String> {
        let purged = log.state().purged.map_or(0, |purged| purged.index + 1);
        let from = from.max(purged);
        let to = (status.committed + 1).min(from + COMPARED_MAX);
        if from >= to {
            return Ok(from);
        }
        let entries =
            log.read(from..to, READ_BYTES).map_err(|error| format!("its log can't be read: {error}"))?;
        let mut next = from;
        for entry in entries {
            let seen = (entry.position.term, crc32c::crc32c(&entry.payload));
            let known = *self.committed.entry(entry.position.index).or_insert(seen);
            if known != seen {
                return Err(format!(
                    "entry {} is committed and differs from what was committed before: {seen:?}, not {known:?}",
                    entry.position.index
                ));
            }
            next = entry.position.index + 1;
            if let Some(config) = MembershipConfig::of(&entry)? {
                let before = self.configs.range(..entry.position.index).next_back();
                if let Some((_, before)) = before {
                    config.may_follow(before)?;
                }
                self.configs.insert(entry.position.index, config);
            }
        }
        Ok(next)
    }
}

/// Returns whether a server may have voted for a leader in the leader's term.
fn may_have_elected(voter: &SimServer, leader: &NodeStatus) -> bool {
    let mut votes = voter.machine().votes().into_iter();
    votes.any(|vote| {
        let vote = proto::Vote::decode(vote).ok().and_then(|vote| vote.leader_id);
        vote.is_some_and(|vote| {
            // It may have voted again in a later term.
            vote.term > leader.term || (vote.term == leader.term && vote.node_id == leader.node_id)
        })
    })
}

/// Checks that no value that only rises has fallen within a run.
fn check_rising(before: &RunObservation, status: &NodeStatus) -> Result<(), String> {
    let pairs = [
        ("term", before.term, status.term),
        ("committed", before.committed, status.committed),
        ("applied", before.applied, status.applied),
        ("index", before.index, status.index.0),
        ("cluster time", before.time, status.time.0),
    ];
    match pairs.iter().find(|(_, before, now)| now < before) {
        Some((what, before, now)) => Err(format!("its {what} fell from {before} to {now}")),
        None => Ok(()),
    }
}

/// Checks that `purged <= applied <= committed <= last`.
fn order(status: &NodeStatus, log: &dyn LogStore) -> Result<(), String> {
    let state = log.state();
    let purged = state.purged.map_or(0, |purged| purged.index);
    let last = state.last.map_or(0, |last| last.index);
    let rising = [purged, status.applied, status.committed, last];
    if rising.is_sorted() {
        Ok(())
    } else {
        Err(format!("purged, applied, committed and last are not in order: {rising:?}"))
    }
}
