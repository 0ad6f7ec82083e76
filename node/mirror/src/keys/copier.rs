//! Keeps the keys under one prefix equal on both sides, and carries out the cutovers there.
//!
//! One task does all of it, step by step, so no write of the mirror is under way while it reads or compares.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, future::try_join_all};
use spine_core::{
    Key,
    mirror::{Cutover, Ownership, Side},
};
use tokio::sync::watch;

use super::{
    Changes, Entry, KeyStore, OldKeyStore, Update, Write,
    plan::{self, KnownKeys, Verdict},
    quoted, rule_name,
};
use crate::{
    Error, Result,
    condition::Condition,
    pair::{Pair, SIDES},
    spine::Spine,
};

/// Requests that are sent to a registry at the same time.
const REQUESTS_AT_ONCE: usize = 8;
/// Comparisons after which a cutover is given up, if each has found new changes.
const COMPARISONS_MAX: usize = 5;

/// Copier of the keys under one prefix.
pub(crate) struct KeyCopier<'a> {
    root: &'a Key,
    old: &'a dyn OldKeyStore,
    spine: &'a Spine,
    condition: &'a Condition,
    ownership: Ownership,
    known: KnownKeys,
    /// True once both sides were read. Before that, a late write looks like an outdated copy.
    has_read: bool,
    /// Keys that aren't copied, because they are locked or leased.
    held: BTreeSet<Key>,
    /// Keys that the other side can't store, with the reason.
    unfit: BTreeMap<Key, &'static str>,
    /// Number of late writes, and the key of the last one.
    late_writes: (u64, Key),
}

/// Result of reading both sides and copying the differences.
struct Pass {
    positions: Pair<u64>,
    compared: usize,
    written: usize,
}

impl<'a> KeyCopier<'a> {
    pub(crate) fn new(
        root: &'a Key,
        old: &'a dyn OldKeyStore,
        spine: &'a Spine,
        condition: &'a Condition,
    ) -> Self {
        Self {
            root,
            old,
            spine,
            condition,
            ownership: Ownership::default(),
            known: KnownKeys::default(),
            has_read: false,
            held: BTreeSet::new(),
            unfit: BTreeMap::new(),
            late_writes: (0, Key::new()),
        }
    }

    /// Copies until it is dropped. `cutovers` wakes it when a cutover may be waiting.
    pub(crate) async fn run(mut self, mut cutovers: watch::Receiver<()>) {
        loop {
            if let Err(error) = self.copy_until_cutover(&mut cutovers).await {
                self.condition.failed(error).await;
            }
        }
    }

    async fn copy_until_cutover(&mut self, cutovers: &mut watch::Receiver<()>) -> Result<()> {
        if let Some(cutover) = self.read_ownership().await? {
            return self.cut_over(&cutover).await;
        }
        self.set_access_rules(self.root).await?;
        let mut pass = self.catch_up(self.root).await?;
        if pass.written > 0 {
            tracing::info!("{} keys under {} were copied", pass.written, quoted(self.root));
            // Otherwise the watches would begin with all of these writes.
            pass = self.catch_up(self.root).await?;
        }
        let [mut old, mut spine] = SIDES.map(|side| self.store(side).follow(self.root, pass.positions[side]));
        loop {
            self.condition.synced(self.notes());
            tokio::select! {
                Some(update) = old.next() => self.handle(Side::Old, update?).await?,
                Some(update) = spine.next() => self.handle(Side::Spine, update?).await?,
                Ok(()) = cutovers.changed() => if self.read_ownership().await?.is_some() {
                    return Ok(());
                },
            }
        }
    }

    /// Reads the owners, and returns the cutover that waits for this copier.
    async fn read_ownership(&mut self) -> Result<Option<Cutover>> {
        self.ownership = self.spine.ownership().await?;
        Ok(self
            .ownership
            .cutover
            .clone()
            .filter(|cutover| cutover.prefix.starts_with(self.root)))
    }

    /// Reads a prefix on both sides, and copies what differs.
    async fn catch_up(&mut self, prefix: &Key) -> Result<Pass> {
        let mut positions = Pair::default();
        for side in SIDES {
            let listing = self.store(side).list(prefix).await?;
            positions[side] = listing.position;
            self.learn(side, self.known.news(side, prefix, Update::All(listing.keys)));
        }
        self.has_read |= prefix == self.root;
        self.held.retain(|key| !key.starts_with(prefix));
        self.unfit.retain(|key, _| !key.starts_with(prefix));
        let keys = self.known.names(prefix);
        Ok(Pass {
            positions,
            compared: keys.len(),
            written: self.copy(keys).await?,
        })
    }

