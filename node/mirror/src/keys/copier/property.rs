//! Random histories of the real copier between two registries in memory, of which the old one gives wrong
//! answers.
//!
//! After each step:
//! - No key has vanished from both sides, unless a client has deleted it or an operator has confirmed its
//!   deletion.
//! - No copy was deleted because of a wrong answer that can be recognized.
//! - The old registry's keys weren't changed without an export, and those of another cluster not at all.
//! - Until the first wrong answer or forced cutover, the last value that a client has written at a key's
//!   owner is on one of the sides. A restore of Spine loses only what the old registry lacks, until an
//!   operator confirms more.
//! - Until then too, no late value was replaced before a file had it.
//!
//! In the end, right answers and confirmations make both sides equal.

use std::path::PathBuf;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{executor::block_on, stream::BoxStream};
use parking_lot::Mutex;
use proptest::prelude::*;
use spine_core::mirror::{OldPosition, Safeguard};

use super::*;
use crate::{
    identity::Identity,
    keys::{Keys, Listing},
    record::RecordStore,
};

const PREFIXES: [&str; 3] = ["", "a/", "a/b/"];

#[derive(Clone, Debug)]
enum Step {
    /// Clients create keys at their owner, or too late in the old registry.
    Create {
        prefix: usize,
        count: usize,
        kind: Kind,
        is_late: bool,
    },
    /// Clients write new values to keys at their owner.
    Rewrite {
        prefix: usize,
        count: usize,
        is_locked: bool,
    },
    /// Clients write new values in the old registry to keys that Spine owns.
    RewriteLate {
        prefix: usize,
        count: usize,
    },
    Delete {
        prefix: usize,
        count: usize,
    },
    ReleaseLocks,
    Backup,
    BackupSpine,
    RestoreSpine,
    Answer(Fault),
    /// The mirror's request with this number, from now, fails.
    FailAfter(u8),
    Copy,
    Cutover {
        prefix: usize,
        is_forced: bool,
    },
    Confirm,
    Restart,
    Wait,
}

