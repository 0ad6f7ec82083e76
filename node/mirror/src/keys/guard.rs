//! Decisions about deletions of keys: which ones go ahead, and which are held until an operator confirms
//! them.
//!
//! The copy of a key is to be deleted when its owner lacks it. Two kinds of such deletions are held:
//! - **Unproven ones.** Nobody saw the owner lose the key, so the copy may be the only one. The old registry
//!   has such keys after a late write, or if it hid them during a cutover. Spine has them only while the
//!   guard is wary.
//! - **Too many.** They exceed a tenth of a prefix within ten minutes. Later ones join them, however long
//!   they wait.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use spine_core::{
    Key,
    mirror::{Ownership, Side},
};

use super::{copier::restore::SpineCluster, counted, plan::KnownKeys, quoted};
use crate::{pair, record::short_id};

/// Deletions count for this many whole minutes after the one in which they happen.
const WINDOW_MINUTES: u64 = 10;
/// Fewer deletions within the window are never too many.
const MASS_DELETION_KEYS: usize = 10;
/// More than one of this many keys are too many.
const SHARE: usize = 10;
/// Keys that a summary names for each kind.
const EXAMPLES: usize = 3;

/// Guard of the keys under one root.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    pub(crate) memory: Memory,
    /// Keys that their owner was seen to have, and then to lack.
    witnessed: BTreeSet<Key>,
    /// Deletions that are counted or confirmed, and not done yet.
    admitted: BTreeSet<Key>,
    held: BTreeMap<Key, Hold>,
    plan: Option<Plan>,
    /// True until the first comparison of a new root. Spine has keys there only if the operator has asked to
    /// overwrite them.
    is_replacing: bool,
}

/// Part of the guard that outlives the process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts in a stored format")]
pub(crate) struct Memory {
    /// Numbers of deletions by minute, for each prefix by its short id.
    deleted: BTreeMap<String, BTreeMap<u64, usize>>,
    /// True while deletions are held as too many.
    is_holding: bool,
    /// True while Spine may have keys that the old registry owns and has never had, or has lost without a
    /// client's request.
    pub(crate) is_wary: bool,
    /// True if a file has the old registry's keys from before the mirror changed them.
    pub(crate) is_exported: bool,
    /// True until Spine's keys are exported, if they may be more than copies: under a new root, and after a
    /// forced cutover to the old registry.
    pub(crate) is_spine_export_due: bool,
    /// Revision of Spine since which only clients have deleted the keys that it owns. 0 if none is known.
    pub(crate) revision: u64,
    /// [Epoch](crate::identity::KnownCluster::epoch) to which all this belongs.
    epoch: Option<u64>,
    pub(super) spine: SpineCluster,
}

/// Reason why a deletion is held, with the side that has the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    Unproven(Side),
    TooMany(Side),
}

/// Held deletions that one confirmation releases.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) id: String,
    pub(crate) keys: BTreeSet<Key>,
    has_shrunk: bool,
}

impl Guard {
    /// Continues with the memory of an earlier mirror. Without one, copies of an earlier mirror are reason to
    /// be wary.
    pub(crate) fn new(memory: Option<Memory>, has_earlier_copies: bool) -> Self {
        let unknown = Memory { is_wary: has_earlier_copies, is_spine_export_due: true, ..Memory::default() };
        Self {
            is_replacing: memory.is_none() && !has_earlier_copies,
            memory: memory.unwrap_or(unknown),
            ..Self::default()
        }
    }

    /// Takes note of the epoch. Returns true if it is a new one.
    pub(crate) fn enter(&mut self, epoch: u64) -> bool {
        let is_new = self.memory.epoch.replace(epoch).is_some_and(|before| before != epoch);
        if is_new {
            self.memory.is_wary = true;
            self.memory.is_exported = false;
        }
        is_new
    }

    /// Records that the owner of a key had it, and has lost it.
    pub(crate) fn witness(&mut self, key: Key) {
        self.witnessed.insert(key);
    }

    /// True if the guard knows nothing about this deletion yet.
    pub(crate) fn is_unknown(&self, key: &Key) -> bool {
        !self.witnessed.contains(key) && !self.admitted.contains(key) && !self.held.contains_key(key)
    }

    /// Records that a key isn't to be deleted any more.
    pub(crate) fn settle(&mut self, key: &Key) {
        self.witnessed.remove(key);
        self.admitted.remove(key);
        self.held.remove(key);
    }

