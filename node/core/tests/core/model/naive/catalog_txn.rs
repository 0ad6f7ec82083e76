//! Catalog transactions of the model. They run on the model itself, and a copy is restored if anything fails.

use std::sync::Arc;

use spine_core::{
    CatalogDone, CatalogKey, CatalogOp, CatalogOpUnmet, CatalogTxn, CatalogUnmet, Guard, Index, LeaseId,
    Outcome, Rejection, Revision,
};

use super::{Model, ModelResult, catalog::RowKey, keys::Draft, txn::has_no_key};

impl Model {
    pub(super) fn catalog_txn(&mut self, txn: &CatalogTxn) -> ModelResult {
        if !txn.ops.iter().all(is_valid) {
            return Err("invalid");
        }
        let before = self.clone();
        let mut draft = self.keys.draft(Index(self.index));
        let (mut done, mut unmet) = (Vec::new(), Vec::new());
        for (op, position) in txn.ops.iter().zip(0..) {
            match self.catalog_op(&mut draft, op) {
                Ok(one) => done.push(one),
                Err(why) => unmet.push(CatalogOpUnmet { op: position, why }),
            }
        }
        if unmet.is_empty() {
            self.keys.take(draft);
            let revision = Revision(self.keys.revision());
            return Ok(Outcome::CatalogTxn { done, revision });
        }
        *self = before;
        Ok(Outcome::CatalogTxnUnmet { unmet })
    }

    fn catalog_op(&mut self, draft: &mut Draft, op: &CatalogOp) -> Result<CatalogDone, CatalogUnmet> {
        match op {
            CatalogOp::Keys(op) => {
                let done = self.op(draft, op).map_err(refused)?;
                done.map(CatalogDone::Keys).map_err(CatalogUnmet::Keys)
            }
            CatalogOp::Read(key) => self.row(key).ok_or(CatalogUnmet::Absent),
            CatalogOp::Set(row, guard) => {
                let key = row.key();
                self.check_guard(&key, *guard)?;
                self.register_for_client(&row.registration()).map_err(refused)?;
                Ok(self.row(&key).expect("it was registered"))
            }
            CatalogOp::Remove(key, guard) => {
                self.check_guard(key, *guard)?;
                let found = match key {
                    CatalogKey::Node(_) if self.is_members_own(&row_key(key)) => true,
                    CatalogKey::Instance(own)
                        if own.id.as_str() == "consul" && self.is_members_own(&row_key(key)) =>
                    {
                        self.instances.contains_key(&row_key(key))
                    }
                    CatalogKey::Check(own)
                        if own.id.as_str() == "serfHealth" && self.is_members_own(&row_key(key)) =>
                    {
                        self.checks.contains_key(&row_key(key))
                    }
                    CatalogKey::Node(node) => self.remove_node(node),
                    CatalogKey::Instance(_) => self.remove_instance(&row_key(key)),
                    CatalogKey::Check(_) => self.remove_check(&row_key(key)),
                };
                Ok(CatalogDone::Removed { found })
            }
            CatalogOp::EndLease(id) => Ok(self.end_lease(draft, *id)),
        }
    }

    fn end_lease(&mut self, draft: &mut Draft, id: LeaseId) -> CatalogDone {
        let found = self.revoke_in(draft, id).is_ok();
        CatalogDone::LeaseEnded { found }
    }

    fn row(&self, key: &CatalogKey) -> Option<CatalogDone> {
        Some(match key {
            CatalogKey::Node(name) => CatalogDone::Node(Arc::new(self.nodes.get(name)?.to_core(name))),
            CatalogKey::Instance(_) => CatalogDone::Instance(self.instance(&row_key(key))?),
            CatalogKey::Check(id) => {
                let check = self.checks.get(&row_key(key))?.to_core(&id.node);
                let monitored = check.definition.service.as_ref();
                let monitored = monitored.map(|service| (id.node.to_string(), service.to_string()));
                CatalogDone::Check(Arc::new(check), monitored.and_then(|monitored| self.instance(&monitored)))
            }
        })
    }

    fn instance(&self, row_key: &RowKey) -> Option<Arc<spine_core::Instance>> {
        Some(Arc::new(self.instances.get(row_key)?.to_core(&row_key.0)))
    }

    /// Checks the guard of a row.
    fn check_guard(&self, key: &CatalogKey, guard: Guard) -> Result<(), CatalogUnmet> {
        match (guard, self.modified(key)) {
            (Guard::Always, _) | (Guard::Absent, None) => Ok(()),
            (Guard::ModifyIndex(asked), Some(index)) if asked == index => Ok(()),
            (_, None) => Err(CatalogUnmet::Absent),
            (_, Some(index)) => Err(CatalogUnmet::Changed(index)),
        }
    }

    /// Index of the last change of a row.
    pub(crate) fn modified(&self, key: &CatalogKey) -> Option<Index> {
        match key {
            CatalogKey::Node(name) => self.nodes.get(name).map(|row| row.modified),
            CatalogKey::Instance(_) => self.instances.get(&row_key(key)).map(|row| row.modified),
            CatalogKey::Check(_) => self.checks.get(&row_key(key)).map(|row| row.modified),
        }
    }
}

fn is_valid(op: &CatalogOp) -> bool {
    let has_revision = |guard: &Guard| matches!(guard, Guard::ModRevision(_));
    match op {
        CatalogOp::Keys(op) => !has_no_key(op),
        CatalogOp::Read(_) | CatalogOp::EndLease(_) => true,
        CatalogOp::Set(row, guard) => {
            !has_revision(guard) && super::catalog::has_valid_durations(&row.registration())
        }
        CatalogOp::Remove(_, guard) => !has_revision(guard),
    }
}

/// Creates a rejection from its code, which is all that the model knows.
pub(crate) fn refused(code: &'static str) -> CatalogUnmet {
    CatalogUnmet::Refused(Box::new(Rejection::Invalid(code.into())))
}

fn row_key(key: &CatalogKey) -> RowKey {
    match key {
        CatalogKey::Node(name) => (name.to_string(), String::new()),
        CatalogKey::Instance(key) => (key.node.to_string(), key.id.to_string()),
        CatalogKey::Check(key) => (key.node.to_string(), key.id.to_string()),
    }
}
