//! Transactions on the catalog and on keys.
//!
//! The locks of a request become conditions on keys, which stand before its operations in one [`CatalogTxn`].

mod put;

use spine_core::{
    CatalogDone, CatalogKey, CatalogOp, CatalogOpUnmet, CatalogTxn, CatalogUnmet, CheckId, CheckKey,
    InstanceId, InstanceKey, OpUnmet, Outcome, ReadCatalogTxn, Revision, TxnOp, limits::TXN_OPS_MAX,
};
use spine_proto::v1::{
    self, catalog_key::Key as WireKey, held_lock::Lock as WireLock, transact_op::Op as WireOp,
    transact_result::Result as WireResult, transact_unmet::Why, transactions_server::Transactions,
};
use spine_registry::{
    Error, Read,
    queue::Queue,
    transaction::{self, HeldLock},
    view::View,
    workers::{self, Effort},
};
use tonic::{Request, Response, Status};

use super::{
    Api, consistency,
    decode::{self, Decoded},
    encode, txn,
};
use crate::limits;

#[tonic::async_trait]
impl Transactions for Api {
    async fn transact(
        &self,
        request: Request<v1::TransactRequest>,
    ) -> Result<Response<v1::TransactResponse>, Status> {
        let (mut cx, request) = self.open_numbered(request);
        let locks = decode_locks(request.locks)?;
        let view = if request.ops.iter().any(put::reads_stored_row) {
            self.registry.consistent_view(&cx).await?
        } else {
            self.registry.newest_view(&cx)
        };
        let (txn, positions) = decode_transaction(&view, &locks, request.ops)?;
        drop(view);
        for lock in &locks {
            lock.check_not_waiting(&*self.registry, &cx).await?;
        }
        let (index, outcome) = if txn.is_read_only() {
            // A stale state can't tell who holds a lock.
            if locks.is_empty() {
                cx.consistency = consistency(request.consistency);
            }
            let read = |outcome, header: v1::ReadHeader| (header.applied_index, outcome);
            let (index, outcome) = self.answer_with(Effort::Costly, &cx, ReadCatalogTxn(txn), read).await?;
            (index, outcome.map_err(Error::from)?)
        } else {
            workers::return_to_task().await;
            let (index, outcome) = transaction::write(&*self.registry, &cx, txn).await?;
            (index.0, outcome)
        };
        Ok(Response::new(encode_outcome(index, outcome, &positions)?))
    }
}

/// For each condition at the beginning of a transaction, the position of its lock in the request.
struct LockConditions(Vec<u32>);

fn decode_locks(wire: Vec<v1::HeldLock>) -> Decoded<Vec<HeldLock>> {
    if wire.len() > limits::TRANSACTION_LOCKS_MAX {
        return decode::invalid(format!(
            "a transaction may have at most {} locks",
            limits::TRANSACTION_LOCKS_MAX
        ));
    }
    let lock = |wire: v1::HeldLock| match wire.lock {
        Some(WireLock::Place(v1::HeldPlace { name, lease, fence })) => Ok(HeldLock::Place {
            queue: Queue::new(&name)?,
            lease: decode::lease(&lease)?,
            fence: Revision(fence),
        }),
        Some(WireLock::Key(v1::HeldKey { key, lease })) => {
            Ok(HeldLock::Key { key, lease: decode::lease(&lease)? })
        }
        None => decode::invalid("a lock must be a place or a key"),
    };
    wire.into_iter().map(lock).collect()
}

fn decode_transaction(
    view: &View,
    locks: &[HeldLock],
    wire: Vec<v1::TransactOp>,
) -> Decoded<(CatalogTxn, LockConditions)> {
    // Bounds the reads of stored rows.
    if wire.len() > TXN_OPS_MAX {
        return decode::invalid(format!("a transaction may have at most {TXN_OPS_MAX} operations"));
    }
    let mut ops = Vec::new();
    let mut positions = Vec::new();
    for (position, lock) in (0..).zip(locks) {
        ops.extend(lock.conditions().into_iter().map(|condition| CatalogOp::Keys(TxnOp::Check(condition))));
        positions.resize(ops.len(), position);
    }
    for op in wire {
        ops.push(operation(view, &ops, op)?);
    }
    Ok((CatalogTxn { ops }, LockConditions(positions)))
}

