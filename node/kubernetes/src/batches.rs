//! Divides the writes of a plan into transactions, and decides what follows from a refusal. No I/O.
//!
//! - A refused transaction is halved until the refused write is found. The other Services go on.
//! - An instance that can't be marked as not ready is removed, because a full quota still admits removals.
//! - A ready pod with a new port keeps its old row until it has the new one.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{self, Discriminant},
    time::Duration,
};

use spine_core::limits::TXN_OPS_MAX;
use tokio::time::Instant;

use crate::{
    objects::ObjectKey,
    plan::Write,
    rows::{Readiness, Rows, service_of, without_port},
};

/// Writes in one transaction. The lock counts as two operations, and so does an instance with its check.
const BATCH_WRITES: usize = TXN_OPS_MAX / 2 - 1;
/// Time after which writes that Spine has refused are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Transactions that a plan still needs.
pub(crate) struct Batches<'a> {
    /// The next one is the last.
    pending: Vec<Vec<Write>>,
    successors: BTreeMap<&'a str, &'a str>,
}

/// Kinds of writes that Spine has lately refused, by Service.
#[derive(Default)]
pub(crate) struct Refusals(BTreeMap<ObjectKey, Vec<Refusal>>);

struct Refusal {
    kind: Discriminant<Write>,
    reason: String,
    at: Instant,
}

impl<'a> Batches<'a> {
    pub(crate) fn of(writes: &'a [Write]) -> Self {
        let pending = writes.chunks(BATCH_WRITES).rev().map(<[_]>::to_vec).collect();
        Self { pending, successors: successors(writes) }
    }

    /// Next transaction. `rows` must have the effects of the earlier ones.
    pub(crate) fn next(&mut self, rows: &Rows, refusals: &Refusals) -> Option<Vec<Write>> {
        loop {
            let planned = self.pending.pop()?;
            let batch: Vec<_> = planned.into_iter().filter_map(|write| refusals.substitute(write)).collect();
            let exists = |id: &str| rows.contains_key(id) || batch.iter().any(|write| write.instance() == id);
            let is_due = |write: &&Write| match write {
                Write::Remove(id) => {
                    rows.contains_key(id)
                        && self.successors.get(without_port(id)).is_none_or(|new| exists(new))
                }
                Write::Put(..) | Write::Check(..) => true,
            };
            let due: Vec<_> = batch.iter().filter(is_due).cloned().collect();
            if !due.is_empty() {
                return Some(due);
            }
        }
    }

    /// Takes back a transaction that Spine has refused.
    pub(crate) fn refused(
        &mut self,
        mut batch: Vec<Write>,
        reason: String,
        at: Instant,
        refusals: &mut Refusals,
    ) {
        if let [write] = batch.as_slice() {
            let refusal = Refusal { kind: mem::discriminant(write), reason, at };
            refusals.0.entry(owner(write)).or_default().push(refusal);
            self.pending.push(batch);
        } else {
            self.pending.extend([batch.split_off(batch.len() / 2), batch]);
        }
    }
}

impl Refusals {
    pub(crate) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, refusals| {
            refusals.retain(|refusal| now - refusal.at < RETRY_AFTER);
            !refusals.is_empty()
        });
    }

    /// Services with refused writes, and the reasons.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (ObjectKey, String)> {
        let first = self.0.iter().filter_map(|(key, refusals)| Some((key, refusals.first()?)));
        first.map(|(key, refusal)| (key.clone(), format!("Spine refuses it: {}", refusal.reason)))
    }

    /// Instances that callers still get after these writes were tried, although they are gone or not ready.
    pub(crate) fn dead_but_listed<'w>(&self, writes: &'w [Write], rows: &Rows) -> BTreeSet<&'w str> {
        // An instance without a check passes.
        let is_listed = |id: &&str| {
            rows.get(*id).is_some_and(|row| row.readiness.is_none_or(|state| state == Readiness::Ready))
        };
        let dead = writes.iter().filter(|write| is_not_ready(write) || matches!(write, Write::Remove(_)));
        let alive = successors(writes);
        let listed =
            dead.map(Write::instance).filter(is_listed).filter(|id| !alive.contains_key(without_port(id)));
        listed.filter(|id| self.cover(&Write::Remove((*id).to_owned()))).collect()
    }

    /// Write to send in the place of a planned one, if any.
    fn substitute(&self, write: Write) -> Option<Write> {
        let must_go = is_not_ready(&write) && self.cover(&write);
        let write = if must_go { Write::Remove(write.instance().to_owned()) } else { write };
        Some(write).filter(|write| !self.cover(write))
    }

    fn cover(&self, write: &Write) -> bool {
        let mut of_service = self.0.get(&owner(write)).into_iter().flatten();
        of_service.any(|refusal| refusal.kind == mem::discriminant(write))
    }
}

