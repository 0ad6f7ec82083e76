//! Tombstones of hosts: ids of the instances and checks that were removed on purpose from the node of a host.
//!
//! The agent of a host registers again what it offers and the catalog lacks. A tombstone tells it that the
//! row wasn't lost. Invariant: after each request, no id has both a row and a tombstone.

use serde::{Deserialize, Serialize};

use crate::{
    id::{CheckId, Index, InstanceId, NodeName},
    limits,
    table::Table,
    tree::Tree,
};

/// Id of an instance or a check on a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HostRowId {
    /// Instance, with its checks.
    Instance(InstanceId),
    /// Check.
    Check(CheckId),
}

impl HostRowId {
    pub(crate) fn least() -> Self {
        Self::Instance(InstanceId::least())
    }
}

/// Table of the tombstones, each with the index of its removal. The fields `by_…` are derived.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostTombstones {
    pub(crate) rows: Table<(NodeName, HostRowId), Index>,
    by_age: Tree<(Index, NodeName, HostRowId), ()>,
    by_node_and_age: Tree<(NodeName, Index, HostRowId), ()>,
}

impl HostTombstones {
    /// Tombstones of a node, the oldest first.
    pub(crate) fn of(&self, node: &NodeName) -> impl Iterator<Item = (&HostRowId, Index)> {
        let node = node.clone();
        self.by_node_and_age
            .range((node.clone(), Index(0), HostRowId::least())..)
            .take_while(move |((on, ..), ())| *on == node)
            .map(|((_, index, id), ())| (id, *index))
    }

    /// Records a removal. Returns the node that loses a tombstone for it, if that is another one.
    pub(crate) fn insert(&mut self, node: &NodeName, id: HostRowId, index: Index) -> Option<NodeName> {
        self.remove(node, &id);
        let on_node = (node.clone(), HostRowId::least())..(node.next(), HostRowId::least());
        let oldest = if self.rows.count(on_node) >= limits::HOST_TOMBSTONES_MAX {
            self.of(node).next().map(|(id, _)| (node.clone(), id.clone()))
        } else if self.rows.len() >= limits::ALL_HOSTS_TOMBSTONES_MAX {
            self.by_age.first().map(|((_, node, id), ())| (node.clone(), id.clone()))
        } else {
            None
        };
        if let Some((node, id)) = &oldest {
            self.remove(node, id);
        }
        self.load(node.clone(), id, index);
        oldest.map(|(loser, _)| loser).filter(|loser| loser != node)
    }

    pub(crate) fn remove(&mut self, node: &NodeName, id: &HostRowId) {
        if let Some(index) = self.rows.remove(&(node.clone(), id.clone())) {
            self.by_age.remove(&(index, node.clone(), id.clone()));
            self.by_node_and_age.remove(&(node.clone(), index, id.clone()));
        }
    }

    /// Removes the tombstones of a node, and returns them.
    pub(crate) fn take(&mut self, node: &NodeName) -> Vec<(HostRowId, Index)> {
        let taken: Vec<_> = self.of(node).map(|(id, index)| (id.clone(), index)).collect();
        for (id, _) in &taken {
            self.remove(node, id);
        }
        taken
    }

    pub(crate) fn load(&mut self, node: NodeName, id: HostRowId, index: Index) {
        self.by_age.insert((index, node.clone(), id.clone()), ());
        self.by_node_and_age.insert((node.clone(), index, id.clone()), ());
        self.rows.put((node, id), index);
    }
}