    async fn handle(&mut self, side: Side, update: Update) -> Result<()> {
        let mut news = self.known.news(side, self.root, update);
        // The update may be older than the mirror's last write of a copy, so a copy that seems changed is read again.
        let copies: Vec<_> = news
            .keys()
            .filter(|key| self.ownership.owner(key) != Some(side))
            .cloned()
            .collect();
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
        if side == Side::Old && self.has_read {
            for key in self.known.late_writes(&self.ownership, &changes) {
                tracing::warn!(
                    "late write: a client changed {} in the old registry, but Spine owns it",
                    quoted(&key)
                );
                self.late_writes = (self.late_writes.0 + 1, key);
            }
        }
        for (key, entry) in changes {
            self.known.set(side, key, entry);
        }
    }

    /// Writes the outdated copies of these keys, and returns their number.
    async fn copy(&mut self, keys: BTreeSet<Key>) -> Result<usize> {
        let mut writes = Pair::<Vec<Write>>::default();
        for key in keys {
            self.held.remove(&key);
            self.unfit.remove(&key);
            match self.known.judge(&self.ownership, &key) {
                Verdict::Equal => {}
                Verdict::Held => self.held.extend([key]),
                Verdict::Outdated(side, content) => {
                    match content
                        .as_ref()
                        .and_then(|content| self.store(side).objection(&key, content))
                    {
                        Some(reason) => self.unfit.extend([(key, reason)]),
                        None => writes[side].push((key, content)),
                    }
                }
            }
        }
        for side in SIDES {
            for batches in plan::batches(&writes[side]).chunks(REQUESTS_AT_ONCE) {
                try_join_all(batches.iter().map(|batch| self.store(side).write(batch))).await?;
                for (key, content) in batches.concat() {
                    self.known.set(side, key, content.map(Entry::Plain));
                }
            }
        }
        Ok(writes.old.len() + writes.spine.len())
    }

    /// Completes a cutover. After an error it is given up, so that clients can write again.
    async fn cut_over(&mut self, cutover: &Cutover) -> Result<()> {
        let mut notes = Vec::new();
        let prepared = self.prepare_cutover(cutover, &mut notes).await;
        notes.extend(prepared.as_ref().err().map(Error::to_string));
        tracing::info!("cutover of {}: {}", quoted(&cutover.prefix), notes.join("; "));
        self.spine.finish_cutover(cutover, prepared.is_ok(), notes).await
    }

    /// Stops the writes in the old registry, and catches up until a comparison finds no difference.
    async fn prepare_cutover(
        &mut self,
        Cutover { prefix, to }: &Cutover,
        notes: &mut Vec<String>,
    ) -> Result<()> {
        let has_rule = self.set_access_rules(prefix).await?;
        notes.push(match to {
            Side::Old => "Spine refuses writes".to_owned(),
            Side::Spine if has_rule => format!("the old registry refuses writes that rest on {}", rule_name(prefix)),
            Side::Spine => format!(
                "can't make the old registry refuse writes, so late ones are reported and undone. To refuse them, {}",
                self.old.rule_advice(prefix)
            ),
        });
        for _ in 0..COMPARISONS_MAX {
            let pass = self.catch_up(prefix).await?;
            if let Some((key, reason)) = self.unfit.iter().find(|(key, _)| key.starts_with(prefix)) {
                return Err(Error::Conflict(format!(
                    "{} can't be copied: {reason}",
                    quoted(key)
                )));
            }
            if pass.written == 0 {
                let held: Vec<_> = self.held.iter().filter(|key| key.starts_with(prefix)).collect();
                notes.push(format!(
                    "equal on both sides: {} keys",
                    pass.compared - held.len()
                ));
                notes.extend(
                    held.iter()
                        .map(|key| format!("not copied, because it is locked or leased: {}", quoted(key))),
                );
                return Ok(());
            }
        }
        Err(Error::Conflict(
            "clients keep changing keys in the old registry: stop them first".into(),
        ))
    }

    /// Sets the old registry's access rules for a prefix and for those within it. Returns true if the prefix itself has one.
    async fn set_access_rules(&self, prefix: &Key) -> Result<bool> {
        let mut has_rule = false;
        for within in self.ownership.owners.keys() {
            if within.starts_with(prefix) {
                let is_allowed = self.ownership.is_writable(Side::Old, within);
                has_rule |= self.old.allow_writes(within, is_allowed).await? && within == prefix;
            }
        }
        Ok(has_rule)
    }

    /// Problems that an operator should know.
    fn notes(&self) -> Vec<String> {
        let (count, last) = &self.late_writes;
        let late = (*count > 0).then(|| {
            format!(
                "late writes in the old registry: {count}, the last one to {}",
                quoted(last)
            )
        });
        let unfit = self.unfit.first_key_value().map(|(key, reason)| {
            format!(
                "{} can't be copied, such as {}: {reason}",
                self.unfit.len(),
                quoted(key)
            )
        });
        late.into_iter().chain(unfit).collect()
    }

    fn store(&self, side: Side) -> &'a dyn KeyStore {
        match side {
            Side::Old => self.old,
            Side::Spine => self.spine,
        }
    }
}
