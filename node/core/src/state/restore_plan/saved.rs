//! Saved state whose rows stay in a store of the caller, such as a file.
//!
//! A [`Survey`] sees each row of a snapshot once, and picks those that a restore takes. The store has them in
//! the snapshot's order, each with its length before it. Memory has only where each table lies, and a hash and
//! an offset for each way to look up a row of the catalog: about 2 % of what these rows take in a state.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::{PlanError, catalog::is_clusters_instance, room::SavedSize};
use crate::{
    access::Governance,
    catalog::{Instance, Node},
    codec::{self, DecodeError},
    health::Check,
    id::{CheckKey, InstanceId, InstanceKey, Key, NodeName},
    kv::KvRow,
    secret::Secrets,
    state::{Heartbeat, State, tables::TableNumber},
    stored::Stored,
    time::Ttl,
};

/// Bytes of the length before each row.
const LENGTH_BYTES: usize = size_of::<u32>();
/// Marks of the look-ups that aren't by a row's own key. No table has these numbers.
const CHECKS_OF: u8 = 255;
const CLIENTS_INSTANCE_ON: u8 = 254;

/// Store of the bytes that a [`Survey`] has picked.
pub trait RowStore: Send {
    /// Fills `buffer` with the bytes from `offset` on. Most reads continue the one before.
    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<(), PlanError>;
}

impl RowStore for Vec<u8> {
    fn read_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<(), PlanError> {
        let bytes = usize::try_from(offset).ok().and_then(|at| self.get(at..at + buffer.len()));
        buffer.copy_from_slice(bytes.ok_or_else(|| PlanError::Unreadable("the rows end early".into()))?);
        Ok(())
    }
}

/// Positions of the rows in the store.
#[derive(Default)]
struct Layout {
    tables: Vec<(TableNumber, Range<u64>)>,
    /// Hashes of look-ups, each with the offset of a row that it finds.
    lookups: Vec<(u64, u64)>,
}

/// Measures the rows of a snapshot, and picks those that a restore takes.
pub struct Survey {
    size: SavedSize,
    layout: Layout,
    /// Hashes of the names of the nodes.
    nodes: BTreeSet<u64>,
    last_key: Option<Key>,
    /// Node of the last instance that a client had registered.
    last_clients_node: Option<NodeName>,
    /// Present tables that a restore leaves as they are.
    governance: Governance,
    secrets: Secrets,
    links: BTreeSet<Arc<str>>,
    left_out: BTreeSet<&'static str>,
}

impl Survey {
    /// Begins a survey for a restore into `present`, whose live memory may be `capacity`.
    pub fn new(present: &State, capacity: Option<u64>) -> Self {
        Self {
            size: SavedSize::new(present, capacity),
            layout: Layout::default(),
            nodes: BTreeSet::new(),
            last_key: None,
            last_clients_node: None,
            governance: present.governance.clone(),
            secrets: present.secrets.clone(),
            links: present.links.all().map(|link| link.name.clone()).collect(),
            left_out: BTreeSet::new(),
        }
    }

