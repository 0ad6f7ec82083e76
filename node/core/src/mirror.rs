//! Record of the mirror: the program that copies keys and services between this cluster and the registry that
//! it replaces.
//!
//! The record is the mirror's lock, and names the owner of each mirrored key. Clients write a key at its
//! owner, and the mirror copies it to the other side. A cutover changes the owner of a prefix:
//!
//! ```text
//!   owner: old registry ──BeginCutover──► nobody writes ──FinishCutover──► owner: Spine
//!                       ◄──FinishCutover── nobody writes ◄──BeginCutover──
//! ```
//!
//! The mirror's [`Safeguards`] are stored beside the record, so that a mirror on any machine continues with
//! them.
//!
//! Invariants:
//! - A confirmation belongs to the plan that it names, and ends with that plan.
//! - Clients of this cluster can't write a key that the old registry owns, or one whose cutover has begun.
//! - The mirror can write only keys that the old registry owns, and only while it holds the lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    command::Txn,
    id::{Index, Key, LeaseId, Revision},
    kv::KeyRange,
    time::WallTime,
};

/// Name of the metadata that marks a node or an instance as a copy. Its value names the registry that has the
/// original.
pub const ORIGIN_MARK: &str = "spine-mirror-origin";
/// Beginning of the names of the nodes that hold copies.
pub const NODE_PREFIX: &str = "mirror-";

/// Stored record of the mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// Kind and URL of the old registry.
    pub origin: Arc<str>,
    /// Lease of the mirror that started last. It holds the lock while this lease lives.
    pub lease: LeaseId,
    /// Owners of the mirrored keys.
    pub ownership: Ownership,
    /// Result of the last cutover, for people.
    pub cutover_notes: Vec<Arc<str>>,
    /// Time of the last report that all copies are up to date, for people. `None` before the first copy is
    /// complete.
    pub synced: Option<WallTime>,
    /// Problems in the last report, for people.
    pub notes: Vec<Arc<str>>,
}

/// One of the two registries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// Registry that this cluster replaces.
    Old,
    /// This cluster.
    Spine,
}

impl Side {
    /// The opposite side.
    pub const fn other(self) -> Self {
        match self {
            Self::Old => Self::Spine,
            Self::Spine => Self::Old,
        }
    }
}

/// Owners of the mirrored keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// Owners by prefix. Prefixes may be nested: the longest one decides.
    pub owners: BTreeMap<Key, Side>,
    /// Cutover that has begun and not finished.
    pub cutover: Option<Cutover>,
}

/// Change of the owner of all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutover {
    /// Prefix of the keys.
    pub prefix: Key,
    /// New owner.
    pub to: Side,
}

impl Ownership {
    /// Owner of a key. `None` if the key isn't mirrored.
    pub fn owner(&self, key: &[u8]) -> Option<Side> {
        let mut longest_first = self.owners.iter().rev();
        longest_first.find_map(|(prefix, owner)| key.starts_with(prefix).then_some(*owner))
    }

    /// Prefixes that lie in no other one. Together they hold each mirrored key once.
    pub fn roots(&self) -> Vec<Key> {
        let mut roots: Vec<_> = self.owners.keys().cloned().collect();
        roots.dedup_by(|prefix, root| prefix.starts_with(root));
        roots
    }

    /// True if clients may write a key on this side.
    pub fn is_writable(&self, side: Side, key: &[u8]) -> bool {
        let is_moving = self.cutover.as_ref().is_some_and(|cutover| key.starts_with(&cutover.prefix));
        !is_moving && self.owner(key).is_none_or(|owner| owner == side)
    }

    /// A key of the interval that clients of this cluster may not write, whether it exists or not.
    pub(crate) fn protected_in(&self, range: &KeyRange) -> Option<Key> {
        // The owner changes only where a prefix begins or ends.
        let prefixes = self.owners.keys().cloned().map(KeyRange::prefix);
        let borders = prefixes.flat_map(|prefix| [Some(prefix.start), prefix.end]).flatten();
        let mut keys = std::iter::once(range.start.clone()).chain(borders);
        keys.find(|key| range.contains(key) && !self.is_writable(Side::Spine, key))
    }
}

/// State with which the mirror guards against wrong answers of a registry. It ends with the record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safeguards {
    /// Safeguard of each subject that has one.
    pub by_subject: BTreeMap<Subject, Safeguard>,
    /// Subjects whose present plan an operator has confirmed.
    pub confirmed: BTreeSet<Subject>,
    /// True if the cutover under way is to complete even if keys are missing or held.
    pub is_cutover_forced: bool,
}

