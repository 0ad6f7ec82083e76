//! Rows that one link has imported.

use std::{ops::Range, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Index, InstanceId, InstanceKey, NodeName, ServiceName},
    query::Endpoint,
    table::Table,
    tree::{Stamped, Tree},
};

/// Identity of an imported instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyKey {
    /// Name of its service, in lower case.
    pub service: ServiceName,
    /// Node and id in the exporting cluster.
    pub instance: InstanceKey,
}

impl CopyKey {
    /// Identity of a row.
    pub fn of(row: &Endpoint) -> Self {
        Self { service: row.instance.service.name.folded(), instance: row.instance.key() }
    }

    /// Keys of a service's instances. The name is in lower case.
    pub fn of_service(service: &ServiceName) -> Range<Self> {
        Self::first(service.clone())..Self::first(service.next())
    }

    fn first(service: ServiceName) -> Self {
        Self { service, instance: InstanceKey { node: NodeName::least(), id: InstanceId::least() } }
    }
}

impl Stamped for Endpoint {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Instances of a linked cluster. Each row has its own node and checks, so no row depends on another.
#[derive(Clone, Debug)]
pub struct LinkCopy {
    link: Arc<str>,
    /// The keys have the link's name, because the rows of all copies are one table of a snapshot.
    pub(crate) rows: Table<(Arc<str>, CopyKey), Arc<Endpoint>>,
    /// Rows by the name of their node in lower case. Derived, like the following.
    by_node: Tree<(NodeName, CopyKey), ()>,
    /// Rows with a host name or an address of IPv6.
    beyond_ipv4: Tree<CopyKey, ()>,
    memory: u64,
}

impl LinkCopy {
    pub(crate) fn new(link: Arc<str>) -> Self {
        Self { link, rows: Table::default(), by_node: Tree::new(), beyond_ipv4: Tree::new(), memory: 0 }
    }

    /// Number of instances.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if it has no instance.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Encoded size in bytes.
    pub fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    /// Estimate of its memory in bytes.
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// Row of an instance.
    pub fn get(&self, key: &CopyKey) -> Option<&Arc<Endpoint>> {
        self.rows.get(&self.own(key.clone()))
    }

    /// All rows, by service, node and id.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.rows.iter().map(|(_, row)| row)
    }

    /// Rows of a service, whose name matches in any case.
    pub fn of_service(&self, service: &ServiceName) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.rows.range(self.keys_of(service)).map(|(_, row)| row)
    }

    /// Names of the services after this one, in lower case.
    pub fn services_after(&self, service: &ServiceName) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let next = |after: &ServiceName| {
            let ((_, key), _) = self.rows.range(self.keys_of(after).end..).next()?;
            Some(&key.service)
        };
        std::iter::successors(next(service), move |after| next(after))
    }

    /// Rows on a node, whose name matches in any case.
    pub(crate) fn on_node(&self, node: &NodeName) -> impl Iterator<Item = &Arc<Endpoint>> {
        let first = |node| (node, CopyKey::first(ServiceName::least()));
        let keys = self.by_node.range(first(node.folded())..first(node.folded().next()));
        keys.filter_map(|((_, key), ())| self.get(key))
    }

    /// Positions of a service's rows among all.
    pub(crate) fn ranks_of(&self, service: &ServiceName) -> Range<usize> {
        let Range { start, end } = self.keys_of(service);
        self.rows.count(..start)..self.rows.count(..end)
    }

    pub(crate) fn at_rank(&self, rank: usize) -> Option<&Arc<Endpoint>> {
        self.rows.tree().nth(rank).map(|(_, row)| row)
    }

    pub(crate) fn has_only_ipv4(&self, service: &ServiceName) -> bool {
        self.beyond_ipv4.range(CopyKey::of_service(&service.folded())).next().is_none()
    }

    pub(crate) fn put(&mut self, row: Arc<Endpoint>) {
        let key = CopyKey::of(&row);
        self.remove(&key);
        self.memory += row.copy_memory();
        self.by_node.insert((key.instance.node.folded(), key.clone()), ());
        if !row.has_only_ipv4() {
            self.beyond_ipv4.insert(key.clone(), ());
        }
        self.rows.put(self.own(key), row);
    }

    pub(crate) fn remove(&mut self, key: &CopyKey) {
        if let Some(row) = self.rows.remove(&self.own(key.clone())) {
            self.memory -= row.copy_memory();
            self.by_node.remove(&(key.instance.node.folded(), key.clone()));
            self.beyond_ipv4.remove(key);
        }
    }

    fn own(&self, key: CopyKey) -> (Arc<str>, CopyKey) {
        (self.link.clone(), key)
    }

    fn keys_of(&self, service: &ServiceName) -> Range<(Arc<str>, CopyKey)> {
        let Range { start, end } = CopyKey::of_service(&service.folded());
        self.own(start)..self.own(end)
    }
}