    /// Settles the keys with a prefix that exist on neither side.
    pub(crate) fn settle_absent(&mut self, prefix: &Key, existing: &BTreeSet<Key>) {
        let stays = |key: &Key| !key.starts_with(prefix) || existing.contains(key);
        self.witnessed.retain(stays);
        self.admitted.retain(stays);
        self.held.retain(|key, _| stays(key));
    }

    /// Decides about deletions, each with the side that has the key. Returns those that may go ahead, and
    /// holds the others.
    pub(crate) fn admit(
        &mut self,
        deletions: Vec<(Side, Key)>,
        known: &KnownKeys,
        ownership: &Ownership,
        now: u64,
    ) -> Vec<(Side, Key)> {
        self.memory.deleted.retain(|_, by_minute| {
            by_minute.retain(|then, _| then + WINDOW_MINUTES >= minute(now));
            !by_minute.is_empty()
        });
        if std::mem::take(&mut self.is_replacing) {
            self.admitted.extend(deletions.iter().map(|(_, key)| key.clone()));
        }
        let (mut allowed, mut by_prefix) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (side, key) in deletions {
            self.held.remove(&key);
            if self.admitted.contains(&key) {
                allowed.push((side, key));
            } else if !self.witnessed.contains(&key) && (side == Side::Old || self.memory.is_wary) {
                self.held.insert(key, Hold::Unproven(side));
            } else {
                by_prefix.entry(prefix_of(ownership, &key)).or_default().push((side, key));
            }
        }
        for (prefix, deletions) in by_prefix {
            let counted = self.memory.deleted.get(&short_id([&prefix]));
            let before: usize = counted.into_iter().flat_map(BTreeMap::values).sum();
            let all = before + deletions.len();
            let copies = known.names_on(deletions[0].0, &prefix);
            let copies = copies.filter(|key| prefix_of(ownership, key) == prefix);
            self.memory.is_holding |=
                all >= MASS_DELETION_KEYS && all * SHARE > before + copies.take(all * SHARE).count();
            if self.memory.is_holding {
                self.held.extend(deletions.into_iter().map(|(side, key)| (key, Hold::TooMany(side))));
            } else {
                allowed.extend(deletions);
            }
        }
        allowed
    }

    /// Counts a deletion that is about to be sent. It counts once, however often it is sent.
    pub(crate) fn count(&mut self, key: &Key, ownership: &Ownership, now: u64) {
        if self.admitted.insert(key.clone()) {
            let by_minute = self.memory.deleted.entry(short_id([prefix_of(ownership, key)]));
            *by_minute.or_default().entry(minute(now)).or_default() += 1;
        }
    }

    /// Updates the plan, and ends a hold that has no keys left. All keys of the root must have been compared.
    ///
    /// `expects_unproven` is true if Spine may get keys that the old registry owns and lacks.
    pub(crate) fn review(&mut self, expects_unproven: bool, now: u64) {
        self.memory.is_holding = self.held.values().any(|hold| matches!(hold, Hold::TooMany(_)));
        self.memory.is_wary &=
            expects_unproven || self.held.values().any(|hold| *hold == Hold::Unproven(Side::Spine));
        let planned = self.plan.as_mut().map_or(0, |plan| {
            plan.shrink_to(&self.held, now);
            plan.keys.len()
        });
        // A few later deletions stay outside of the plan. Otherwise its id could change faster than anybody
        // can type it.
        if self.held.is_empty() {
            self.plan = None;
        } else if (self.held.len() - planned) * SHARE > planned {
            self.plan = Some(Plan::new(&self.held));
        }
    }

    /// Releases the plan with this id, and counts anew. Returns the keys to compare again.
    pub(crate) fn confirm(&mut self, id: &str) -> BTreeSet<Key> {
        let Some(plan) = self.plan.take_if(|plan| plan.id == id) else {
            return BTreeSet::new();
        };
        self.admitted.extend(plan.keys);
        self.memory.deleted.clear();
        self.memory.is_holding = false;
        self.held.keys().cloned().collect()
    }

    pub(crate) fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// True if the deletion of a key with this prefix is held.
    pub(crate) fn holds_under(&self, prefix: &Key) -> bool {
        self.held.keys().any(|key| key.starts_with(prefix))
    }

