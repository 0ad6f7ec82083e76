//! Carries out the writes of a plan, in transactions that check the sync's lock.

use std::collections::BTreeSet;

use spine_client::{CatalogKey, CatalogOp, Client, LockGuard, TransactionOutcome, proto as v1};
use tokio::time::Instant;

use crate::{
    Error, Result,
    batches::{Batches, Refusals},
    plan::Write,
    rows::{Readiness, Rows, check_id},
};

pub(crate) struct Writer<'a> {
    client: &'a Client,
    lock: &'a LockGuard,
    node: String,
    /// Indexes of own transactions whose events the watch hasn't delivered yet.
    pub(crate) written: BTreeSet<u64>,
    pub(crate) refusals: Refusals,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(client: &'a Client, lock: &'a LockGuard, node: String) -> Self {
        Self { client, lock, node, written: BTreeSet::new(), refusals: Refusals::default() }
    }

    /// Applies the writes to Spine and to `rows`. A Service whose writes are refused doesn't hold up the others.
    pub(crate) async fn write(&mut self, writes: &[Write], rows: &mut Rows) -> Result<()> {
        self.refusals.forget_old(Instant::now());
        let mut batches = Batches::of(writes);
        while let Some(batch) = batches.next(rows, &self.refusals) {
            match self.commit(batch.iter().flat_map(|write| self.ops(write)).collect()).await {
                Ok(()) => batch.iter().for_each(|write| write.apply_to(rows)),
                Err(error) if error.is_refusal() => {
                    batches.refused(batch, error.to_string(), Instant::now(), &mut self.refusals);
                }
                Err(error) => return Err(error),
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
