//! Keeps the keys under one prefix equal on both sides, and carries out the cutovers there.
//!
//! One task does all of it, step by step, so no write of the mirror is under way while it reads or compares.
//!
//! A deletion passes three checks: the [inspector](crate::inspector) finds the right cluster and all rights,
//! the [guard](super::guard) admits it, and the owner says that this very key is gone. A list leaves out what
//! a credential may not read, but a read of one key fails.

mod cutover;
mod late;
#[cfg(test)]
mod property;
pub(crate) mod restore;

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, future::try_join_all};
use spine_core::{
    Key,
    mirror::{Cutover, Ownership, Side, Subject},
};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};

use self::{late::LateWrites, restore::SpineCluster};
use super::{
    Changes, Content, Entry, KeyStore, OldKeyStore, SpineKeyStore, Update, Write, counted,
    export::Exports,
    exposure::{self, Exposure},
    guard::Guard,
    plan::{self, KnownKeys, Verdict},
    quoted,
};
use crate::{
    Error, Result,
    condition::Condition,
    inspector::{Age, CHECK_INTERVAL, Inspector},
    pair::{self, Pair, SIDES},
    record::{Record, Slot},
};

/// Requests that are sent to a registry at the same time.
const REQUESTS_AT_ONCE: usize = 8;
/// Revisions by which the guard's revision may lag. Spine keeps a hundred times as many by default.
const REVISION_LAG: u64 = 1_000;

/// Everything that the copiers of keys share.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub(crate) old: &'a dyn OldKeyStore,
    pub(crate) spine: &'a dyn SpineKeyStore,
    pub(crate) inspector: &'a Inspector<'a>,
    pub(crate) exports: &'a dyn Exports,
    /// True if keys are copied to Spine without the check of their [exposure].
    pub(crate) is_public_allowed: bool,
}

/// Copier of the keys under one prefix.
pub(crate) struct KeyCopier<'a> {
    root: &'a Key,
    stores: Stores<'a>,
    ownership: Ownership,
    known: KnownKeys,
    guard: Guard,
    slot: Slot<'a>,
    /// True once both sides were read. Before that, a late write looks like an outdated copy.
    has_read: bool,
    /// True if every key of the root was compared since the last error.
    is_complete: bool,
    /// Keys that aren't copied, because they are locked or leased.
    locked: BTreeSet<Key>,
    /// Those of them that both sides have. Each update reports on these, and etcd may have thousands of others.
    locked_with_copy: BTreeSet<Key>,
    /// Keys that the other side can't store or would publish, with the reason.
    unfit: BTreeMap<Key, &'static str>,
    exposure: Exposure,
    late: LateWrites,
}

/// Result of reading both sides and copying the differences.
struct Pass {
    positions: Pair<u64>,
    compared: usize,
    /// Number of keys that were copied or deleted, or had changed since the list.
    changed: usize,
}

impl<'a> KeyCopier<'a> {
    /// Creates a copier. `has_earlier_copies` is true if an earlier mirror has worked under this root.
    pub(crate) fn new(root: &'a Key, stores: Stores<'a>, record: &Record, has_earlier_copies: bool) -> Self {
        let subject = Subject::Keys(root.clone());
        let mut guard = Guard::new(record.memory(&subject), has_earlier_copies);
        guard.memory.spine = SpineCluster::remembered(record, root);
        Self {
            root,
            stores,
            ownership: Ownership::default(),
            known: KnownKeys::default(),
            guard,
            slot: Slot::new(stores.spine, subject),
            has_read: false,
            is_complete: false,
            locked: BTreeSet::new(),
            locked_with_copy: BTreeSet::new(),
            unfit: BTreeMap::new(),
            exposure: Exposure::default(),
            late: LateWrites::default(),
        }
    }

    /// Copies until it is dropped. `requests` wakes it when a cutover or a confirmation may be waiting.
    pub(crate) async fn run(mut self, condition: &Condition, mut requests: watch::Receiver<()>) {
        loop {
            if let Err(error) = self.copy_until_cutover(condition, &mut requests).await {
                self.is_complete = false;
                condition.failed(error).await;
            }
        }
    }

