//! Order in which a restore changes config entries.
//!
//! No change of a restore is checked, so that none fails halfway. But each discovery chain should compile after each of
//! them, so the order is found by trying the changes on a copy. For some there is none: two resolvers may fail over to
//! each other's subsets. These come last, and their chains compile again after the last of them.

use super::{
    chain_check::Services,
    config_entry::{ConfigChange, ConfigEntries, ConfigKind},
};
use crate::{id::Index, limits};

/// Kinds of config entries on which others depend, each before those that depend on it.
const CHAINED_KINDS: [ConfigKind; 5] = [
    ConfigKind::ProxyDefaults,
    ConfigKind::ServiceDefaults,
    ConfigKind::ServiceResolver,
    ConfigKind::ServiceSplitter,
    ConfigKind::ServiceRouter,
];

impl ConfigEntries {
    /// Steps that turn these entries into the saved ones. The changes of one step may be made in any order.
    pub(crate) fn restoration(&self, saved: &Self) -> Vec<Vec<ConfigChange>> {
        let removals = self.rows.iter().filter(|(key, _)| !saved.rows.contains(key));
        let removals = removals.map(|(key, _)| ConfigChange::Remove(key.clone()));
        let writes = saved
            .rows
            .iter()
            .filter(|(key, row)| self.get(key).is_none_or(|present| present.content != row.content));
        let writes = writes.map(|(_, row)| ConfigChange::Set(row.content.clone()));
        let (mut left, others): (Vec<_>, Vec<_>) =
            removals.chain(writes).partition(|change| rank(change).is_some());
        left.sort_by_key(rank);
        let (other_writes, other_removals) = others.into_iter().partition(|change| change.entry().is_some());

        let ordered = self.clone().take_possible(&mut left);
        let mut steps = vec![other_removals];
        steps.extend(self.clone().group_independent(ordered));
        // Removals come first, because the number of entries has a limit.
        let (writes, removals) = left.into_iter().partition(|change| change.entry().is_some());
        steps.extend([removals, writes, other_writes]);
        steps.into_iter().map(|step| step.into_iter().map(unchecked).collect()).collect()
    }

    /// Takes changes from `left` in an order in which all chains compile after each.
    fn take_possible(mut self, left: &mut Vec<ConfigChange>) -> Vec<ConfigChange> {
        let mut ordered = Vec::new();
        for _ in 0..limits::RESTORE_PASSES_MAX {
            let before = ordered.len();
            ordered.extend(left.extract_if(.., |change| self.try_change(change)));
            if ordered.len() == before {
                break;
            }
        }
        ordered
    }

    /// Groups consecutive changes whose chains share no service, because each step waits for a commit.
    /// Removals and writes stay apart, because the number of entries has a limit.
    fn group_independent(mut self, ordered: Vec<ConfigChange>) -> Vec<Vec<ConfigChange>> {
        let mut steps: Vec<Vec<ConfigChange>> = Vec::new();
        // Services of the last step. `None` stands for all.
        let mut taken: Option<Services> = None;
        for change in ordered {
            let before = self.services_read_for(&change.key());
            self.make_change(&change);
            let after = self.services_read_for(&change.key());
            let read = before.zip(after).map(|(before, after)| &before | &after);
            let step = steps.last_mut().filter(|step| step[0].entry().is_some() == change.entry().is_some());
            match (step, &mut taken, read) {
                (Some(step), Some(taken), Some(read)) if taken.is_disjoint(&read) => {
                    taken.extend(read);
                    step.push(change);
                }
                (_, taken, read) => {
                    *taken = read;
                    steps.push(vec![change]);
                }
            }
        }
        steps
    }

    fn make_change(&mut self, change: &ConfigChange) {
        match change.entry() {
            Some(entry) => self.put(entry, Index(0)),
            None => drop(self.remove(&change.key())),
        }
    }

    fn try_change(&mut self, change: &ConfigChange) -> bool {
        // The clone shares all rows.
        let mut next = self.clone();
        next.make_change(change);
        let is_possible = next.rows.len() <= limits::CONFIG_ENTRIES_MAX
            && (!self.changes_chains(change) || next.check_chains(&change.key()).is_ok());
        if is_possible {
            *self = next;
        }
        is_possible
    }
}

/// Position of a change in the order that mostly works: removals from the routers down, then writes from the
/// defaults up. `None` for entries outside of chains.
fn rank(change: &ConfigChange) -> Option<usize> {
    let kind = CHAINED_KINDS.iter().position(|kind| *kind == change.key().kind)?;
    Some(if change.entry().is_some() { CHAINED_KINDS.len() + kind } else { CHAINED_KINDS.len() - 1 - kind })
}

fn unchecked(change: ConfigChange) -> ConfigChange {
    match change {
        ConfigChange::Set(entry) | ConfigChange::Restore(entry) => ConfigChange::Restore(entry),
        ConfigChange::Remove(key) | ConfigChange::Discard(key) => ConfigChange::Discard(key),
    }
}