    /// Description of the plan, for people. Empty without one.
    pub(crate) fn summary(&self) -> String {
        let Some(plan) = &self.plan else {
            return String::new();
        };
        let kinds = pair::SIDES.map(|side| [Hold::TooMany(side), Hold::Unproven(side)]);
        let mut parts = Vec::new();
        for hold in kinds.concat() {
            let keys = || plan.keys.iter().filter(|key| self.held.get(*key) == Some(&hold));
            let examples: Vec<_> =
                keys().take(EXAMPLES).map(|key| quoted(&key[..key.len().min(80)])).collect();
            let owner = pair::name(hold.side().other());
            let reason = match hold {
                Hold::TooMany(_) => {
                    format!("{owner} has lost more than a tenth of a prefix within ten minutes")
                }
                Hold::Unproven(_) => {
                    format!("missing in {owner}, but not known to be deleted by a client")
                }
            };
            if !examples.is_empty() {
                parts.push(format!(
                    "deletion of {} in {}, such as {}: {reason}",
                    counted(keys().count()),
                    pair::name(hold.side()),
                    examples.join(", ")
                ));
            }
        }
        let later = self.held.len().saturating_sub(plan.keys.len());
        parts.extend((later > 0).then(|| format!("{later} later deletions wait behind this plan")));
        parts.join("; ")
    }
}

impl Plan {
    /// The same deletions get the same id, so a restarted mirror can carry out their confirmation.
    fn new(held: &BTreeMap<Key, Hold>) -> Self {
        let sides = held.values().map(|hold| pair::name(hold.side()).as_bytes());
        let id = short_id(held.keys().map(|key| &key[..]).chain(sides));
        Self { id, keys: held.keys().cloned().collect(), has_shrunk: false }
    }

    /// Drops the keys that are no longer held.
    ///
    /// A restarted mirror may hold them again, and must not delete them on a confirmation of the smaller
    /// plan. So the plan gets an id that no later mirror computes. It keeps that id as it shrinks further, or
    /// nobody could confirm a plan whose keys return one by one.
    fn shrink_to(&mut self, held: &BTreeMap<Key, Hold>, now: u64) {
        let before = self.keys.len();
        self.keys.retain(|key| held.contains_key(key));
        if self.keys.len() < before && !self.has_shrunk {
            self.id = short_id([self.id.as_bytes(), &now.to_le_bytes()]);
            self.has_shrunk = true;
        }
    }
}

impl Hold {
    const fn side(self) -> Side {
        match self {
            Self::Unproven(side) | Self::TooMany(side) => side,
        }
    }
}

/// Longest prefix of a key that has an owner of its own.
fn prefix_of(ownership: &Ownership, key: &Key) -> Key {
    let mut longest_first = ownership.owners.keys().rev();
    longest_first.find(|prefix| key.starts_with(prefix)).cloned().unwrap_or_default()
}

