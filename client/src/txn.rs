//! Transactions: conditions and operations that are checked and applied atomically.

use bytes::Bytes;
use spine_proto::v1::{self, compare::Operand, txn_op::Op as WireOp};

use crate::{
    error::{Kind, Result},
    into_bytes::IntoBytes,
    kv::{Guard, KeyRange, Kv},
    lease::LeaseId,
};

/// Transaction that is being built; see [`Kv::txn`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Txn {
    kv: Kv,
    request: v1::TxnRequest,
}

impl Kv {
    /// Creates a transaction. It consists of conditions, operations that are applied if all conditions hold,
    /// and operations that are applied otherwise. It is atomic and creates one revision.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
    /// use spine_client::{Compare, Op};
    ///
    /// let txn = client.kv.txn().when(Compare::value("from", "7")).then(Op::put("from", "6")).then(Op::put("to", "1"));
    /// let answer = txn.commit().await?;
    /// assert!(answer.held, "nobody else has changed it");
    /// # Ok(())
    /// # }
    /// ```
    pub fn txn(&self) -> Txn {
        Txn { kv: self.clone(), request: v1::TxnRequest::default() }
    }
}

impl Txn {
    /// Adds a condition. All conditions must hold.
    pub fn when(mut self, compare: Compare) -> Self {
        self.request.when.push(compare.0);
        self
    }

    /// Adds an operation that is applied if all conditions hold.
    pub fn then(mut self, op: Op) -> Self {
        self.request.then.push(op.0);
        self
    }

    /// Adds an operation that is applied if a condition fails.
    pub fn otherwise(mut self, op: Op) -> Self {
        self.request.otherwise.push(op.0);
        self
    }

    /// Executes the transaction. In the response, `held` is true if all conditions held, so that the
    /// operations of [`then`](Self::then) were chosen, and false for those of [`otherwise`](Self::otherwise).
    /// `results` has the results of the chosen operations.
    ///
    /// An operation may have a condition of its own, such as a guard. If one fails, nothing is written, and
    /// `unmet` names the operation.
    ///
    /// # Errors
    /// Those of every write; those of every read if the transaction only reads.
    pub async fn commit(mut self) -> Result<v1::TxnResponse> {
        let mut ops = self.request.then.iter().chain(&self.request.otherwise);
        let reads = ops.all(|op| matches!(op.op, Some(WireOp::Read(_) | WireOp::Check(_))));
        let caller = self.kv.caller();
        self.request.consistency = caller.consistency();
        if reads {
            caller.pool.call(Kind::Read, self.request).await
        } else {
            caller.pool.call_numbered(self.request).await
        }
    }
}

/// Condition on keys. A condition on a range must hold for each of its keys. An empty range counts as one key
/// that doesn't exist.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Compare(v1::Compare);

impl Compare {
    /// The key doesn't exist.
    pub fn absent<M>(key: impl IntoBytes<M>) -> Self {
        Self::key(key, v1::Relation::Equal, Operand::Version(0))
    }

    /// The key exists.
    pub fn present<M>(key: impl IntoBytes<M>) -> Self {
        Self::key(key, v1::Relation::Greater, Operand::Version(0))
    }

    /// The key has this value.
    pub fn value<M, N>(key: impl IntoBytes<M>, value: impl IntoBytes<N>) -> Self {
        Self::key(key, v1::Relation::Equal, Operand::Value(value.convert()))
    }

    /// The key was last changed at this index.
    pub fn modify_index<M>(key: impl IntoBytes<M>, index: u64) -> Self {
        Self::key(key, v1::Relation::Equal, Operand::ModifyIndex(index))
    }

    /// The key was last changed at this revision.
    pub fn mod_revision<M>(key: impl IntoBytes<M>, revision: u64) -> Self {
        Self::key(key, v1::Relation::Equal, Operand::ModRevision(revision))
    }

    /// The key was created at this revision, so it was not deleted and created again since.
    pub fn create_revision<M>(key: impl IntoBytes<M>, revision: u64) -> Self {
        Self::key(key, v1::Relation::Equal, Operand::CreateRevision(revision))
    }