/// Part of the mirror's work that has a safeguard of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// Identity of the old registry.
    Cluster,
    /// Copies of instances.
    Catalog,
    /// Keys with a prefix.
    Keys(Key),
}

/// Safeguard of one subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safeguard {
    /// Data that only the mirror interprets, such as its count of deletions.
    pub memory: Bytes,
    /// Id of the deletions that wait for a confirmation.
    pub plan: Option<Arc<str>>,
    /// Description for people: of the plan, or of the old registry.
    pub summary: Arc<str>,
}

/// Request of the mirror, or of its operator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MirrorUpdate {
    /// Take the lock, and add prefixes.
    Start(MirrorStart),
    /// Put and delete single keys that the old registry owns.
    Copy {
        /// Lease that holds the lock.
        lease: LeaseId,
        /// The writes.
        txn: Txn,
    },
    /// Report the condition of the copies.
    Report {
        /// Lease that holds the lock.
        lease: LeaseId,
        /// True if all copies are up to date.
        is_synced: bool,
        /// Problems, for people.
        notes: Vec<Arc<str>>,
    },
    /// Ask the running mirror for a cutover.
    BeginCutover(Cutover),
    /// Complete the cutover, or give it up.
    FinishCutover {
        /// Lease that holds the lock.
        lease: LeaseId,
        /// Cutover that the mirror has worked on.
        cutover: Cutover,
        /// True if both sides have the same keys. Only then the owner changes.
        is_equal: bool,
        /// Result, for people.
        notes: Vec<Arc<str>>,
    },
    /// Remove the record of a mirror that doesn't run. All keys stay, and clients may write them.
    End,
    /// Replace a safeguard. An empty one is removed.
    Remember {
        /// Lease that holds the lock.
        lease: LeaseId,
        /// Subject of the safeguard.
        subject: Subject,
        /// New content.
        safeguard: Safeguard,
    },
    /// Let the mirror carry out held deletions.
    Confirm {
        /// Subject of the plan.
        subject: Subject,
        /// Id of the plan, which must be the present one.
        plan: Arc<str>,
    },
    /// Ask the running mirror for a cutover that completes even if keys are missing or held.
    ForceCutover(Cutover),
    /// Continue far above a counter of the old registry, unless this cluster does so already.
    Skip {
        /// Lease that holds the lock.
        lease: LeaseId,
        /// Present value of that counter.
        position: OldPosition,
    },
}

/// Newest number that clients may have from the old registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OldPosition {
    /// Index of Consul.
    Index(Index),
    /// Revision of etcd.
    Revision(Revision),
}

impl OldPosition {
    /// Value of the counter.
    pub const fn number(self) -> u64 {
        match self {
            Self::Index(Index(number)) | Self::Revision(Revision(number)) => number,
        }
    }
}

/// Start of a mirror.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MirrorStart {
    /// Lease that is to hold the lock.
    pub lease: LeaseId,
    /// Kind and URL of the old registry.
    pub origin: Arc<str>,
    /// Prefixes to mirror. The old registry owns those that aren't mirrored yet.
    pub prefixes: Vec<Key>,
    /// True if keys of this cluster may be lost: those under a new prefix, and the copies from another
    /// origin.
    pub overwrite: bool,
}

impl MirrorUpdate {
    /// Prefixes whose owner the request may set, or about whose deletions it decides.
    pub(crate) fn prefixes(&self) -> &[Key] {
        match self {
            Self::Start(start) => &start.prefixes,
            Self::BeginCutover(cutover)
            | Self::ForceCutover(cutover)
            | Self::FinishCutover { cutover, .. } => std::slice::from_ref(&cutover.prefix),
            Self::Remember { subject, .. } | Self::Confirm { subject, .. } => match subject {
                Subject::Keys(prefix) => std::slice::from_ref(prefix),
                Subject::Cluster | Subject::Catalog => &[],
            },
            Self::Copy { .. } | Self::Report { .. } | Self::End | Self::Skip { .. } => &[],
        }
    }

    /// True if the request makes the state grow by more than the record and the safeguards, which have small
    /// bounds.
    pub(crate) fn grows(&self) -> bool {
        matches!(self, Self::Copy { txn, .. } if txn.grows())
    }

    /// True if the request changes who holds the lock or may write, confirms deletions or skips numbers,
    /// which the audit trail records.
    pub(crate) fn changes_ownership(&self) -> bool {
        !matches!(self, Self::Copy { .. } | Self::Report { .. } | Self::Remember { .. })
    }
}