impl Step {
    fn may_lose_values(&self) -> bool {
        matches!(self, Self::Answer(fault) if *fault != Fault::None)
            || matches!(self, Self::Cutover { is_forced: true, .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Locked,
    /// The other side can't store it.
    Unfit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    /// The credential for a side may not read a prefix. Its rules may say so or not.
    Filtered {
        side: Side,
        prefix: usize,
        is_in_rules: bool,
    },
    /// The old registry denies all keys. Nothing tells that from their deletion.
    Empty,
    Older,
    OtherCluster,
}

#[derive(Default)]
struct World {
    keys: Pair<Keys>,
    /// Number of changes on each side.
    positions: Pair<u64>,
    /// Revisions at which each key of Spine was created and deleted.
    history: BTreeMap<Key, Vec<u64>>,
    backup: (Keys, u64),
    backup_of_spine: Option<(Keys, Record)>,
    restores_of_spine: u32,
    other_cluster: Keys,
    record: Record,
    now: u64,
    fault: Fault,
    fail_after: Option<u8>,
    has_export: bool,
    /// Late values in the old registry that no file has.
    late: Keys,
    created: usize,
    /// Keys that no client has deleted and no confirmed plan names.
    protected: BTreeSet<Key>,
    /// Last value of each key that a client has rewritten.
    newest: BTreeMap<Key, Bytes>,
    /// Values that were rewritten under a lock. The mirror doesn't see them.
    locked_values: Pair<BTreeMap<Key, Bytes>>,
    /// True after a wrong answer or a forced cutover.
    may_lose_values: bool,
}

impl World {
    fn set(&mut self, side: Side, key: &Key, entry: Option<Entry>) {
        self.positions[side] += 1;
        if side == Side::Spine && entry.is_some() != self.keys.spine.contains_key(key) {
            self.history.entry(key.clone()).or_default().push(self.positions.spine);
        }
        match entry {
            Some(entry) => self.keys[side].insert(key.clone(), entry),
            None => self.keys[side].remove(key),
        };
    }

    /// Side at which a client can write a key now.
    fn writable(&self, key: &Key) -> Option<Side> {
        SIDES.into_iter().find(|side| self.record.ownership.is_writable(*side, key))
    }

    fn create(&mut self, prefix: usize, kind: Kind, is_late: bool) {
        self.created += 1;
        let name = format!("{}{}", PREFIXES[prefix], self.created);
        let Some(side) = is_late.then_some(Side::Old).or(self.writable(&name.clone().into())) else {
            return;
        };
        let key = Key::from(if kind == Kind::Unfit { format!("{name} only in {side:?}") } else { name });
        self.set(side, &key, Some(Entry::new(key.clone(), 0, kind == Kind::Locked)));
        self.protected.insert(key);
    }

    fn first_keys(&self, prefix: usize, count: usize) -> Vec<Key> {
        let keys = self.protected.iter().filter(|key| key.starts_with(PREFIXES[prefix].as_bytes()));
        keys.take(count).cloned().collect()
    }

    fn rewrite(&mut self, prefix: usize, count: usize, is_locked: bool) {
        let value = Bytes::from(self.now.to_string());
        for key in self.first_keys(prefix, count) {
            let Some(side) = self.writable(&key).filter(|side| !is_unfit(*side, &key)) else { continue };
            self.set(side, &key, Some(Entry::new(value.clone(), 0, is_locked)));
            if is_locked {
                self.locked_values[side].insert(key.clone(), value.clone());
            }
            self.newest.insert(key, value.clone());
        }
    }

    fn rewrite_late(&mut self, prefix: usize, count: usize) {
        let entry = Entry::new(format!("late {}", self.now).into(), 0, false);
        for key in self.first_keys(prefix, count) {
            let is_copy = self.writable(&key) == Some(Side::Spine) && self.keys.spine.contains_key(&key);
            if is_copy && matches!(self.keys.old.get(&key), Some(Entry::Plain(_))) {
                self.set(Side::Old, &key, Some(entry.clone()));
                self.newest.remove(&key);
                self.late.insert(key, entry.clone());
            }
        }
    }

    fn note_saved(&mut self, keys: &Keys) {
        self.late.retain(|key, entry| keys.get(key) != Some(entry));
    }

    /// Value of a key, also under a lock. The first value of each key is its name.
    fn value(&self, side: Side, key: &Key) -> Option<Bytes> {
        Some(match self.keys[side].get(key)? {
            Entry::Plain(content) => content.value.clone(),
            Entry::Held => self.locked_values[side].get(key).unwrap_or(key).clone(),
        })
    }

    fn delete(&mut self, prefix: usize, count: usize) {
        for key in self.first_keys(prefix, count) {
            if let Some(side) = self.writable(&key).filter(|side| self.keys[*side].contains_key(&key)) {
                self.set(side, &key, None);
                self.protected.remove(&key);
            }
        }
    }

    fn release_locks(&mut self) {
        for side in SIDES {
            for (key, _) in self.keys[side].clone().iter().filter(|(_, entry)| **entry == Entry::Held) {
                self.set(side, key, self.value(side, key).map(|value| Entry::new(value, 0, false)));
            }
        }
    }

    fn begin_cutover(&mut self, prefix: usize, is_forced: bool) {
        let prefix = Key::from(PREFIXES[prefix]);
        let ownership = &mut self.record.ownership;
        if ownership.cutover.is_none() {
            let owner = ownership.owner(&prefix).unwrap();
            ownership.owners.insert(prefix.clone(), owner);
            ownership.cutover = Some(Cutover { prefix, to: owner.other() });
            self.record.safeguards.is_cutover_forced = is_forced;
        }
    }

    fn restore_spine(&mut self) {
        let Some((keys, record)) = self.backup_of_spine.clone() else { return };
        self.restores_of_spine += 1;
        self.positions.spine += 1;
        self.history = keys.keys().map(|key| (key.clone(), vec![self.positions.spine])).collect();
        self.keys.spine = keys;
        self.record = record;
        self.has_export = false;
        self.protected.retain(|key| self.keys.old.contains_key(key));
        let survivors = self.protected.iter().map(|key| (key.clone(), self.value(Side::Old, key).unwrap()));
        self.newest = survivors.collect();
    }

    fn answer(&self, side: Side) -> Keys {
        match (side, self.fault) {
            (Side::Old, Fault::Empty) => Keys::new(),
            (Side::Old, Fault::Older) => self.backup.0.clone(),
            (Side::Old, Fault::OtherCluster) => self.other_cluster.clone(),
            _ => self.keys[side].clone(),
        }
    }

    fn hides(&self, asked: Side, key: &Key) -> bool {
        matches!(self.fault, Fault::Filtered { side, prefix, .. } if side == asked && key.starts_with(PREFIXES[prefix].as_bytes()))
    }

    fn request(&mut self) -> Result<()> {
        let fails = self.fail_after == Some(0);
        self.fail_after = self.fail_after.and_then(|left| left.checked_sub(1));
        refuse_if(fails)
    }
}

fn is_unfit(side: Side, key: &Key) -> bool {
    key.ends_with(format!("only in {:?}", side.other()).as_bytes())
}

fn refuse_if(is_refused: bool) -> Result<()> {
    if is_refused { Err(Error::Unusable("refused".into())) } else { Ok(()) }
}

struct Registry<'a>(Side, &'a Mutex<World>);

#[async_trait]
impl KeyStore for Registry<'_> {
    async fn list(&self, prefix: &Key) -> Result<Listing> {
        let mut world = self.1.lock();
        world.request()?;
        let mut keys = world.answer(self.0);
        // Spine refuses a list that it would have to filter.
        refuse_if(self.0 == Side::Spine && keys.keys().any(|key| world.hides(self.0, key)))?;
        keys.retain(|key, _| key.starts_with(prefix) && !world.hides(self.0, key));
        Ok(Listing { keys, position: 0 })
    }

    async fn check_reads(&self, _: &[Key]) -> Result<()> {
        refuse_if(
            matches!(self.1.lock().fault, Fault::Filtered { side, is_in_rules: true, .. } if side == self.0),
        )
    }

    async fn get(&self, key: &Key) -> Result<Option<Entry>> {
        let world = self.1.lock();
        refuse_if(world.hides(self.0, key))?;
        Ok(world.answer(self.0).remove(key))
    }

    async fn is_public(&self, _: &Key) -> Result<bool> {
        Ok(true)
    }

    fn follow<'a>(&'a self, _: &'a Key, _: u64) -> BoxStream<'a, Result<Update>> {
        unreachable!("the test hands the updates over")
    }

    fn objection(&self, key: &Key, _: &Content) -> Option<&'static str> {
        is_unfit(self.0, key).then_some("unfit")
    }