fn operation(view: &View, earlier: &[CatalogOp], wire: v1::TransactOp) -> Decoded<CatalogOp> {
    Ok(match wire.op {
        Some(WireOp::Keys(op)) => CatalogOp::Keys(txn::op(op)?),
        Some(WireOp::Get(key)) => CatalogOp::Read(row_key(key)?),
        Some(WireOp::Put(v1::CatalogPut { node, row, guard })) => {
            CatalogOp::Set(put::row(view, earlier, &node, row)?, decode::guard(guard)?)
        }
        Some(WireOp::Delete(v1::CatalogDelete { key, guard })) => {
            CatalogOp::Remove(row_key(key.unwrap_or_default())?, decode::guard(guard)?)
        }
        Some(WireOp::RevokeLease(id)) => CatalogOp::EndLease(decode::lease(&id)?),
        None => return decode::invalid("an operation must have a kind"),
    })
}

fn row_key(wire: v1::CatalogKey) -> Decoded<CatalogKey> {
    Ok(match wire.key {
        Some(WireKey::Node(node)) => CatalogKey::Node(decode::node_name(&node)?),
        Some(WireKey::Instance(v1::InstanceKey { node, id })) => {
            CatalogKey::Instance(InstanceKey { node: decode::node_name(&node)?, id: InstanceId::parse(&id)? })
        }
        Some(WireKey::Check(v1::CheckKey { node, id })) => {
            CatalogKey::Check(CheckKey { node: decode::node_name(&node)?, id: CheckId::parse(&id)? })
        }
        None => return decode::invalid("a key of the catalog must be a node, an instance or a check"),
    })
}

fn encode_outcome(
    index: u64,
    outcome: Outcome,
    locks: &LockConditions,
) -> Result<v1::TransactResponse, Error> {
    let LockConditions(locks) = locks;
    let mut response = v1::TransactResponse { index, ..v1::TransactResponse::default() };
    match outcome {
        Outcome::CatalogTxn { done, revision } => {
            response.applied = true;
            response.revision = revision.0;
            response.results = done.into_iter().skip(locks.len()).map(encode_result).collect();
        }
        Outcome::CatalogTxnUnmet { unmet } => {
            let first_op = u32::try_from(locks.len()).unwrap_or(u32::MAX);
            for CatalogOpUnmet { op, why } in unmet {
                match (locks.get(op as usize), why) {
                    (None, why) => response.unmet.push(encode_unmet(op - first_op, why)),
                    // The condition wasn't evaluated, so the lock may be held.
                    (Some(_), CatalogUnmet::Refused(rejection)) => return Err((*rejection).into()),
                    (Some(&lock), _) => response.lost_locks.push(lock),
                }
            }
            response.lost_locks.dedup();
        }
        other => return Err(Error::unexpected(&other)),
    }
    Ok(response)
}

fn encode_result(done: CatalogDone) -> v1::TransactResult {
    let result = match done {
        CatalogDone::Keys(done) => WireResult::Keys(txn::result(done)),
        CatalogDone::Node(node) => WireResult::Node(encode::node(&node)),
        CatalogDone::Instance(instance) => WireResult::Instance(encode::instance(&instance)),
        CatalogDone::Check(check, _) => WireResult::Check(encode::check(&check)),
        CatalogDone::Removed { found } | CatalogDone::LeaseEnded { found } => WireResult::Found(found),
    };
    v1::TransactResult { result: Some(result) }
}

fn encode_unmet(op: u32, why: CatalogUnmet) -> v1::TransactUnmet {
    let why = match why {
        CatalogUnmet::Keys(why) => Why::Keys(txn::unmet(OpUnmet { op, why })),
        CatalogUnmet::Absent => Why::Absent(v1::Absent {}),
        CatalogUnmet::Changed(index) => Why::ModifyIndex(index.0),
        CatalogUnmet::Refused(rejection) => Why::Refused(v1::OpRefusal {
            code: rejection.row().code.to_owned(),
            message: rejection.to_string(),
        }),
    };
    v1::TransactUnmet { op, why: Some(why) }
}
