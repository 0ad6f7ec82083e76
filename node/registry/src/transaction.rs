//! Transactions that write to the catalog, and the locks that guard them.

use spine_core::{
    Applied, CatalogTxn, Command, Compare, HoldsChecks, Index, Key, KeyRange, LeaseId, Operand, Outcome,
    PlaceInQueue, Rejection, Relation, Revision,
};

use crate::{Context, Error, Read, Registry, queue::Queue};

/// Proposes a transaction. The checks in its outcome are without the secrets that the sender may not see, like
/// those in the answer to a query.
pub async fn write(
    registry: &dyn Registry,
    cx: &Context,
    txn: CatalogTxn,
) -> Result<(Index, Outcome), Error> {
    let Applied { index, mut result } = registry.propose(cx, Command::CatalogTxn(txn)).await?;
    registry.newest_view(cx).conceal(&mut result, HoldsChecks::visit_checks);
    Ok((index, result?))
}

/// Lock that the sender of a transaction claims to hold.
#[derive(Clone, Debug)]
pub enum HeldLock {
    /// First place in the queue of a lock or an election.
    Place {
        /// The queue.
        queue: Queue,
        /// Lease of the place.
        lease: LeaseId,
        /// Revision that created the place.
        fence: Revision,
    },
    /// Lock on a key.
    Key {
        /// The key.
        key: Key,
        /// Lease that has locked it.
        lease: LeaseId,
    },
}

impl HeldLock {
    /// Conditions that hold as long as the lock is held. A place that is the first stays the first as long as
    /// it exists, so they say only that it exists: see [`check_not_waiting`](Self::check_not_waiting).
    pub fn conditions(&self) -> Vec<Compare> {
        let equal = |key, operand| Compare { range: KeyRange::one(key), relation: Relation::Equal, operand };
        match self {
            Self::Place { queue, lease, fence } => vec![
                equal(queue.key(*lease), Operand::CreateRevision(*fence)),
                // During a lock delay the key stays without its lease.
                equal(queue.key(*lease), Operand::Lease(Some(*lease))),
            ],
            Self::Key { key, lease } => vec![equal(key.clone(), Operand::Lock(Some(*lease)))],
        }
    }

    /// Refuses a place that waits in its queue. One that is gone passes, because the request may be the
    /// repetition of one that was applied. Otherwise its conditions fail.
    pub async fn check_not_waiting(&self, registry: &dyn Registry, cx: &Context) -> Result<(), Error> {
        let Self::Place { queue, lease, fence } = self else {
            return Ok(());
        };
        let query = PlaceInQueue { queue: queue.places(), key: queue.key(*lease), created: *fence };
        match registry.consistent_view(cx).await?.ask(&query)?.value? {
            Some(position) if !position.is_first() => {
                let text = "the place doesn't hold its lock yet: wait until the lock is acquired";
                Err(Rejection::Invalid(text.into()).into())
            }
            Some(_) | None => Ok(()),
        }
    }
}
