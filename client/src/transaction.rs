//! Transactions on the catalog and on keys, which locks can guard.

use spine_proto::v1::{
    self, catalog_key::Key, catalog_put::Row, held_lock::Lock, transact_op::Op as WireOp, txn_op::Op as KeyOp,
};

use crate::{
    Client, Guard, LeaseId, Op,
    error::{Kind, Result},
    into_bytes::IntoBytes,
    pool::Caller,
};

/// Transaction that is being built; see [`Client::transaction`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    caller: Caller,
    request: v1::TransactRequest,
}

/// Outcome of a [`Transaction`].
#[derive(Clone, Debug, PartialEq)]
#[must_use = "the transaction may have been rolled back"]
#[non_exhaustive]
pub enum TransactionOutcome {
    /// All operations were executed.
    Applied {
        /// Index of the transaction.
        index: u64,
        /// Result of each operation, in order.
        results: Vec<v1::TransactResult>,
    },
    /// One of the locks isn't held any more. Nothing was written.
    LockLost,
    /// The locks are held, but these operations failed. Nothing was written.
    Unmet(Vec<v1::TransactUnmet>),
}

impl Client {
    /// Creates a transaction on nodes, instances, checks and keys. Its operations are executed in order, all of
    /// them or none.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client, primary: spine_client::proto::Service)
    /// # -> Result<(), spine_client::Error> {
    /// use spine_client::{CatalogKey, CatalogOp, Op, TransactionOutcome};
    ///
    /// let guard = client.lock("db/failover").acquire().await?;
    /// let failover = client
    ///     .transaction()
    ///     .holding(&guard)
    ///     .then(CatalogOp::delete(CatalogKey::instance("db1", "primary")))
    ///     .then(CatalogOp::put_instance("db2", primary, None))
    ///     .then(Op::put("db/primary", "db2"));
    /// match failover.commit().await? {
    ///     TransactionOutcome::Applied { index, .. } => println!("db2 is the primary since {index}"),
    ///     rolled_back => println!("nothing has changed: {rolled_back:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction(&self) -> Transaction {
        Transaction { caller: self.kv.caller().clone(), request: v1::TransactRequest::default() }
    }
}

impl Transaction {
    /// Requires that a [`LockGuard`](crate::LockGuard) or a [`Leadership`](crate::Leadership) still holds when
    /// the cluster executes the transaction. So a holder that was paused can't write after its successor.
    pub fn holding(mut self, lock: impl Into<v1::HeldLock>) -> Self {
        self.request.locks.push(lock.into());
        self
    }

    /// Requires that a lease still has the lock on a key, which [`Op::lock`] or Consul's `?acquire` took.
    pub fn holding_key<M>(self, key: impl IntoBytes<M>, lease: LeaseId) -> Self {
        self.holding(v1::HeldLock {
            lock: Some(Lock::Key(v1::HeldKey { key: key.convert(), lease: lease.into() })),
        })
    }

    /// Adds an operation: a [`CatalogOp`], or an [`Op`] on keys.
    pub fn then(mut self, op: impl Into<CatalogOp>) -> Self {
        self.request.ops.push(v1::TransactOp { op: Some(op.into().0) });
        self
    }

    /// Executes the transaction.
    ///
    /// # Errors
    /// Those of every write; those of every read if the transaction only reads.
    pub async fn commit(self) -> Result<TransactionOutcome> {
        let Self { caller, mut request } = self;
        request.consistency = caller.consistency();
        let response = if request.ops.iter().all(only_reads) {
            caller.pool.call(Kind::Read, request).await
        } else {
            caller.pool.call_numbered(request).await
        }?;
        Ok(if response.applied {
            TransactionOutcome::Applied { index: response.index, results: response.results }
        } else if response.lost_locks.is_empty() {
            TransactionOutcome::Unmet(response.unmet)
        } else {
            TransactionOutcome::LockLost
        })
    }
}

fn only_reads(op: &v1::TransactOp) -> bool {
    matches!(
        op.op,
        Some(WireOp::Get(_) | WireOp::Keys(v1::TxnOp { op: Some(KeyOp::Read(_) | KeyOp::Check(_)) }))
    )
}

/// Key of a node, an instance or a check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct CatalogKey(v1::CatalogKey);

impl CatalogKey {
    /// A node.
    pub fn node(name: &str) -> Self {
        Self::of(Key::Node(name.to_owned()))
    }

    /// An instance on a node.
    pub fn instance(node: &str, id: &str) -> Self {
        Self::of(Key::Instance(v1::InstanceKey { node: node.to_owned(), id: id.to_owned() }))
    }

    /// A check on a node.
    pub fn check(node: &str, id: &str) -> Self {
        Self::of(Key::Check(v1::CheckKey { node: node.to_owned(), id: id.to_owned() }))
    }

    fn of(key: Key) -> Self {
        Self(v1::CatalogKey { key: Some(key) })
    }
}

/// Operation of a [`Transaction`]. A guard is [`Guard::Absent`], or [`Guard::ModifyIndex`] with the index that a
/// read returned. If it fails, the whole transaction is rolled back.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct CatalogOp(WireOp);

impl CatalogOp {
    /// Reads a row. If it doesn't exist, the whole transaction is rolled back.
    pub fn get(key: CatalogKey) -> Self {
        Self(WireOp::Get(key.0))
    }

    /// Creates or replaces a node.
    pub fn put_node(name: &str, definition: v1::NodeDefinition, guard: Option<Guard>) -> Self {
        Self::put(name, Row::NodeDefinition(definition), guard)
    }

    /// Creates or replaces an instance on a node that exists. Its checks stay.
    pub fn put_instance(node: &str, service: v1::Service, guard: Option<Guard>) -> Self {
        Self::put(node, Row::Service(service), guard)
    }

    /// Creates or replaces a check on a node that exists. It gets the status and the output of its definition.
    /// Without a status it keeps those that it had just before the transaction.
    pub fn put_check(node: &str, check: v1::CheckDefinition, guard: Option<Guard>) -> Self {
        Self::put(node, Row::Check(check), guard)
    }

    /// Removes a row with everything that belongs to it, if it exists.
    pub fn delete(key: CatalogKey) -> Self {
        Self(WireOp::Delete(v1::CatalogDelete { key: Some(key.0), guard: None }))
    }

    /// Removes a row if a condition holds.
    pub fn delete_if(key: CatalogKey, guard: Guard) -> Self {
        Self(WireOp::Delete(v1::CatalogDelete { key: Some(key.0), guard: Some(guard.into()) }))
    }

    /// Revokes a lease, if it exists.
    pub fn revoke_lease(lease: LeaseId) -> Self {
        Self(WireOp::RevokeLease(lease.into()))
    }

    fn put(node: &str, row: Row, guard: Option<Guard>) -> Self {
        Self(WireOp::Put(v1::CatalogPut {
            node: node.to_owned(),
            row: Some(row),
            guard: guard.map(Into::into),
        }))
    }
}

impl From<Op> for CatalogOp {
    fn from(op: Op) -> Self {
        Self(WireOp::Keys(op.0))
    }
}