    async fn write(&self, batch: &[Write]) -> Result<()> {
        let mut world = self.1.lock();
        for (key, content) in batch {
            let entry = content.clone().map(Entry::Plain);
            assert_eq!(world.record.ownership.owner(key), Some(self.0.other()));
            assert!(self.0 == Side::Spine || world.has_export, "{key:?} changes without an export");
            let is_unsaved = world.late.get(key).is_some_and(|late| world.keys.old.get(key) == Some(late));
            assert!(
                self.0 == Side::Spine || !is_unsaved || world.may_lose_values,
                "a late value of {key:?} is lost"
            );
            let is_misled = world.fault == Fault::OtherCluster;
            assert!(!is_misled, "{key:?} is written for another cluster");
            let is_wanted = world.protected.contains(key) && world.keys[self.0.other()].contains_key(key);
            assert!(
                entry.is_some() || !is_wanted || world.fault == Fault::Empty,
                "the copy of {key:?} is deleted"
            );
            match entry {
                Some(entry) if self.0 == Side::Old && is_misled => {
                    world.other_cluster.insert(key.clone(), entry);
                }
                None if self.0 == Side::Old && is_misled => drop(world.other_cluster.remove(key)),
                entry => world.set(self.0, key, entry),
            }
        }
        // A write that fails may have been applied.
        world.request()
    }
}