const fn minute(time_ms: u64) -> u64 {
    time_ms / 60_000
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::keys::Entry;

    /// Copies in Spine, with their guard. The old registry owns `a/`, and the rest as a prefix of its own.
    struct Copies(Guard, KnownKeys);

    fn key(number: usize) -> Key {
        format!("a/{number}").into()
    }

    impl Copies {
        fn new(count: usize) -> Self {
            let mut known = KnownKeys::default();
            let others = (0..5_000).map(|number| Key::from(format!("z/{number}")));
            for key in (0..count).map(key).chain(others) {
                known.set(Side::Spine, key, Some(Entry::new("v".into(), 0, false)));
            }
            Self(Guard::default(), known)
        }

        /// Returns the number of deletions that go ahead.
        fn delete(&mut self, numbers: Range<usize>, minute: u64) -> usize {
            let ownership = Ownership {
                owners: [("".into(), Side::Old), ("a/".into(), Side::Old)].into(),
                cutover: None,
            };
            let deletions = numbers.map(|number| (Side::Spine, key(number))).collect();
            let allowed = self.0.admit(deletions, &self.1, &ownership, minute * 60_000);
            for (side, key) in &allowed {
                self.0.count(key, &ownership, minute * 60_000);
                self.0.settle(key);
                self.1.set(*side, key.clone(), None);
            }
            self.0.review(false, minute * 60_000);
            allowed.len()
        }

        /// The owner has the key again.
        fn bring_back(&mut self, number: usize, minute: u64) {
            self.0.settle(&key(number));
            self.0.review(false, minute * 60_000);
        }

        fn restart(&mut self) {
            let stored = serde_json::to_vec(&self.0.memory).unwrap();
            self.0 = Guard::new(serde_json::from_slice(&stored).ok(), true);
        }

        fn plan(&self) -> String {
            self.0.plan().unwrap().id.clone()
        }
    }

    #[test]
    fn more_than_a_tenth_and_at_least_ten_keys_are_held() {
        for (copies, deleted, allowed) in
            [(9, 9, 9), (10, 10, 0), (100, 10, 10), (99, 10, 0), (200, 20, 20), (200, 21, 0)]
        {
            assert_eq!(Copies::new(copies).delete(0..deleted, 0), allowed, "{deleted} of {copies}");
        }
    }

    #[test]
    fn only_the_first_comparison_of_a_new_root_replaces_keys() {
        let mut copies = Copies::new(100);
        copies.0 = Guard::new(None, false);
        assert_eq!((copies.delete(0..50, 0), copies.delete(50..100, 0)), (50, 0));
    }

    #[test]
    fn deletions_count_for_ten_minutes_and_across_restarts() {
        for (minute, allowed) in [(10, 0), (11, 6)] {
            let mut copies = Copies::new(200);
            assert_eq!(copies.delete(0..15, 0), 15);
            copies.restart();
            assert_eq!(copies.delete(15..21, minute), allowed);
        }
    }

    #[test]
    fn a_hold_ends_only_with_the_confirmation_of_its_plan() {
        let mut copies = Copies::new(200);
        assert_eq!((copies.delete(0..19, 0), copies.delete(19..22, 1)), (19, 0));
        let plan = copies.plan();
        copies.restart();
        assert_eq!((copies.delete(19..22, 600), copies.plan()), (0, plan.clone()));
        assert_eq!(copies.delete(22..100, 600), 0);
        assert!(copies.0.confirm(&plan).is_empty());

        let plan = copies.plan();
        assert_eq!((copies.delete(100..101, 600), copies.plan()), (0, plan.clone()));
        assert_eq!(copies.0.confirm(&plan).len(), 82);
        assert_eq!(copies.delete(19..101, 600), 82);
        assert!(copies.0.plan().is_none());
    }

    #[test]
    fn a_plan_stays_until_later_deletions_exceed_a_tenth_of_it() {
        let mut copies = Copies::new(100);
        copies.delete(0..20, 0);
        let plan = copies.plan();
        copies.delete(20..22, 0);
        assert_eq!(copies.plan(), plan);
        assert_eq!(
            copies.0.summary(),
            "deletion of 20 keys in Spine, such as \"a/0\", \"a/1\", \"a/10\": the old registry has lost \
             more than a tenth of a prefix within ten minutes; 2 later deletions wait behind this plan"
        );
        copies.delete(22..23, 0);
        assert_ne!(copies.plan(), plan);
    }

    #[test]
    fn a_plan_can_be_confirmed_while_its_keys_return() {
        let mut copies = Copies::new(100);
        copies.delete(0..30, 0);
        copies.bring_back(0, 1);
        let plan = copies.plan();
        copies.bring_back(1, 2);
        assert_eq!(copies.0.confirm(&plan), (2..30).map(key).collect());
    }

    #[test]
    fn the_id_of_a_plan_that_has_shrunk_releases_nothing_after_a_restart() {
        let mut copies = Copies::new(100);
        copies.delete(0..30, 0);
        copies.bring_back(0, 1);
        copies.bring_back(1, 1);
        let plan = copies.plan();
        copies.restart();
        copies.delete(0..30, 2);
        assert!(copies.0.confirm(&plan).is_empty());
        copies.bring_back(0, 2);
        assert!(copies.0.confirm(&plan).is_empty());
    }

    #[test]
    fn after_a_break_deletions_that_nobody_saw_are_held_until_none_is_left() {
        let mut copies = Copies::new(100);
        assert_eq!([1, 1, 2].map(|epoch| copies.0.enter(epoch)), [false, false, true]);
        copies.0.witness(key(0));
        assert_eq!(copies.delete(0..2, 0), 1);
        assert_eq!(["a/", "z/"].map(|prefix| copies.0.holds_under(&prefix.into())), [true, false]);
        assert_eq!(
            copies.0.summary(),
            "deletion of 1 key in Spine, such as \"a/1\": missing in the old registry, but not known \
             to be deleted by a client"
        );
        assert_eq!(copies.delete(1..2, 0), 0);

        copies.bring_back(1, 0);
        assert_eq!(copies.delete(2..3, 0), 1);
    }

    #[test]
    fn a_deletion_is_known_until_its_key_exists_on_neither_side() {
        let mut copies = Copies::new(100);
        copies.0 = Guard::new(None, true);
        copies.0.witness(key(0));
        copies.0.count(&key(1), &Ownership::default(), 0);
        copies.delete(2..3, 0);
        for (prefix, existing, unknown) in [
            ("z/", 0..0, [false, false, false, true]),
            ("a/", 0..3, [false, false, false, true]),
            ("a/", 0..0, [true; 4]),
        ] {
            copies.0.settle_absent(&prefix.into(), &existing.map(key).collect());
            assert_eq!([0, 1, 2, 3].map(|number| copies.0.is_unknown(&key(number))), unknown, "{prefix}");
        }
    }
}
