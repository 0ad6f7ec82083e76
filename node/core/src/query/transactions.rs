//! Queries that are transactions without writes.

use super::{Answer, HoldsChecks, LARGE_STEPS, Query, VisitChecks};
use crate::{
    access::{Access, Need, Reader, Resource},
    command::{CatalogKey, CatalogOp, CatalogTxn, Txn},
    event::Topic,
    outcome::{CatalogDone, Outcome, Rejection},
    state::State,
};

/// Read-only key transaction.
#[derive(Clone, Debug)]
pub struct ReadTxn(pub Txn);

impl Query for ReadTxn {
    type Value = Result<Outcome, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = self.0.ranges().map(Topic::Keys).collect();
        Answer::new(state, interest, state.read_txn(&self.0))
    }

    fn is_large(&self, state: &State) -> bool {
        state.txn_exceeds(&self.0, LARGE_STEPS)
    }

    fn restrict(&self, outcome: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.ranges().try_for_each(|range| reader.require(Need::keys(Access::Read, &range)))?;
        Ok(outcome)
    }
}

/// Read-only catalog transaction.
#[derive(Clone, Debug)]
pub struct ReadCatalogTxn(pub CatalogTxn);

impl Query for ReadCatalogTxn {
    type Value = Result<Outcome, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = self.0.ops.iter().flat_map(|op| match op {
            CatalogOp::Keys(op) => vec![Topic::Keys(op.range())],
            CatalogOp::Read(CatalogKey::Node(node)) => vec![Topic::Node(node.clone())],
            CatalogOp::Read(CatalogKey::Instance(key)) => vec![Topic::NodeServices(key.node.clone())],
            CatalogOp::Read(CatalogKey::Check(key)) => {
                vec![Topic::Node(key.node.clone()), Topic::NodeServices(key.node.clone())]
            }
            CatalogOp::Set(..) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => Vec::new(),
        });
        Answer::new(state, interest.collect(), state.read_catalog_txn(&self.0))
    }

    fn restrict(&self, outcome: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        for op in &self.0.ops {
            if let CatalogOp::Keys(op) = op {
                reader.require(Need::keys(Access::Read, &op.range()))?;
            }
        }
        if let Ok(Outcome::CatalogTxn { done, .. }) = &outcome {
            done.iter().try_for_each(|done| require_row(reader, done))?;
        }
        Ok(outcome)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }
}

/// Checks the right to a row of the catalog that was read.
fn require_row(reader: &Reader<'_>, done: &CatalogDone) -> Result<(), Need> {
    let (resource, name) = match done {
        CatalogDone::Node(node) => (Resource::Node, node.name.as_str()),
        CatalogDone::Instance(instance) | CatalogDone::Check(_, Some(instance)) => {
            (Resource::Service, instance.service.name.as_str())
        }
        CatalogDone::Check(check, None) => (Resource::Node, check.node.as_str()),
        CatalogDone::Keys(_) | CatalogDone::Removed { .. } | CatalogDone::LeaseEnded { .. } => return Ok(()),
    };
    reader.require(Need::named(Access::Read, resource, name))
}
