//! Leases. A lease has a time to live, or ends with a node or a check. Keys and locks can belong to it and
//! end with it. It represents both an etcd lease and a Consul session.

mod terms;

use std::{ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};

pub use self::terms::{LeaseEnd, LeaseOpen, LeaseTerms, SpelledLeaseOpen};
pub(crate) use self::terms::{StoredTerms, TtlText};
use crate::{
    access::Owner,
    id::{CheckId, CheckKey, Index, LeaseId, NodeName},
    table::Table,
    time::Ttl,
    tree::{Stamped, Tree},
};

/// Row of a lease. Its deadline is in [`crate::deadline`]. Its keys refer to it by its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Time to live, counted from the last renewal. 0 if the lease only ends with its node or a check.
    pub ttl: Ttl,
    /// Index at which the lease was created.
    pub create_index: Index,
}

impl Lease {
    /// Time to live, counted from the last renewal. `None` if the lease only ends with its node or a check.
    pub fn lives(&self) -> Option<Ttl> {
        (self.ttl > Ttl(0)).then_some(self.ttl)
    }
}

impl Stamped for Lease {
    fn index(&self) -> Index {
        self.create_index
    }
}

/// Creator of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseCreator {
    pub(crate) owner: Owner,
    /// True once somebody else has tied a key to the lease.
    pub(crate) has_guests: bool,
}

impl Stamped for LeaseCreator {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Table of leases. `by_node` and `by_check` are derived from the terms.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    pub(crate) rows: Table<LeaseId, Lease>,
    /// Terms of the leases that were created with any.
    pub(crate) terms: Table<LeaseId, Arc<StoredTerms>>,
    /// Creators of the leases that were created with a credential, since level 8.
    pub(crate) creators: Table<LeaseId, LeaseCreator>,
    /// Texts of the times to live of the leases that were created with one, since level 8.
    pub(crate) ttl_texts: Table<LeaseId, TtlText>,
    by_node: Tree<(NodeName, LeaseId), ()>,
    by_check: Tree<(CheckKey, LeaseId), ()>,
}

impl Leases {
    /// Lease with this id.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.rows.get(&id)
    }

    /// All leases, by id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.rows.iter().map(|(id, lease)| (*id, lease))
    }

    /// Ids of the leases with an id greater than `after`, or of all leases.
    pub(crate) fn ids_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = LeaseId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows.range((start, Bound::Unbounded)).map(|(id, _)| *id)
    }

    /// Terms of a lease. `None` for a plain lease, which only has a time to live.
    pub fn terms(&self, id: LeaseId) -> Option<&LeaseTerms> {
        self.terms.get(&id).map(|row| &row.terms)
    }

    /// Leases that end with a node, by id.
    pub fn on_node(&self, node: &NodeName) -> impl Iterator<Item = LeaseId> {
        let node = node.clone();
        self.by_node
            .range((node.clone(), LeaseId(0))..)
            .take_while(move |((of, _), ())| *of == node)
            .map(|((_, id), ())| *id)
    }

    /// Leases that end with a check, by id.
    pub(crate) fn on_check(&self, check: &CheckKey) -> impl Iterator<Item = LeaseId> {
        let check = check.clone();
        self.by_check
            .range((check.clone(), LeaseId(0))..)
            .take_while(move |((of, _), ())| *of == check)
            .map(|((_, id), ())| *id)
    }

    /// Number of leases that end with a node.
    pub(crate) fn count_on_node(&self, node: &NodeName) -> usize {
        self.by_node.count((node.clone(), LeaseId(0))..=(node.clone(), LeaseId(u128::MAX)))
    }

    /// True if the lease can be used: it exists and isn't doomed.
    pub(crate) fn holds(&self, id: LeaseId) -> bool {
        self.rows.contains(&id) && !self.is_doomed(id)
    }

    pub(crate) fn is_doomed(&self, id: LeaseId) -> bool {
        self.terms.get(&id).is_some_and(|row| row.doomed)
    }

    /// Marks a lease as doomed, because its node or check is gone. Returns false if it was doomed already, or
    /// has no terms.
    pub(crate) fn doom(&mut self, id: LeaseId) -> bool {
        let Some(row) = self.terms.get(&id).filter(|row| !row.doomed) else {
            return false;
        };
        let terms = row.terms.clone();
        self.terms.put(id, Arc::new(StoredTerms { terms, doomed: true }));
        true
    }

    pub(crate) fn load_terms(&mut self, id: LeaseId, terms: Arc<StoredTerms>) {
        if let Some(node) = &terms.terms.node {
            self.by_node.insert((node.clone(), id), ());
        }
        for check in terms.terms.checks() {
            self.by_check.insert((check, id), ());
        }
        self.terms.put(id, terms);
    }

    /// Removes a lease and returns its terms, which are empty for a plain lease. Returns `None` if the lease
    /// doesn't exist.
    pub(crate) fn remove(&mut self, id: LeaseId) -> Option<LeaseTerms> {
        self.rows.remove(&id)?;
        self.creators.remove(&id);
        self.ttl_texts.remove(&id);
        let Some(row) = self.terms.remove(&id) else {
            return Some(LeaseTerms::default());
        };
        if let Some(node) = &row.terms.node {
            self.by_node.remove(&(node.clone(), id));
        }
        for check in row.terms.checks() {
            self.by_check.remove(&(check, id));
        }
        Some(row.terms.clone())
    }
}

impl LeaseTerms {
    /// Checks with which the lease ends.
    pub fn checks(&self) -> impl Iterator<Item = CheckKey> {
        let key = |id: &CheckId| {
            let node = self.node.clone()?;
            Some(CheckKey { node, id: id.clone() })
        };
        self.node_checks.iter().chain(&self.service_checks).filter_map(key)
    }
}