    /// The key is locked by this lease. `None`: the key isn't locked.
    pub fn lock<M>(key: impl IntoBytes<M>, lease: Option<LeaseId>) -> Self {
        let id = lease.map_or_default(Bytes::from);
        Self::key(key, v1::Relation::Equal, Operand::Lock(id))
    }

    /// Creates a condition on one key, with any relation and operand.
    pub fn key<M>(key: impl IntoBytes<M>, relation: v1::Relation, operand: Operand) -> Self {
        Self::range(KeyRange::Key(key.convert()), relation, operand)
    }

    /// Creates a condition on a range of keys, with any relation and operand.
    pub fn range(range: KeyRange, relation: v1::Relation, operand: Operand) -> Self {
        Self(v1::Compare { range: Some(range.into()), relation: relation.into(), operand: Some(operand) })
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Op(pub(crate) v1::TxnOp);

impl Op {
    /// Reads all keys of a range.
    pub fn get(range: KeyRange) -> Self {
        Self::of(WireOp::Read(v1::TxnRead { range: Some(range.into()), ..v1::TxnRead::default() }))
    }

    /// Stores a value.
    pub fn put<M, N>(key: impl IntoBytes<M>, value: impl IntoBytes<N>) -> Self {
        Self::put_with(v1::PutRequest {
            key: key.convert(),
            value: value.convert(),
            ..v1::PutRequest::default()
        })
    }

    /// Stores a value that is deleted when the lease ends.
    pub fn put_on<M, N>(key: impl IntoBytes<M>, value: impl IntoBytes<N>, lease: LeaseId) -> Self {
        Self::put_with(v1::PutRequest {
            key: key.convert(),
            value: value.convert(),
            lease: lease.into(),
            ..v1::PutRequest::default()
        })
    }

    /// Stores a value if a condition holds. If it fails, the whole transaction is rolled back.
    pub fn put_if<M, N>(key: impl IntoBytes<M>, value: impl IntoBytes<N>, guard: Guard) -> Self {
        Self::put_with(v1::PutRequest {
            key: key.convert(),
            value: value.convert(),
            guard: Some(guard.into()),
            ..v1::PutRequest::default()
        })
    }

    /// Stores a value, with all options of the request message.
    pub fn put_with(request: v1::PutRequest) -> Self {
        Self::of(WireOp::Put(request))
    }

    /// Deletes keys.
    pub fn delete(range: KeyRange) -> Self {
        Self::of(WireOp::Delete(v1::DeleteRequest { range: Some(range.into()), guard: None }))
    }

    /// Deletes a key if a condition holds. If it fails, the whole transaction is rolled back.
    pub fn delete_if<M>(key: impl IntoBytes<M>, guard: Guard) -> Self {
        Self::of(WireOp::Delete(v1::DeleteRequest {
            range: Some(KeyRange::Key(key.convert()).into()),
            guard: Some(guard.into()),
        }))
    }

    /// Locks a key for a lease, or keeps it locked. If another lease holds the lock, the whole transaction is
    /// rolled back. It is the same lock that Consul clients take with `?acquire`. [`crate::Client::lock`] is
    /// a lock with a queue of waiting clients.
    pub fn lock<M>(key: impl IntoBytes<M>, lease: LeaseId) -> Self {
        Self::of(WireOp::Lock(v1::LockKey {
            key: key.convert(),
            lease: lease.into(),
            ..v1::LockKey::default()
        }))
    }

    /// Unlocks a key. If the lease doesn't hold the lock, the whole transaction is rolled back.
    pub fn unlock<M>(key: impl IntoBytes<M>, lease: LeaseId) -> Self {
        Self::of(WireOp::Unlock(v1::LockKey {
            key: key.convert(),
            lease: lease.into(),
            ..v1::LockKey::default()
        }))
    }

    /// Checks a condition without writing. If it fails, the whole transaction is rolled back.
    pub fn check(compare: Compare) -> Self {
        Self::of(WireOp::Check(compare.0))
    }

    fn of(op: WireOp) -> Self {
        Self(v1::TxnOp { op: Some(op) })
    }
}
