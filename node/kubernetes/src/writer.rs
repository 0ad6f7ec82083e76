//! Carries out the writes of a plan, in transactions that check the sync's lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{self, Discriminant},
    time::Duration,
};

use spine_client::{CatalogKey, CatalogOp, Client, LockGuard, TransactionOutcome, proto as v1};
use spine_core::limits::TXN_OPS_MAX;
use tokio::time::Instant;

use crate::{
    Error, Result,
    objects::ObjectKey,
    plan::Write,
    rows::{Readiness, Rows, check_id, service_of, without_port},
};

/// Writes in one transaction. The lock counts as two operations, and so does an instance with its check.
const BATCH_WRITES: usize = TXN_OPS_MAX / 2 - 1;
/// Time after which writes that Spine has refused are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

pub(crate) struct Writer<'a> {
    client: &'a Client,
    lock: &'a LockGuard,
    node: String,
    /// Indexes of own transactions whose events the watch hasn't delivered yet.
    pub(crate) written: BTreeSet<u64>,
    refusals: BTreeMap<ObjectKey, Vec<Refusal>>,
}

/// Refusal of one kind of write for a Service. The other kinds go on: a full quota doesn't keep a dead pod listed.
struct Refusal {
    kind: Discriminant<Write>,
    reason: String,
    at: Instant,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(client: &'a Client, lock: &'a LockGuard, node: String) -> Self {
        Self { client, lock, node, written: BTreeSet::new(), refusals: BTreeMap::new() }
    }

    /// Applies the writes to Spine and to `rows`. A Service whose writes are refused doesn't hold up the others.
    pub(crate) async fn write(&mut self, writes: &[Write], rows: &mut Rows) -> Result<()> {
        self.refusals.retain(|_, refusals| {
            refusals.retain(|refusal| refusal.at.elapsed() < RETRY_AFTER);
            !refusals.is_empty()
        });
        let ready = writes.iter().filter(|write| matches!(write, Write::Put(_, Readiness::Ready)));
        let successors: BTreeMap<_, _> =
            ready.map(|put| (without_port(put.instance()), put.instance())).collect();
        let mut pending: Vec<Vec<Write>> = writes.chunks(BATCH_WRITES).rev().map(<[_]>::to_vec).collect();
        while let Some(batch) = pending.pop() {
            let mut batch: Vec<_> =
                batch.into_iter().filter_map(|write| self.despite_refusals(write)).collect();
            // A ready pod with a new port keeps its old row until it has the new one.
            let is_pending = |id: &str| batch.iter().any(|write| write.instance() == id);
            let waits = |write: &Write| match write {
                Write::Remove(id) => successors
                    .get(without_port(id))
                    .is_some_and(|new| !rows.contains_key(*new) && !is_pending(new)),
                Write::Put(..) | Write::Check(..) => false,
            };
            batch = batch.iter().filter(|write| !waits(write)).cloned().collect();
            if batch.is_empty() {
                continue;
            }
            let ops = batch.iter().flat_map(|write| self.ops(write)).collect();
            match (self.commit(ops).await, batch.as_slice()) {
                (Ok(()), _) => batch.iter().for_each(|write| write.apply_to(rows)),
                (Err(error), _) if !error.is_refusal() => return Err(error),
                (Err(error), [write]) => {
                    self.note_refusal(write, &error);
                    pending.push(batch);
                }
                // A refusal of the whole transaction doesn't say which write has caused it.
                (Err(_), _) => pending.extend([batch.split_off(batch.len() / 2), batch]),
            }
        }
        Ok(())
    }

    /// Executes one transaction.
    pub(crate) async fn commit(&mut self, ops: Vec<CatalogOp>) -> Result<()> {
        let guarded = self.client.transaction().holding(self.lock);
        match ops.into_iter().fold(guarded, spine_client::Transaction::then).commit().await? {
            TransactionOutcome::Applied { index, .. } => {
                self.written.insert(index);
                Ok(())
            }
            TransactionOutcome::Unmet(unmet) => Err(Error::Unmet(reason_in(unmet))),
            _ => Err(Error::LockLost),
        }
    }

    /// Services with writes that Spine refuses, and its reasons.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (ObjectKey, String)> {
        let first = self.refusals.iter().filter_map(|(key, refusals)| Some((key, refusals.first()?)));
        first.map(|(key, refusal)| (key.clone(), format!("Spine refuses it: {}", refusal.reason)))
    }

    /// Write to send in the place of a planned one, if any. A full quota refuses everything but removals.
    fn despite_refusals(&self, write: Write) -> Option<Write> {
        let Some(refusals) = service_of(write.instance()).and_then(|key| self.refusals.get(&key)) else {
            return Some(write);
        };
        let is_refused =
            |write: &Write| refusals.iter().any(|refusal| refusal.kind == mem::discriminant(write));
        let write = match write {
            Write::Check(ref id, readiness) if readiness != Readiness::Ready && is_refused(&write) => {
                Write::Remove(id.clone())
            }
            other => other,
        };
        Some(write).filter(|write| !is_refused(write))
    }

    fn note_refusal(&mut self, write: &Write, error: &Error) {
        let refusal =
            Refusal { kind: mem::discriminant(write), reason: error.to_string(), at: Instant::now() };
        self.refusals.entry(service_of(write.instance()).unwrap_or_default()).or_default().push(refusal);
    }

    fn ops(&self, write: &Write) -> Vec<CatalogOp> {
        let check = |instance: &str, readiness: Readiness| {
            let definition = v1::CheckDefinition {
                id: check_id(instance),
                name: "Kubernetes readiness".into(),
                instance: instance.to_owned(),
                status: readiness.status().into(),
                output: readiness.output().into(),
                ..v1::CheckDefinition::default()
            };
            CatalogOp::put_check(&self.node, definition, None)
        };
        match write {
            Write::Put(service, readiness) => {
                vec![
                    CatalogOp::put_instance(&self.node, (**service).clone(), None),
                    check(&service.id, *readiness),
                ]
            }
            Write::Check(id, readiness) => vec![check(id, *readiness)],
            Write::Remove(id) => vec![CatalogOp::delete(CatalogKey::instance(&self.node, id))],
        }
    }
}

fn reason_in(unmet: Vec<v1::TransactUnmet>) -> String {
    let refusal = unmet.into_iter().find_map(|op| match op.why? {
        v1::transact_unmet::Why::Refused(refusal) => Some(refusal.message),
        _ => None,
    });
    refusal.unwrap_or_else(|| "somebody else has changed the node".into())
}
