//! Terms of a lease: the node and the checks with which it ends, and the treatment of its locks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    id::{CheckId, Index, LeaseId, NodeName},
    time::Ttl,
    tree::Stamped,
};

/// Create a lease with terms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseOpen {
    /// Id, chosen by the client or by the server that received the request.
    pub id: LeaseId,
    /// Time to live, counted from the last renewal. `None` if the lease only ends with its node or a check.
    pub ttl: Option<Ttl>,
    /// Terms of the lease.
    pub terms: LeaseTerms,
}

/// Create a lease with terms, and keep the text in which the client wrote its time to live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpelledLeaseOpen {
    /// Lease to create.
    pub open: LeaseOpen,
    /// Time to live as text, such as `10m`. For display.
    pub ttl_text: Arc<str>,
}

/// Properties of a lease beside its time to live.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerms {
    /// Name for display.
    pub name: Arc<str>,
    /// Node with which the lease ends.
    pub node: Option<NodeName>,
    /// Checks of that node. The lease ends when one of them becomes critical or is removed.
    pub node_checks: Vec<CheckId>,
    /// Checks of instances on that node. The lease ends when one of them becomes critical or is removed.
    pub service_checks: Vec<CheckId>,
    /// Treatment of the locked keys when the lease ends.
    pub end: LeaseEnd,
    /// Lock delay: time after the end of the lease during which its locks can't be acquired. The previous
    /// holder may not know yet that it has lost them. Releasing a lock causes no delay.
    pub lock_delay: Ttl,
}

/// Treatment of the locked keys when their lease ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseEnd {
    /// The keys stay and are unlocked.
    #[default]
    Release,
    /// The keys are deleted.
    Delete,
}

/// Stored terms of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredTerms {
    pub(crate) terms: LeaseTerms,
    /// True if the node or a check with which the lease ends is gone. The lease can't be used any more, and
    /// the next pulse ends it.
    pub(crate) doomed: bool,
}

impl Stamped for StoredTerms {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Stored text of a time to live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TtlText(pub(crate) Arc<str>);

impl Stamped for TtlText {
    fn index(&self) -> Index {
        Index(0)
    }
}
