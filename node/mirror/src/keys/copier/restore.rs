//! Hold of all changes in the old registry after Spine was restored or recovered.
//!
//! The old registry may then have the only copies of Spine's last writes. It may even own a prefix that the
//! restored record gives to Spine, so equal keys don't end the hold. Only the operator knows which side is
//! right.

use serde::{Deserialize, Serialize};
use spine_core::{Key, mirror::Subject};

use super::KeyCopier;
use crate::{
    Error, Result,
    keys::{
        guard::{Guard, Memory},
        quoted,
    },
    pair,
    record::{Record, RecordStore, Slot, short_id},
};

/// Warning about the changes of the record that came after the backup. Nothing tells whether there were any.
pub(crate) const FORGOTTEN: &str = "Prefixes and cutovers since the backup are forgotten, so their writes \
    may be refused or not copied: check the owners in `spine mirror status`, and repeat these steps";

/// Spine's cluster, as the copier of a root has last seen it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SpineCluster {
    /// Each restore and each recovery makes a new id.
    id: Option<String>,
    /// True from a change of the id until the operator has decided.
    is_held: bool,
    /// True from a change of the id until the keys are copied as the operator has decided.
    is_unsettled: bool,
}

impl SpineCluster {
    /// Combines the memories of a root and of the earlier roots within it, so that a start with a shorter
    /// prefix ends no hold.
    pub(super) fn remembered(record: &Record, root: &Key) -> Self {
        let subjects = record.safeguards.by_subject.keys();
        let within =
            subjects.filter(|subject| matches!(subject, Subject::Keys(key) if key.starts_with(root)));
        let mut cluster = Self::default();
        for memory in within.filter_map(|subject| record.memory::<Memory>(subject)) {
            cluster.is_held |= memory.spine.is_held;
            cluster.is_unsettled |= memory.spine.is_unsettled;
            if let Some(id) = &memory.spine.id {
                cluster.meet(id);
            }
        }
        cluster
    }

    /// Records the id, and begins the hold if it has changed. Returns true then.
    fn meet(&mut self, id: &str) -> bool {
        let is_new = self.id.replace(id.to_owned()).is_some_and(|before| before != id);
        self.is_held |= is_new;
        self.is_unsettled |= is_new;
        is_new
    }

    /// Records that all keys of the root were compared, and copied unless that is held.
    pub(super) fn note_caught_up(&mut self) {
        self.is_unsettled &= self.is_held;
    }
}

/// Stores for a new root what the earlier roots within it know of Spine's cluster. Their memories can be
/// removed afterwards.
pub(crate) async fn inherit(store: &dyn RecordStore, record: &Record, root: &Key) -> Result<()> {
    let subject = Subject::Keys(root.clone());
    let mut memory = Guard::new(None, true).memory;
    memory.spine = SpineCluster::remembered(record, root);
    if memory.spine.id.is_none() || record.safeguards.by_subject.contains_key(&subject) {
        return Ok(());
    }
    Slot::new(store, subject).save(&memory, None, String::new()).await
}

/// True if a restore has made this cluster, and no mirror has copied the keys of all roots since.
pub(crate) fn is_unsettled(record: &Record, cluster_id: &str) -> bool {
    record.ownership.roots().iter().any(|root| {
        let mut cluster = SpineCluster::remembered(record, root);
        cluster.meet(cluster_id) || cluster.is_unsettled
    })
}

impl KeyCopier<'_> {
    pub(super) fn is_held_after_restore(&self) -> bool {
        self.guard.memory.spine.is_held
    }

    /// Fails if Spine was restored since the last call. Call it after a read, and before its result is used.
    pub(super) async fn detect_restore(&mut self) -> Result<()> {
        let id = self.stores.spine.cluster_id().await?;
        if self.guard.memory.spine.meet(&id) {
            tracing::warn!("Spine was restored or recovered. {FORGOTTEN}");
            // The backup may have keys that the old registry has lost since, without a client's request.
            self.guard.memory.is_wary = true;
            self.forget();
            return Err(Error::Conflict(
                "Spine was restored or recovered, so all keys are read again".into(),
            ));
        }
        Ok(())
    }

    /// Ends the hold if the operator has confirmed its plan, or no key of the root is or becomes Spine's.
    pub(super) fn review_restore(&mut self, record: &Record) {
        let is_over = match self.restore_plan() {
            Some((id, _)) => record.confirmed(&self.slot.subject) == Some(&id),
            None => self.is_held_after_restore() && self.cutover().is_none(),
        };
        if is_over {
            self.guard.memory.spine.is_held = false;
            self.guard.memory.is_exported = false;
            self.is_complete = false;
        }
    }

    /// Id and description of the plan that ends the hold.
    pub(super) fn restore_plan(&self) -> Option<(String, String)> {
        let cluster = self.guard.memory.spine.id.as_ref().filter(|_| self.is_held_after_restore())?;
        let mut prefixes = self.prefixes_of_spine();
        let first = prefixes.next()?;
        let first = quoted(&first[..first.len().min(80)]);
        let others = match prefixes.count() {
            0 => String::new(),
            more => format!(" and {more} more of Spine's prefixes"),
        };
        let summary = format!(
            "Spine was restored or recovered, so the old registry may have newer keys under {first}{others}. \
             `spine mirror cutover PREFIX --to old --force` overwrites Spine's keys with them. A confirmation \
             overwrites the old registry's keys instead"
        );
        // A prefix of the old registry within one of Spine's makes the plan smaller, so it counts too.
        let is_covered = |inner: &Key| self.prefixes_of_spine().any(|outer| inner.starts_with(outer));
        let owners = self.ownership.owners.iter().filter(|(prefix, _)| is_covered(prefix));
        let names = owners.flat_map(|(prefix, owner)| [&prefix[..], pair::name(*owner).as_bytes()]);
        Some((short_id(names.chain([cluster.as_bytes()])), summary))
    }

    /// Refuses a cutover during the hold, because the two sides can't be made equal.
    pub(super) fn check_restore_is_decided(&self) -> Result<()> {
        if !self.is_held_after_restore() {
            return Ok(());
        }
        Err(Error::Conflict(match self.restore_plan() {
            Some((id, _)) => format!(
                "no keys were compared, because Spine was restored and the plan {id} is held (see \
                 `spine mirror status`)"
            ),
            None => {
                "the cutover may be from before Spine was restored: repeat it if you still want it".into()
            }
        }))
    }
}
