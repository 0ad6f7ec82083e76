//! Order of a restore, and its division into steps of bounded size.

use std::{
    collections::VecDeque,
    ops::{Bound, Range},
};

use serde::Serialize;

use super::{PlanError, SavedState, catalog::SavedNode, keys::KeysCursor};
use crate::{
    catalog::Instance,
    codec,
    command::{Command, Guard},
    id::{CheckKey, Index, InstanceKey, LeaseId, NodeName},
    identity::IdentityChange,
    state::{State, tables::TableNumber},
    stored::{ConfigUpdate, PreparedQueryUpdate, Stored},
    table::Table,
    tree::Stamped,
};

/// Encoded bytes after which a step takes no further command.
const STEP_BYTES: u64 = 2 << 20;
/// Intervals of keys in one step. Each may turn a megabyte into history, however short its command is.
const STEP_INTERVALS: usize = 4;
/// Rows or intervals of keys that are compared for one step. So no state is held for long.
const STEP_COMPARISONS: usize = 256;

/// Plans a restore step by step, each against the state that the steps before it have left.
///
/// The steps give the state the keys, the catalog, the prepared queries and the config entries of a saved one. What is
/// equal isn't changed, so the steps after an interrupted restore finish it.
///
/// All sessions and leases end first. Keys of the saved state that would end with a lease are left out. The nodes of
/// servers, and what the cluster registers there itself, stay as they are. So do the node and the lease of a host whose
/// agent is alive. No removal leaves a tombstone.
///
/// Identities, their credentials and the cluster's CA stay as they are. Invitations for servers and operators are
/// revoked, as by every restore.
pub struct Planner {
    phases: VecDeque<Phase>,
    /// Index at the beginning. Nodes, instances and checks that clients create later aren't removed, and keys
    /// that they lock or bind to a lease later aren't changed.
    began: Index,
}

/// Selection of the rows that differ.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Pass {
    /// Those whose saved form needs less memory.
    Shrinking,
    All,
}

/// Part of a restore, with the position in it. No step has commands of two phases.
enum Phase {
    /// Steps that are planned already.
    Planned(VecDeque<Vec<Command>>),
    Leases(std::vec::IntoIter<LeaseId>),
    Keys(KeysCursor, Pass),
    InstanceRemovals(Option<InstanceKey>),
    CheckRemovals(Option<CheckKey>),
    NodeRemovals(Option<NodeName>),
    Hosts(Range<u64>),
    Nodes(Range<u64>, Pass),
    /// Has the node of the last instance, which is mostly that of the next.
    Instances(Range<u64>, Pass, Option<Box<SavedNode>>),
    Queries,
    Config,
}

impl Planner {
    /// Begins a restore into `present`, whose live memory may be `capacity`. Everything that shrinks comes
    /// before everything that grows, so no state in between is larger than both the first and the last. The
    /// catalog is in the middle, so that no keys delay a registration after the removal of its predecessor.
    ///
    /// # Errors
    /// The result doesn't fit.
    pub fn begin(present: &State, saved: &mut SavedState, capacity: Option<u64>) -> Result<Self, PlanError> {
        present.check_room_for(saved, capacity)?;
        let shrinks = |table, bytes: u64| {
            let rows = saved.rows(table);
            rows.end - rows.start < bytes
        };
        let stored = [
            (Phase::Queries, shrinks(TableNumber::PreparedQueries, present.stored.queries.rows.bytes())),
            (Phase::Config, shrinks(TableNumber::ConfigEntries, present.stored.config.rows.bytes())),
        ];
        let (early, late): (Vec<_>, Vec<_>) = stored.into_iter().partition(|(_, shrinks)| *shrinks);
        let mut phases = VecDeque::from(Phase::endings(present));
        phases.push_back(Phase::Keys(KeysCursor::new(saved), Pass::Shrinking));
        phases.extend(early.into_iter().map(|(phase, _)| phase));
        phases.extend(Phase::REMOVALS);
        phases.extend(Phase::registrations(saved, Pass::Shrinking));
        phases.push_back(Phase::Hosts(saved.rows(TableNumber::Nodes)));
        phases.extend(Phase::registrations(saved, Pass::All));
        // Rows that were to go with their node are still there if its agent has returned in time.
        phases.extend([Phase::InstanceRemovals(None), Phase::CheckRemovals(None)]);
        phases.push_back(Phase::Keys(KeysCursor::new(saved), Pass::All));
        phases.extend(late.into_iter().map(|(phase, _)| phase));
        Ok(Self { phases, began: present.index })
    }

    /// Commands of the next step, which may have none. They may be executed in any order and at the same time,
    /// and each may be repeated. `None` if the restore is complete.
    ///
    /// # Errors
    /// The saved rows can't be read.
    pub fn next_step(
        &mut self,
        state: &State,
        saved: &mut SavedState,
    ) -> Result<Option<Vec<Command>>, PlanError> {
        let Some(phase) = self.phases.front_mut() else { return Ok(None) };
        let (mut step, mut bytes) = (Vec::new(), 0);
        for _ in 0..STEP_COMPARISONS {
            let Some(commands) = phase.advance(state, saved, self.began)? else {
                self.phases.pop_front();
                break;
            };
            bytes += commands.iter().map(codec::encoded_len).sum::<u64>();
            step.extend(commands);
            let has_most_keys = matches!(phase, Phase::Keys(..)) && step.len() == STEP_INTERVALS;
            if bytes >= STEP_BYTES || has_most_keys || matches!(phase, Phase::Planned(_)) {
                break;
            }
        }
        let marked = |command: Command| if command.grows() { command.into_restore_step() } else { command };
        Ok(Some(step.into_iter().map(marked).collect()))
    }
}