    async fn copy_until_cutover(
        &mut self,
        condition: &Condition,
        requests: &mut watch::Receiver<()>,
    ) -> Result<()> {
        let Some(positions) = self.begin().await? else {
            return Ok(());
        };
        let [mut old, mut spine] = SIDES.map(|side| self.store(side).follow(self.root, positions[side]));
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.guard.plan().is_some() || self.is_held_after_restore() {
                condition.holding(self.notes());
            } else {
                condition.synced(self.notes());
            }
            tokio::select! {
                Some(update) = old.next() => self.handle(Side::Old, update?).await?,
                Some(update) = spine.next() => self.handle(Side::Spine, update?).await?,
                _ = checks.tick() => self.check().await?,
                Ok(()) = requests.changed() => if self.take_requests().await? {
                    return Ok(());
                },
            }
        }
    }

    /// Catches up, and returns the positions from which to follow. Returns `None` after a cutover that was
    /// waiting.
    async fn begin(&mut self) -> Result<Option<Pair<u64>>> {
        let record = self.read_record().await?;
        if let Some(cutover) = self.cutover().cloned() {
            self.cut_over(&cutover, record.safeguards.is_cutover_forced).await?;
            return Ok(None);
        }
        self.set_access_rules(self.root).await?;
        let mut pass = self.catch_up(self.root).await?;
        if pass.changed > 0 {
            // Otherwise the watches would begin with all of these writes.
            pass = self.catch_up(self.root).await?;
        }
        self.guard.memory.spine.note_caught_up();
        self.save().await?;
        Ok(Some(pass.positions))
    }

    /// Carries out a confirmed plan. Returns true if a cutover waits, or all keys must be compared again.
    async fn take_requests(&mut self) -> Result<bool> {
        let record = self.read_record().await?;
        if !self.is_complete {
            return Ok(true);
        }
        if let Some(id) = record.confirmed(&self.slot.subject) {
            let released = self.guard.confirm(id);
            self.copy(released).await?;
        }
        Ok(self.cutover().is_some())
    }

    async fn read_record(&mut self) -> Result<Record> {
        let record = self.stores.spine.record().await?;
        self.detect_restore().await?;
        // The copier's own memory has Spine's cluster id, so it is stored again after a restore anyway.
        self.stores.inspector.compare_with(&record).await;
        self.ownership.clone_from(&record.ownership);
        self.review_restore(&record);
        Ok(record)
    }

    /// Cutover that waits for this copier.
    fn cutover(&self) -> Option<&Cutover> {
        let cutover = self.ownership.cutover.as_ref();
        cutover.filter(|cutover| cutover.prefix.starts_with(self.root))
    }

    /// Prefixes under the root that Spine owns.
    fn prefixes_of_spine(&self) -> impl Iterator<Item = &Key> {
        let owned = self.ownership.owners.iter().filter(|(_, owner)| **owner == Side::Spine);
        owned.map(|(prefix, _)| prefix).filter(|prefix| prefix.starts_with(self.root))
    }

    /// Repeats the checks, and keeps the guard's revision within Spine's history.
    async fn check(&mut self) -> Result<()> {
        self.inspect(Age::Recent).await?;
        self.repeat_undos().await?;
        if self.prefixes_of_spine().next().is_some() {
            let revision = self.stores.spine.revision(self.root).await?;
            if revision > self.guard.memory.revision + REVISION_LAG {
                self.guard.memory.revision = revision;
            }
        }
        self.save().await
    }

    async fn inspect(&mut self, age: Age) -> Result<()> {
        let checked = self.stores.inspector.check_keys(age).await;
        if matches!(checked, Err(Error::Conflict(_))) {
            // The last updates may have come from the other cluster already.
            self.forget();
        }
        if self.guard.enter(checked?) {
            self.forget();
            return Err(Error::Unusable("it was restored or replaced, so all keys are read again".into()));
        }
        Ok(())
    }

    /// Forgets what was read. A difference to it wouldn't prove that a client has deleted a key.
    fn forget(&mut self) {
        self.known = KnownKeys::default();
        self.guard = Guard::new(Some(self.guard.memory.clone()), true);
        self.exposure = Exposure::default();
        self.has_read = false;
        self.is_complete = false;
    }

    async fn save(&mut self) -> Result<()> {
        // A root has room for one plan, so held deletions are shown after this one.
        if let Some((id, summary)) = self.restore_plan() {
            return self.slot.save(&self.guard.memory, Some(&id), summary).await;
        }
        let plan = self.guard.plan().map(|plan| plan.id.as_str());
        self.slot.save(&self.guard.memory, plan, self.guard.summary()).await
    }

    /// Reads a prefix on both sides, and copies what differs.
    async fn catch_up(&mut self, prefix: &Key) -> Result<Pass> {
        let is_complete = std::mem::take(&mut self.is_complete) || prefix == self.root;
        let listings = [self.stores.old.list(prefix).await?, self.stores.spine.list(prefix).await?];
        self.detect_restore().await?;
        self.inspect(Age::Fresh).await?;
        let mut positions = Pair::default();
        for (side, listing) in SIDES.into_iter().zip(listings) {
            positions[side] = listing.position;
            self.learn(side, self.known.news(side, prefix, Update::All(listing.keys)));
        }
        if prefix == self.root && !self.has_read && !prefix.is_empty() && self.known.0.old.is_empty() {
            tracing::warn!(
                "the old registry has no key under {}. Check the prefix: it stays mirrored until `spine mirror end`",
                quoted(prefix)
            );
        }
        self.has_read |= prefix == self.root;
        if prefix == self.root && self.guard.memory.is_spine_export_due {
            self.export_spine().await?;
        }
        self.locked.retain(|key| !key.starts_with(prefix));
        self.locked_with_copy.retain(|key| !key.starts_with(prefix));
        self.unfit.retain(|key, _| !key.starts_with(prefix));
        let keys = self.known.names(prefix);
        self.guard.settle_absent(prefix, &keys);
        let (compared, Written { copied, changed }) = (keys.len(), self.copy(keys).await?);
        if copied > 0 {
            tracing::info!("copied {} under {}", counted(copied), quoted(prefix));
        }
        self.is_complete = is_complete;
        Ok(Pass { positions, compared, changed })
    }

    async fn handle(&mut self, side: Side, update: Update) -> Result<()> {
        let mut news = self.known.news(side, self.root, update);
        if news.is_empty() {
            return Ok(());
        }
        self.inspect(Age::Recent).await?;
        // The update may be older than the mirror's last write of a copy, so a copy that seems changed is
        // read again.
        let copies: Vec<_> =
            news.keys().filter(|key| self.ownership.owner(key) != Some(side)).cloned().collect();
        for keys in copies.chunks(REQUESTS_AT_ONCE) {
            let entries = try_join_all(keys.iter().map(|key| self.store(side).get(key))).await?;
            news.extend(keys.iter().cloned().zip(entries));
        }
        let keys = news.keys().cloned().collect();
        self.learn(side, news);
        self.copy(keys).await.map(drop)
    }

    /// Records changes of one side, and reports the late writes among them.
    fn learn(&mut self, side: Side, changes: Changes) {
        if side == Side::Old {
            self.note_late_writes(&changes);
        }
        for (key, entry) in changes {
            if entry.is_none() && self.known.has(side, &key) && self.ownership.owner(&key) == Some(side) {
                self.guard.witness(key.clone());
            }
            self.known.set(side, key, entry);
        }
    }

    /// Writes the outdated copies of these keys.
    async fn copy(&mut self, keys: BTreeSet<Key>) -> Result<Written> {
        let mut writes = Pair::<Vec<Write>>::default();
        let deletions = self.plan_writes(keys, &mut writes);
        if !deletions.is_empty() {
            self.inspect(Age::Fresh).await?;
        }
        self.consult_history(&deletions).await?;
        let now = self.stores.spine.now();
        let allowed = self.guard.admit(deletions, &self.known, &self.ownership, now);
        let present = self.find_present(&allowed).await?;
        self.plan_writes(present.clone(), &mut writes);
        self.withhold_exposed(&mut writes.spine).await?;
        let copied = writes.old.len() + writes.spine.len();
        let changed = copied + allowed.len();
        for (side, key) in allowed.into_iter().filter(|(_, key)| !present.contains(key)) {
            self.guard.count(&key, &self.ownership, now);
            writes[side].push((key, None));
        }
        if !writes.old.is_empty() && !self.guard.memory.is_exported {
            self.export().await?;
        }
        if writes.old.iter().any(|(key, content)| content.is_none() || !self.known.has(Side::Old, key)) {
            self.guard.memory.revision = self.stores.spine.revision(self.root).await?;
        }
        // The count is durable before the deletions are sent, so no crash resets it.
        self.guard.review(self.expects_unproven(), now);
        self.save().await?;
        let undos: Vec<_> = writes.old.extract_if(.., |(key, _)| self.late.may_have(key)).collect();
        self.undo_late_writes(&undos).await?;
        for side in SIDES {
            self.write(side, &writes[side]).await?;
        }
        Ok(Written { copied, changed })
    }

    /// Adds the puts that these keys need to `writes`. Returns the deletions, each with the side that has the
    /// key.
    fn plan_writes(&mut self, keys: BTreeSet<Key>, writes: &mut Pair<Vec<Write>>) -> Vec<(Side, Key)> {
        let mut deletions = Vec::new();
        for key in keys {
            self.locked.remove(&key);
            self.locked_with_copy.remove(&key);
            self.unfit.remove(&key);
            let verdict = self.known.verdict(&self.ownership, &key);
            if !matches!(verdict, Verdict::Outdated(_, None)) {
                self.guard.settle(&key);
            }
            match verdict {
                Verdict::Equal => self.late.settle(&key),
                Verdict::Held => {
                    if self.known.is_on_both_sides(&key) {
                        self.locked_with_copy.insert(key.clone());
                    }
                    self.locked.insert(key);
                }
                Verdict::Outdated(Side::Old, _) if self.is_held_after_restore() => {}
                Verdict::Outdated(side, None) => deletions.push((side, key)),
                Verdict::Outdated(side, Some(content)) => match self.store(side).objection(&key, &content) {
                    Some(reason) => self.unfit.extend([(key, reason)]),
                    None => writes[side].push((key, Some(content))),
                },
            }
        }
        deletions
    }

    /// Takes the keys that a copy would publish out of the puts to Spine.
    async fn withhold_exposed(&mut self, puts: &mut Vec<Write>) -> Result<()> {
        if self.stores.is_public_allowed {
            return Ok(());
        }
        let keys = puts.iter().map(|(key, _)| key.clone()).collect();
        let exposed = self.exposure.find(self.stores.old, self.stores.spine, self.root, keys).await?;
        puts.retain(|(key, _)| !exposed.contains(key));
        self.unfit.extend(exposed.into_iter().map(|key| (key, exposure::OBJECTION)));
        Ok(())
    }

    /// Finds the keys that clients have deleted in Spine while no mirror was watching.
    async fn consult_history(&mut self, deletions: &[(Side, Key)]) -> Result<()> {
        let spine = self.stores.spine;
        let revision = self.guard.memory.revision;
        let unknown: Vec<_> = deletions
            .iter()
            .filter(|(side, key)| *side == Side::Old && revision > 0 && self.guard.is_unknown(key))
            .collect();
        for deletions in unknown.chunks(REQUESTS_AT_ONCE) {
            let answers = try_join_all(deletions.iter().map(|(_, key)| spine.had(key, revision))).await?;
            for ((_, key), _) in deletions.iter().zip(answers).filter(|(_, had)| *had) {
                self.guard.witness(key.clone());
            }
        }
        Ok(())
    }

    /// Asks the owners for each key, and returns those that exist after all.
    async fn find_present(&mut self, deletions: &[(Side, Key)]) -> Result<BTreeSet<Key>> {
        // A name that a registry can't store can't be asked for either.
        let can_ask = |(side, key): &&(Side, Key)| {
            self.store(side.other()).objection(key, &Content::default()).is_none()
        };
        let asked: Vec<_> = deletions.iter().filter(can_ask).collect();
        let mut present = BTreeSet::new();
        for deletions in asked.chunks(REQUESTS_AT_ONCE) {
            let entries =
                try_join_all(deletions.iter().map(|(side, key)| self.store(side.other()).get(key))).await?;
            for ((side, key), entry) in deletions.iter().zip(entries).filter(|(_, entry)| entry.is_some()) {
                self.known.set(side.other(), key.clone(), entry);
                present.insert(key.clone());
            }
        }
        if !present.is_empty() {
            self.detect_restore().await?;
        }
        Ok(present)
    }

    /// True if Spine has or may get keys that the old registry owns and lacks, beside the held ones.
    fn expects_unproven(&self) -> bool {
        let is_only_here =
            |key: &Key| self.ownership.owner(key) == Some(Side::Old) && !self.known.has(Side::Old, key);
        self.cutover().is_some() || self.locked.iter().any(is_only_here)
    }

    /// Exports the old registry's keys, and returns a note that names the file.
    async fn export(&mut self) -> Result<String> {
        let path = self.stores.exports.write(Side::Old, self.root, &self.known.0.old).await?;
        self.guard.memory.is_exported = true;
        let note =
            format!("the old registry's keys under {} are exported to {}", quoted(self.root), path.display());
        tracing::info!("{note}");
        Ok(note)
    }

    /// Exports Spine's keys, if it has any.
    async fn export_spine(&mut self) -> Result<()> {
        if !self.known.0.spine.is_empty() {
            let path = self.stores.exports.write(Side::Spine, self.root, &self.known.0.spine).await?;
            tracing::warn!(
                "Spine's keys under {} are exported to {}, because the old registry's may replace them",
                quoted(self.root),
                path.display()
            );
        }
        self.guard.memory.is_spine_export_due = false;
        Ok(())
    }

    async fn write(&mut self, side: Side, writes: &[Write]) -> Result<()> {
        for batches in plan::batches(writes).chunks(REQUESTS_AT_ONCE) {
            try_join_all(batches.iter().map(|batch| self.store(side).write(batch))).await?;
            self.record_written(side, batches.concat());
        }
        Ok(())
    }

    fn record_written(&mut self, side: Side, written: Vec<Write>) {
        let mut deleted = written.iter().filter(|(_, content)| content.is_none());
        if let Some((first, _)) = deleted.next() {
            let keys = counted(1 + deleted.count());
            let side = pair::name(side);
            tracing::info!("deleted {keys} in {side}, such as {}", quoted(first));
        }
        for (key, content) in written {
            self.guard.settle(&key);
            if content.is_none() {
                self.exposure.forget(&key);
            }
            self.known.set(side, key, content.map(Entry::Plain));
        }
    }

    /// Problems that an operator should know.
    fn notes(&self) -> Vec<String> {
        let unfit = self.unfit.first_key_value().map(|(key, reason)| {
            format!("{} can't be copied, such as {}: {reason}", self.unfit.len(), quoted(key))
        });
        // `spine mirror end` gives all keys to Spine, and may have only these notes to decide by.
        let locked = self.known.lock_note(&self.ownership, self.locked_with_copy.iter(), Side::Spine);
        [unfit, locked, self.late.note()].into_iter().flatten().collect()
    }

    fn store(&self, side: Side) -> &'a dyn KeyStore {
        match side {
            Side::Old => self.stores.old,
            Side::Spine => self.stores.spine,
        }
    }
}

/// Numbers of the keys that one step has copied, and of all that it has found changed.
struct Written {
    copied: usize,
    changed: usize,
}
