//! Keys: each one is copied from its owner to the other side.

pub(crate) mod copier;
pub(crate) mod export;
pub(crate) mod exposure;
mod guard;
pub(crate) mod plan;

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use spine_core::{
    Key,
    mirror::{Cutover, OldPosition},
};

use crate::{Error, Result, identity::Identity, record::RecordStore};

/// Name that nobody uses. A read of it shows rights and positions, and returns no data.
pub(crate) const PROBE: &str = "spine-mirror-probe";

/// Keys of one registry.
#[async_trait]
pub(crate) trait KeyStore: Send + Sync {
    /// Reads all keys with a prefix at one moment, with every acknowledged write.
    async fn list(&self, prefix: &Key) -> Result<Listing>;

    /// Fails unless the rules of the credential let it read every key with these prefixes.
    async fn check_reads(&self, prefixes: &[Key]) -> Result<()>;

    /// Reads one key, with every acknowledged write. Fails if the credential may not read it.
    async fn get(&self, key: &Key) -> Result<Option<Entry>>;

    /// True if a client without a credential may read a key, whether or not it exists.
    async fn is_public(&self, key: &Key) -> Result<bool>;

    /// Follows a prefix from the position of a listing. The stream misses nothing, or fails.
    fn follow<'a>(&'a self, prefix: &'a Key, position: u64) -> BoxStream<'a, Result<Update>>;

    /// Reason why this registry can't store a key. `None` if it can.
    fn objection(&self, key: &Key, content: &Content) -> Option<&'static str>;

    /// Writes one of the [batches](plan::batches).
    async fn write(&self, batch: &[Write]) -> Result<()>;
}

/// Keys of the old registry, with its access control.
#[async_trait]
pub(crate) trait OldKeyStore: KeyStore {
    /// Checks that this registry can have keys with the prefix.
    fn check_prefix(&self, prefix: &Key) -> Result<()> {
        check_prefix(prefix, |key| self.objection(key, &Content::default()))
    }

    /// Leaves out those of the keys under a prefix that one request shows to be [public](KeyStore::is_public).
    async fn without_public(&self, prefix: &Key, keys: Vec<Key>) -> Result<Vec<Key>>;

    /// Writes a key if it is in the `expected` state, or with `None` is absent. Returns false if it isn't.
    async fn write_if(&self, write: &Write, expected: Option<&Entry>) -> Result<bool>;

    /// Reads the marks of the cluster. It needs no right to keys.
    async fn identity(&self) -> Result<Identity>;

    /// Reads a number that never falls while the cluster keeps its data, with the right to read a prefix.
    async fn position(&self, prefix: &Key) -> Result<u64>;

    /// Reads the newest number that clients may have, with the right to read these prefixes.
    async fn newest(&self, prefixes: &[Key]) -> Result<OldPosition>;

    /// Sets the [access rule](rule_name) of a prefix to write or to read. Returns false if the operator has
    /// created none, or the mirror may not change it.
    async fn allow_writes(&self, prefix: &Key, is_allowed: bool) -> Result<bool>;

    /// Instruction to create that rule.
    fn rule_advice(&self, prefix: &Key) -> String;

    /// Names of the sessions or leases. They aren't copied.
    async fn sessions(&self) -> Result<Vec<String>>;
}

/// Keys of Spine, with their history and the mirror's record.
#[async_trait]
pub(crate) trait SpineKeyStore: KeyStore + RecordStore {
    /// Reads the id of the cluster.
    async fn cluster_id(&self) -> Result<String>;

    /// Reads the present revision, with the right to read a prefix.
    async fn revision(&self, prefix: &Key) -> Result<u64>;

    /// True if a key existed at a revision. False if that revision is compacted.
    async fn had(&self, key: &Key, revision: u64) -> Result<bool>;

    /// Makes Spine continue above a number of the old registry.
    async fn skip(&self, position: OldPosition) -> Result<()>;

    /// Completes a cutover, or gives it up.
    async fn finish_cutover(&self, cutover: &Cutover, completes: bool, notes: Vec<String>) -> Result<()>;
}

/// State of a key that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// Ordinary key.
    Plain(Content),
    /// Key that is locked or ends with a lease. Its holder is known to one registry only.
    Held,
}

impl Entry {
    pub(crate) fn new(value: Bytes, flags: u64, is_held: bool) -> Self {
        if is_held { Self::Held } else { Self::Plain(Content { value, flags }) }
    }
}

/// Part of a key that is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
}

pub(crate) type Keys = BTreeMap<Key, Entry>;
/// New states of keys. `None` is a deleted key.
pub(crate) type Changes = BTreeMap<Key, Option<Entry>>;
/// Key to put, or with `None` to delete.
pub(crate) type Write = (Key, Option<Content>);

/// Keys with a prefix.
pub(crate) struct Listing {
    pub(crate) keys: Keys,
    /// Index or revision at which they were read.
    pub(crate) position: u64,
}

/// Message of a registry about a prefix.
pub(crate) enum Update {
    /// All its keys, as a blocking query returns them.
    All(Keys),
    /// Changed keys, as a watch sends them.
    Changed(Changes),
}

/// Name of the policy or role in the old registry by which its clients may write a prefix. The mirror changes
/// no other one.
pub(crate) fn rule_name(prefix: &[u8]) -> String {
    let prefix = String::from_utf8_lossy(prefix).replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    match prefix.trim_matches('-') {
        "" => "spine-mirror".to_owned(),
        words => format!("spine-mirror-{words}"),
    }
}

/// Key that nobody uses, with a prefix.
pub(crate) fn probe(prefix: &Key) -> Key {
    [prefix, PROBE.as_bytes()].concat().into()
}

/// Checks that a registry can have keys with the prefix. `objection` says why it can't store a key.
pub(crate) fn check_prefix(prefix: &Key, objection: impl FnOnce(&Key) -> Option<&'static str>) -> Result<()> {
    match objection(&probe(prefix)) {
        Some(rule) => Err(Error::Usage(format!("invalid prefix {}: {rule}", quoted(prefix)))),
        None => Ok(()),
    }
}

/// Key in quotes, for messages.
pub(crate) fn quoted(key: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(key))
}

/// Number of keys in words, such as "1 key" or "2 keys".
fn counted(keys: usize) -> String {
    if keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") }
}