impl Phase {
    const REMOVALS: [Self; 3] =
        [Self::InstanceRemovals(None), Self::CheckRemovals(None), Self::NodeRemovals(None)];

    /// Ends of the leases, and of the invitations that no restore leaves.
    fn endings(present: &State) -> [Self; 2] {
        let leases: Vec<_> = present.leases.ids_after(None).collect();
        let invitations = present.identities().invitations().filter(|row| row.ends_with_restore());
        let revocations = invitations.map(|row| IdentityChange::RevokeInvitation(row.id.clone()));
        let revocations = revocations.map(|change| Command::Identity(change.into())).collect();
        [Self::Leases(leases.into_iter()), Self::Planned([revocations].into())]
    }

    fn registrations(saved: &SavedState, pass: Pass) -> [Self; 2] {
        [
            Self::Nodes(saved.rows(TableNumber::Nodes), pass),
            Self::Instances(saved.rows(TableNumber::Instances), pass, None),
        ]
    }

    /// Commands for the next row or interval. `None` at the end of the phase.
    fn advance(
        &mut self,
        state: &State,
        saved: &mut SavedState,
        began: Index,
    ) -> Result<Option<Vec<Command>>, PlanError> {
        let removal =
            |command: Option<Command>, created| Vec::from_iter(command.filter(|_| created <= began));
        Ok(Some(match self {
            Self::Planned(steps) => return Ok(steps.pop_front()),
            Self::Leases(ids) => return Ok(ids.next().map(|id| vec![Command::LeaseRevoke(id)])),
            Self::Keys(cursor, pass) => return cursor.advance(state, saved, *pass, began),
            Self::InstanceRemovals(last) => {
                let Some(row) = next_row(&state.catalog.instances, last) else { return Ok(None) };
                removal(state.instance_to_remove(row, saved)?, row.create_index)
            }
            Self::CheckRemovals(last) => {
                let Some(row) = next_row(&state.health.checks, last) else { return Ok(None) };
                removal(state.check_to_remove(row, saved)?, row.create_index)
            }
            Self::NodeRemovals(last) => {
                let Some(row) = next_row(&state.catalog.nodes, last) else { return Ok(None) };
                removal(state.node_to_remove(row, saved)?, row.create_index)
            }
            Self::Hosts(rows) => {
                let Some((_, node)) = saved.take::<NodeName, _>(rows)? else { return Ok(None) };
                Vec::from_iter(state.host_to_register(&SavedNode::new(node, saved)?))
            }
            Self::Nodes(rows, pass) => {
                let Some((_, node)) = saved.take::<NodeName, _>(rows)? else { return Ok(None) };
                state.node_to_register(&SavedNode::new(node, saved)?, saved, *pass)?
            }
            Self::Instances(rows, pass, last) => {
                let Some((key, row)) = saved.take::<InstanceKey, Instance>(rows)? else { return Ok(None) };
                let on = match last.take().filter(|last| last.node.name == key.node) {
                    Some(on) => on,
                    None => Box::new(SavedNode::new(saved.node(&key.node)?, saved)?),
                };
                state.instance_to_register(&row, last.insert(on), saved, *pass)?
            }
            Self::Queries => {
                *self = Self::Planned(
                    state.queries_to_restore(&saved.stored(TableNumber::PreparedQueries)?).into(),
                );
                Vec::new()
            }
            Self::Config => {
                *self =
                    Self::Planned(state.config_to_restore(&saved.stored(TableNumber::ConfigEntries)?).into());
                Vec::new()
            }
        }))
    }
}

/// Row after the key in `last`, which becomes that row's.
fn next_row<'a, K: Ord + Clone + Serialize, V: Clone + Stamped + Serialize>(
    table: &'a Table<K, V>,
    last: &mut Option<K>,
) -> Option<&'a V> {
    let start = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let (key, row) = table.range((start, Bound::Unbounded)).next()?;
    *last = Some(key.clone());
    Some(row)
}

impl State {
    /// Removals and changes of prepared queries. Those that end with a session are left out.
    fn queries_to_restore(&self, saved: &Stored) -> [Vec<Command>; 2] {
        let command = |update| Command::PreparedQuery(Box::new(update));
        let wanted = |id| {
            let row = saved.queries.rows.get(id)?;
            row.content.session.is_none().then_some(&row.content)
        };
        let present = &self.stored.queries.rows;
        let saved_rows = &saved.queries.rows;
        // A name must be free before another query can have it.
        let stays = |id| {
            let names = present.get(id).zip(wanted(id));
            names.is_some_and(|(row, wanted)| row.content.name == wanted.name)
        };
        let removed = present.iter().filter(|(id, _)| !stays(id));
        let removed = removed.map(|(id, _)| command(PreparedQueryUpdate::Remove(id.clone())));
        let changed = saved_rows.iter().filter_map(|(id, _)| {
            let query = wanted(id)?;
            if !stays(id) {
                return Some(command(PreparedQueryUpdate::Create(query.clone())));
            }
            let differs = present.get(id).is_none_or(|row| row.content != *query);
            differs.then(|| command(PreparedQueryUpdate::Replace(query.clone())))
        });
        [removed.collect(), changed.collect()]
    }

    /// Commands for the config entries.
    fn config_to_restore(&self, saved: &Stored) -> Vec<Vec<Command>> {
        let steps = self.stored.config.restoration(&saved.config);
        let command = |change| Command::ConfigEntry(Box::new(ConfigUpdate { change, guard: Guard::Always }));
        let commands = |step: Vec<_>| step.into_iter().map(command).collect();
        steps.into_iter().map(commands).collect()
    }
}