#[async_trait]
impl OldKeyStore for Registry<'_> {
    async fn without_public(&self, _: &Key, keys: Vec<Key>) -> Result<Vec<Key>> {
        Ok(keys)
    }

    async fn write_if(&self, write: &Write, expected: Option<&Entry>) -> Result<bool> {
        if self.get(&write.0).await?.as_ref() != expected {
            return Ok(false);
        }
        KeyStore::write(self, std::slice::from_ref(write)).await.map(|()| true)
    }

    async fn identity(&self) -> Result<Identity> {
        let is_other = self.1.lock().fault == Fault::OtherCluster;
        Ok(Identity { id: [is_other.to_string()].into(), ..Identity::default() })
    }

    async fn position(&self, _: &Key) -> Result<u64> {
        let world = self.1.lock();
        Ok(if world.fault == Fault::Older { world.backup.1 } else { world.positions.old })
    }

    async fn newest(&self, _: &[Key]) -> Result<OldPosition> {
        Ok(OldPosition::Index(spine_core::Index(self.1.lock().positions.old)))
    }

    async fn allow_writes(&self, _: &Key, _: bool) -> Result<bool> {
        Ok(false)
    }

    fn rule_advice(&self, _: &Key) -> String {
        String::new()
    }

    async fn sessions(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl SpineKeyStore for Registry<'_> {
    async fn cluster_id(&self) -> Result<String> {
        let mut world = self.1.lock();
        world.request()?;
        Ok(world.restores_of_spine.to_string())
    }

    async fn revision(&self, _: &Key) -> Result<u64> {
        Ok(self.1.lock().positions.spine)
    }

    async fn had(&self, key: &Key, revision: u64) -> Result<bool> {
        let world = self.1.lock();
        Ok(world.history.get(key).into_iter().flatten().filter(|at| **at <= revision).count() % 2 == 1)
    }

    async fn skip(&self, _: OldPosition) -> Result<()> {
        self.1.lock().request()
    }

    async fn finish_cutover(&self, cutover: &Cutover, completes: bool, _: Vec<String>) -> Result<()> {
        let mut world = self.1.lock();
        world.request()?;
        world.record.ownership.cutover = None;
        for (prefix, owner) in &mut world.record.ownership.owners {
            if completes && prefix.starts_with(&cutover.prefix) {
                *owner = cutover.to;
            }
        }
        world.request()
    }
}

#[async_trait]
impl RecordStore for Registry<'_> {
    async fn record(&self) -> Result<Record> {
        Ok(self.1.lock().record.clone())
    }

    async fn remember(&self, subject: &Subject, safeguard: &Safeguard) -> Result<()> {
        let mut world = self.1.lock();
        world.request()?;
        let all = &mut world.record.safeguards;
        let before = all.by_subject.insert(subject.clone(), safeguard.clone());
        if before.is_none_or(|before| before.plan != safeguard.plan) {
            all.confirmed.remove(subject);
        }
        Ok(())
    }

    fn now(&self) -> u64 {
        self.1.lock().now
    }
}