    /// Kinds of rows that a restore leaves out, and of which the file has one that the present state lacks.
    pub fn left_out(&self) -> Vec<&'static str> {
        self.left_out.iter().copied().collect()
    }

    fn note_if_left_out(&mut self, table: TableNumber, body: &[u8]) -> Result<(), DecodeError> {
        let (present, id) = (&self.governance, || codec::decode_key::<Arc<str>>(body));
        let (kind, is_present) = match table {
            TableNumber::Tokens => ("tokens", present.tokens().contains(&id()?)),
            TableNumber::Policies => ("policies", present.policies().contains(&id()?)),
            TableNumber::Roles => ("roles", present.roles().contains(&id()?)),
            TableNumber::Teams => ("teams", present.teams().contains(&id()?)),
            TableNumber::Users => ("users", present.users().contains(&id()?)),
            TableNumber::AuthMethods => ("auth methods", present.auth_methods().contains(&id()?)),
            TableNumber::Secrets => ("secrets", self.secrets.get(&id()?).is_some()),
            TableNumber::Links => ("links", self.links.contains(&id()?)),
            _ => return Ok(()),
        };
        self.left_out.extend((!is_present).then_some(kind));
        Ok(())
    }

    /// Takes the next row, and appends to `picked` what the store needs of it. Once it is certain that the
    /// restore will be refused for its size, rows are only measured.
    ///
    /// # Errors
    /// The row can't be decoded, or doesn't fit to those before it.
    pub fn add(&mut self, row: &[u8], picked: &mut Vec<u8>) -> Result<(), DecodeError> {
        let (table, body) = TableNumber::split(row)?;
        self.note_if_left_out(table, body)?;
        if table == TableNumber::Keys && !self.takes_key(body)? {
            return Ok(());
        }
        self.size.add(table, body.len() as u64);
        if self.size.is_hopeless() {
            return Ok(());
        }
        let Some(lookups) = self.lookups(table, body)? else { return Ok(()) };
        let tables = &mut self.layout.tables;
        let offset = tables.last().map_or(0, |(_, rows)| rows.end);
        let end = offset + (LENGTH_BYTES + row.len()) as u64;
        match tables.iter().position(|(known, _)| *known == table) {
            None => tables.push((table, offset..end)),
            Some(last) if last + 1 == tables.len() => tables[last].1.end = end,
            Some(_) => return Err(malformed("the rows of a table are apart")),
        }
        self.layout.lookups.extend(lookups.into_iter().map(|hash| (hash, offset)));
        picked.extend(u32::try_from(row.len()).expect("rows are bounded far below 4 GiB").to_le_bytes());
        picked.extend_from_slice(row);
        Ok(())
    }

    /// Ends the survey. `store` has everything that was picked.
    pub fn finish(mut self, store: Box<dyn RowStore>) -> SavedState {
        self.layout.lookups.shrink_to_fit();
        self.layout.lookups.sort_unstable();
        SavedState { size: self.size, layout: self.layout, store }
    }

    /// Surveys a whole state, and stores its rows in memory.
    pub fn of_state(mut self, saved: &State) -> Result<SavedState, PlanError> {
        let mut picked = Vec::new();
        saved.rows().try_for_each(|row| self.add(&row, &mut picked))?;
        Ok(self.finish(Box::new(picked)))
    }

    fn takes_key(&mut self, body: &[u8]) -> Result<bool, DecodeError> {
        let (key, row): (Key, KvRow) = codec::decode_row(body)?;
        if self.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
            return Err(malformed("keys out of order"));
        }
        // The deadline that ends a delayed place isn't restored.
        Ok(row.lease.is_none() && !row.is_delayed_place())
    }

    /// Hashes of the look-ups that find a row. `None` if a restore doesn't read the row.
    fn lookups(&mut self, table: TableNumber, body: &[u8]) -> Result<Option<Vec<u64>>, DecodeError> {
        Ok(Some(match table {
            TableNumber::Keys => Vec::new(),
            TableNumber::Nodes => {
                let (name, node): (NodeName, Node) = codec::decode_row(body)?;
                let own = own_lookup(table, &name, &node.name)?;
                self.nodes.insert(own);
                self.size.add_memory(node.lists_memory());
                vec![own]
            }
            TableNumber::Instances => {
                let (key, instance): (InstanceKey, Instance) = codec::decode_row(body)?;
                self.require_node(&key.node, "an instance without its node")?;
                self.size.add_memory(instance.lists_memory());
                let mut lookups = vec![own_lookup(table, &key, &instance.key())?];
                if !is_clusters_instance(&instance) && self.last_clients_node.as_ref() != Some(&key.node) {
                    lookups.push(hash(CLIENTS_INSTANCE_ON, &key.node));
                    self.last_clients_node = Some(key.node);
                }
                lookups
            }
            TableNumber::Checks => {
                let (key, check): (CheckKey, Check) = codec::decode_row(body)?;
                self.require_node(&key.node, "a check without its node")?;
                let subject = hash(CHECKS_OF, &(&key.node, check.definition.service.as_ref()));
                vec![own_lookup(table, &key, &check.key())?, subject]
            }
            TableNumber::Heartbeats => {
                let (key, _): (InstanceKey, Heartbeat) = codec::decode_row(body)?;
                vec![hash(table as u8, &key)]
            }
            TableNumber::PreparedQueries | TableNumber::ConfigEntries => {
                load_stored(&mut Stored::default(), table, body)?;
                Vec::new()
            }
            _ => return Ok(None),
        }))
    }

    fn require_node(&self, node: &NodeName, problem: &str) -> Result<(), DecodeError> {
        let is_known = self.nodes.contains(&hash(TableNumber::Nodes as u8, node));
        if is_known { Ok(()) } else { Err(malformed(problem)) }
    }
}

/// Keys, catalog, prepared queries and config entries of a snapshot.
pub struct SavedState {
    pub(super) size: SavedSize,
    layout: Layout,
    store: Box<dyn RowStore>,
}

impl SavedState {
    /// Memory of the look-ups, in bytes.
    pub fn memory(&self) -> u64 {
        size_of_val(&self.layout.lookups[..]) as u64
    }

    /// Part of the store with the rows of a table.
    pub(super) fn rows(&self, table: TableNumber) -> Range<u64> {
        let found = self.layout.tables.iter().find(|(known, _)| *known == table);
        found.map_or(0..0, |(_, rows)| rows.clone())
    }

    /// Takes the first row off a part of the store.
    pub(super) fn take<K: DeserializeOwned, V: DeserializeOwned>(
        &mut self,
        rows: &mut Range<u64>,
    ) -> Result<Option<(K, V)>, PlanError> {
        self.take_encoded(rows)?.map(|row| decode(&row)).transpose()
    }