/// Ids of the ready instances that a plan adds, by their part without the port.
fn successors(writes: &[Write]) -> BTreeMap<&str, &str> {
    let ready = writes.iter().filter(|write| matches!(write, Write::Put(_, Readiness::Ready)));
    ready.map(|put| (without_port(put.instance()), put.instance())).collect()
}

fn owner(write: &Write) -> ObjectKey {
    service_of(write.instance()).unwrap_or_default()
}

fn is_not_ready(write: &Write) -> bool {
    matches!(write, Write::Check(_, state) | Write::Put(_, state) if *state != Readiness::Ready)
}

#[cfg(test)]
mod tests {
    use spine_client::proto as v1;

    use super::*;

    fn put(id: &str, state: Readiness) -> Write {
        Write::Put(Box::new(v1::Service { id: id.into(), ..v1::Service::default() }), state)
    }

    /// Ids of the rows, and of the dead ones among them, after a Spine that refuses some writes got a plan.
    fn after(ready: &[&str], writes: &[Write], refuses: impl Fn(&Write) -> bool) -> [String; 2] {
        let (mut rows, mut refusals, mut batches) = (Rows::new(), Refusals::default(), Batches::of(writes));
        for id in ready {
            put(id, Readiness::Ready).apply_to(&mut rows);
        }
        while let Some(batch) = batches.next(&rows, &refusals) {
            if batch.iter().any(&refuses) {
                batches.refused(batch, "no".into(), Instant::now(), &mut refusals);
                continue;
            }
            for write in batch {
                assert!(matches!(write, Write::Put(..)) || rows.contains_key(write.instance()), "{write:?}");
                write.apply_to(&mut rows);
            }
        }
        let dead = Vec::from_iter(refusals.dead_but_listed(writes, &rows)).join(" ");
        [rows.into_keys().collect::<Vec<_>>().join(" "), dead]
    }

    #[test]
    fn a_service_without_the_right_holds_up_no_other_and_its_dead_pods_are_named() {
        let writes = [
            put("b.n@2:80", Readiness::Ready),
            Write::Check("a.n@1:80".into(), Readiness::NotReady),
            Write::Remove("a.n@2:80".into()),
            Write::Remove("b.n@1:80".into()),
        ];
        let found =
            after(&["a.n@1:80", "a.n@2:80", "b.n@1:80"], &writes, |write| write.instance().starts_with('a'));
        assert_eq!(found, ["a.n@1:80 a.n@2:80 b.n@2:80", "a.n@1:80 a.n@2:80"]);
    }

    #[test]
    fn at_a_full_quota_unready_pods_are_removed_and_a_ready_one_keeps_its_old_port() {
        let writes = [
            put("a.n@1:81", Readiness::Ready),
            Write::Check("a.n@2:80".into(), Readiness::Terminating),
            put("a.n@3:80", Readiness::NotReady),
            put("a.n@4:80", Readiness::NotReady),
            Write::Remove("a.n@1:80".into()),
        ];
        let found =
            after(&["a.n@1:80", "a.n@2:80", "a.n@3:80"], &writes, |write| !matches!(write, Write::Remove(_)));
        assert_eq!(found, ["a.n@1:80", ""]);
    }
}