#[async_trait]
impl Exports for Registry<'_> {
    async fn write(&self, side: Side, _: &Key, keys: &Keys) -> Result<PathBuf> {
        let mut world = self.1.lock();
        world.request()?;
        world.has_export |= side == Side::Old;
        world.note_saved(keys);
        Ok(PathBuf::new())
    }

    async fn append_late_writes(&self, keys: &Keys) -> Result<PathBuf> {
        let mut world = self.1.lock();
        world.request()?;
        world.note_saved(keys);
        Ok(PathBuf::new())
    }
}

/// One round of the copier's loop. Returns true if it follows both sides afterwards.
async fn round(copier: &mut KeyCopier<'_>, is_following: bool) -> Result<bool> {
    if is_following {
        for side in SIDES {
            let keys = copier.store(side).list(copier.root).await?.keys;
            copier.handle(side, Update::All(keys)).await?;
        }
        copier.check().await?;
    } else if copier.begin().await?.is_none() {
        return Ok(false);
    }
    if copier.take_requests().await? {
        return Ok(copier.begin().await?.is_some());
    }
    Ok(true)
}

/// Plays the life of one process of the mirror.
fn play(shared: &Mutex<World>, steps: &[Step], is_first: bool) {
    let old = &Registry(Side::Old, shared);
    let spine = &Registry(Side::Spine, shared);
    let (root, record) = (Key::new(), shared.lock().record.clone());
    let inspector = &Inspector::new(old, spine, &record, None);
    let stores = Stores { old, spine, inspector, exports: old, is_public_allowed: false };
    let mut copier = KeyCopier::new(&root, stores, &record, !is_first);
    let mut is_following = false;
    for step in steps {
        let mut world = shared.lock();
        world.now += 1_000;
        world.may_lose_values |= step.may_lose_values();
        match *step {
            Step::Create { prefix, count, kind, is_late } => {
                (0..count).for_each(|_| world.create(prefix, kind, is_late));
            }
            Step::Rewrite { prefix, count, is_locked } => world.rewrite(prefix, count, is_locked),
            Step::RewriteLate { prefix, count } => world.rewrite_late(prefix, count),
            Step::Delete { prefix, count } => world.delete(prefix, count),
            Step::ReleaseLocks => world.release_locks(),
            Step::Backup if world.fault != Fault::Older => {
                world.backup = (world.keys.old.clone(), world.positions.old);
            }
            Step::BackupSpine => {
                world.backup_of_spine = Some((world.keys.spine.clone(), world.record.clone()));
            }
            Step::RestoreSpine => {
                world.restore_spine();
                // A restore ends all watches.
                is_following = false;
            }
            Step::Answer(fault) => world.fault = fault,
            Step::FailAfter(requests) => world.fail_after = Some(requests),
            Step::Cutover { prefix, is_forced } => world.begin_cutover(prefix, is_forced),
            Step::Confirm => {
                let stored = world
                    .record
                    .safeguards
                    .by_subject
                    .get(&copier.slot.subject)
                    .and_then(|held| held.plan.clone());
                if copier.restore_plan().is_some_and(|(id, _)| stored.as_deref() == Some(&id)) {
                    world.newest.clear();
                    world.record.safeguards.confirmed.insert(copier.slot.subject.clone());
                }
                if let Some(plan) = copier.guard.plan().filter(|plan| stored.as_deref() == Some(&plan.id)) {
                    world.protected.retain(|key| !plan.keys.contains(key));
                    world.record.safeguards.confirmed.insert(copier.slot.subject.clone());
                }
            }
            Step::Wait => world.now += 11 * 60_000,
            Step::Copy | Step::Restart | Step::Backup => {}
        }
        drop(world);
        if matches!(step, Step::Copy | Step::Cutover { .. } | Step::Confirm) {
            let outcome = block_on(round(&mut copier, is_following));
            copier.is_complete &= outcome.is_ok();
            is_following = outcome.unwrap_or(false);
        }
        let world = shared.lock();
        for key in &world.protected {
            assert!(SIDES.iter().any(|side| world.keys[*side].contains_key(key)), "{key:?} has vanished");
            if let Some(newest) = world.newest.get(key).filter(|_| !world.may_lose_values) {
                let values = SIDES.map(|side| world.value(side, key));
                assert!(values.contains(&Some(newest.clone())), "{key:?} has {values:?}, not {newest:?}");
            }
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    let prefix = || 0..PREFIXES.len();
    let count = || prop_oneof![3 => 1..4_usize, 1 => 8..20_usize];
    let kind = prop_oneof![6 => Just(Kind::Plain), 1 => Just(Kind::Locked), 1 => Just(Kind::Unfit)];
    let side = prop_oneof![3 => Just(Side::Old), 1 => Just(Side::Spine)];
    let fault = prop_oneof![
        5 => Just(Fault::None),
        2 => (side, prefix(), any::<bool>()).prop_map(|(side, prefix, is_in_rules)| Fault::Filtered { side, prefix, is_in_rules }),
        1 => Just(Fault::Empty),
        1 => Just(Fault::Older),
        1 => Just(Fault::OtherCluster),
    ];
    let rarely = prop::bool::weighted(0.1);
    let sometimes = prop::bool::weighted(0.3);
    prop_oneof![
        5 => (prefix(), count(), kind, rarely).prop_map(|(prefix, count, kind, is_late)| Step::Create { prefix, count, kind, is_late }),
        3 => (prefix(), count(), sometimes).prop_map(|(prefix, count, is_locked)| Step::Rewrite { prefix, count, is_locked }),
        2 => (prefix(), count()).prop_map(|(prefix, count)| Step::Delete { prefix, count }),
        2 => (prefix(), count()).prop_map(|(prefix, count)| Step::RewriteLate { prefix, count }),
        5 => fault.prop_map(Step::Answer),
        1 => (0..8_u8).prop_map(Step::FailAfter),
        8 => Just(Step::Copy),
        4 => (prefix(), sometimes).prop_map(|(prefix, is_forced)| Step::Cutover { prefix, is_forced }),
        3 => Just(Step::Restart),
        2 => Just(Step::BackupSpine),
        1 => Just(Step::RestoreSpine),
        4 => prop::sample::select(vec![Step::ReleaseLocks, Step::Backup, Step::Confirm, Step::Wait]),
    ]
}

/// Plays the steps, and then lets the mirror make both sides equal.
fn check_history(steps: Vec<Step>) {
    let mut world = World::default();
    world.record.ownership.owners.insert(Key::new(), Side::Old);
    world.other_cluster.insert("a/foreign".into(), Entry::new("v".into(), 0, false));
    (0..PREFIXES.len()).for_each(|prefix| world.create(prefix, Kind::Plain, false));
    let shared = Mutex::new(world);
    let steps = [vec![Step::Copy], steps].concat();
    for (number, life) in steps.split(|step| matches!(step, Step::Restart)).enumerate() {
        play(&shared, life, number == 0);
    }

    let mut world = shared.lock();
    world.fault = Fault::None;
    world.fail_after = None;
    world.release_locks();
    drop(world);
    play(&shared, &[vec![Step::Copy; 4], vec![Step::Confirm; 4]].concat(), false);
    let Pair { mut old, mut spine } = shared.into_inner().keys;
    for keys in [&mut old, &mut spine] {
        keys.retain(|key, _| !String::from_utf8_lossy(key).contains("only in"));
    }
    assert_eq!(old, spine);
}

#[test]
fn a_restore_is_unsettled_until_the_chosen_keys_are_copied() {
    let cutover = |is_forced| Step::Cutover { prefix: 1, is_forced };
    let rewrite = Step::Rewrite { prefix: 1, count: 1, is_locked: false };
    let until_restore =
        [Step::Copy, cutover(false), Step::BackupSpine, rewrite, Step::Copy, Step::RestoreSpine];
    for decision in [Step::Confirm, cutover(true)] {
        let mut settled = 0;
        for requests in 0..40 {
            let mut world = World::default();
            world.record.ownership.owners.insert(Key::new(), Side::Old);
            world.create(1, Kind::Plain, false);
            let shared = Mutex::new(world);
            play(&shared, &until_restore, true);
            // The decision is only recorded. The mirror that copies by it stops after `requests`.
            play(&shared, &[Step::Copy, Step::Copy, Step::FailAfter(0), decision.clone()], false);
            if matches!(decision, Step::Cutover { .. }) {
                play(&shared, &[Step::Copy], false);
            }
            play(&shared, &[Step::FailAfter(requests), Step::Copy], false);
            let world = shared.into_inner();
            let is_settled = !restore::is_unsettled(&world.record, "1");
            assert!(!is_settled || world.keys.old == world.keys.spine, "{decision:?}, {requests} requests");
            settled += usize::from(is_settled);
        }
        assert!(settled > 0, "{decision:?}");
    }
}

#[test]
fn the_plan_after_a_restore_gets_a_new_id_when_an_inner_prefix_is_given_back() {
    use Step::{BackupSpine, Copy, Cutover, RestoreSpine};
    let mut world = World::default();
    world.record.ownership.owners.insert(Key::new(), Side::Spine);
    let shared = Mutex::new(world);
    let plan_after = |steps: &[Step]| {
        play(&shared, steps, false);
        shared.lock().record.safeguards.by_subject.values().find_map(|held| held.plan.clone()).unwrap()
    };
    let whole = plan_after(&[Copy, BackupSpine, RestoreSpine, Copy, Copy]);
    let rest = plan_after(&[Cutover { prefix: 1, is_forced: true }, Copy, Copy]);
    assert_eq!(shared.lock().record.ownership.owner(b"a/"), Some(Side::Old));
    assert_ne!(rest, whole);
}

#[test]
fn restored_keys_that_the_old_registry_has_lost_are_not_deleted() {
    use Step::{Answer, BackupSpine, Copy, RestoreSpine};
    let forced = Step::Cutover { prefix: 0, is_forced: true };
    check_history(vec![BackupSpine, Answer(Fault::Older), forced, Copy, Copy, RestoreSpine, Copy, Copy]);
}

#[test]
fn a_mirror_that_outlives_a_restore_stores_the_position_of_the_old_registry_again() {
    use Step::{Answer, BackupSpine, Copy, Restart, RestoreSpine};
    let low_position = [Answer(Fault::Older), Copy, BackupSpine];
    let restore = [Answer(Fault::None), Copy, RestoreSpine, Copy, Copy];
    let next_mirror = [Restart, Answer(Fault::Older), Copy];
    check_history([&low_position[..], &restore, &next_mirror].concat());
}

#[test]
fn a_confirmation_does_not_delete_keys_that_were_hidden_from_its_plan() {
    let create = |prefix, kind, is_late| Step::Create { prefix, count: 1, kind, is_late };
    let steps = vec![
        create(0, Kind::Unfit, false),
        Step::Cutover { prefix: 0, is_forced: true },
        create(1, Kind::Plain, true),
        Step::Copy,
        Step::Answer(Fault::Filtered { side: Side::Old, prefix: 1, is_in_rules: false }),
        Step::Copy,
        Step::Copy,
        create(0, Kind::Plain, false),
        // The round after it fails, so the confirmation waits for the next mirror, which sees all keys.
        Step::Confirm,
    ];
    check_history(steps);
}

proptest! {
    #[test]
    fn no_key_vanishes_from_both_sides_unless_a_client_has_deleted_it(
        steps in prop::collection::vec(step(), 0..60),
    ) {
        check_history(steps);
    }

    #[test]
    fn no_value_is_lost_without_a_wrong_answer_or_force(mut steps in prop::collection::vec(step(), 0..60)) {
        steps.retain(|step| !step.may_lose_values());
        check_history(steps);
    }
}