    /// True if a table of the catalog has a row with this key.
    pub(super) fn has(&mut self, table: TableNumber, key: &impl Serialize) -> Result<bool, PlanError> {
        Ok(self.find(table, key)?.is_some())
    }

    pub(super) fn node(&mut self, name: &NodeName) -> Result<Node, PlanError> {
        let row = self.find(TableNumber::Nodes, name)?.ok_or_else(|| malformed("a node is missing"))?;
        Ok(decode::<NodeName, _>(&row)?.1)
    }

    /// Time to live of an instance's heartbeats.
    pub(super) fn heartbeat(&mut self, key: &InstanceKey) -> Result<Option<Ttl>, PlanError> {
        let Some(row) = self.find(TableNumber::Heartbeats, key)? else { return Ok(None) };
        Ok(Some(decode::<InstanceKey, Heartbeat>(&row)?.1.ttl))
    }

    /// Checks of an instance, by id. With `None`, checks of the node itself.
    pub(super) fn checks_of(
        &mut self,
        node: &NodeName,
        instance: Option<&InstanceId>,
    ) -> Result<Vec<Check>, PlanError> {
        let mut checks = Vec::new();
        for offset in self.offsets(TableNumber::Checks, hash(CHECKS_OF, &(node, instance))) {
            let (_, check): (CheckKey, Check) = decode(&self.read(offset)?)?;
            if check.node == *node && check.definition.service.as_ref() == instance {
                checks.push(check);
            }
        }
        Ok(checks)
    }

    /// True if a node has an instance that the cluster didn't register itself.
    pub(super) fn has_clients_instance(&mut self, node: &NodeName) -> Result<bool, PlanError> {
        for offset in self.offsets(TableNumber::Instances, hash(CLIENTS_INSTANCE_ON, node)) {
            if decode::<InstanceKey, Instance>(&self.read(offset)?)?.0.node == *node {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Loads the prepared queries or the config entries. Their order can only be found from all of them.
    pub(super) fn stored(&mut self, table: TableNumber) -> Result<Stored, PlanError> {
        let (mut stored, mut rows) = (Stored::default(), self.rows(table));
        while let Some(row) = self.take_encoded(&mut rows)? {
            load_stored(&mut stored, table, TableNumber::split(&row)?.1)?;
        }
        Ok(stored)
    }

    fn find(&mut self, table: TableNumber, key: &impl Serialize) -> Result<Option<Vec<u8>>, PlanError> {
        let beginning = codec::encode_transient(&(table as u8, key));
        for offset in self.offsets(table, hash(table as u8, key)) {
            let row = self.read(offset)?;
            if row.starts_with(&beginning) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Offsets of a table's rows with a hash. Different look-ups may have the same one.
    fn offsets(&self, table: TableNumber, hash: u64) -> Vec<u64> {
        let (lookups, rows) = (&self.layout.lookups, self.rows(table));
        let first = lookups.partition_point(|lookup| *lookup < (hash, rows.start));
        let found = lookups[first..].iter().take_while(|lookup| **lookup < (hash, rows.end));
        found.map(|(_, offset)| *offset).collect()
    }

    fn take_encoded(&mut self, rows: &mut Range<u64>) -> Result<Option<Vec<u8>>, PlanError> {
        if rows.is_empty() {
            return Ok(None);
        }
        let row = self.read(rows.start)?;
        rows.start += (LENGTH_BYTES + row.len()) as u64;
        Ok(Some(row))
    }

    fn read(&mut self, offset: u64) -> Result<Vec<u8>, PlanError> {
        let mut length = [0; LENGTH_BYTES];
        self.store.read_at(&mut length, offset)?;
        let mut row = vec![0; u32::from_le_bytes(length) as usize];
        self.store.read_at(&mut row, offset + LENGTH_BYTES as u64)?;
        Ok(row)
    }
}

fn hash(mark: u8, key: &impl Serialize) -> u64 {
    codec::content_hash(&(mark, key))
}

/// Hash of the look-up by a row's key, which must be the one that follows from its content.
fn own_lookup<K: Serialize + PartialEq>(
    table: TableNumber,
    key: &K,
    of_content: &K,
) -> Result<u64, DecodeError> {
    if key == of_content { Ok(hash(table as u8, key)) } else { Err(malformed("a row under another's key")) }
}

fn decode<K: DeserializeOwned, V: DeserializeOwned>(row: &[u8]) -> Result<(K, V), PlanError> {
    Ok(codec::decode_row(TableNumber::split(row)?.1)?)
}

fn load_stored(stored: &mut Stored, table: TableNumber, body: &[u8]) -> Result<(), DecodeError> {
    if table == TableNumber::PreparedQueries {
        let (id, row) = codec::decode_row(body)?;
        stored.queries.load(id, Arc::new(row));
    } else {
        let (key, row) = codec::decode_row(body)?;
        stored.config.load(key, Arc::new(row));
    }
    Ok(())
}

fn malformed(problem: &str) -> DecodeError {
    DecodeError::Malformed(problem.into())
}
