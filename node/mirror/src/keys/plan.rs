//! Decisions about keys: what has changed, what to write, and which writes came too late.

use std::collections::BTreeSet;

use spine_core::{
    Key, KeyRange,
    mirror::{Ownership, Side},
};

use super::{Changes, Content, Entry, Keys, Update, Write, quoted};
use crate::pair::{self, Pair, SIDES};

/// Operations in one transaction. Consul before 1.14 accepts no more.
const BATCH_WRITES_MAX: usize = 64;
/// Bytes of keys and values in one transaction. In base64 they stay below Consul's limit of 512 KiB.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Keys of both sides, as the mirror has last read or written them.
#[derive(Debug, Default)]
pub(crate) struct KnownKeys(pub(crate) Pair<Keys>);

/// Relation between a key and its copy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    /// The key is locked or leased on one side. Both sides stay as they are.
    Held,
    /// The copy on this side must get this content.
    Outdated(Side, Option<Content>),
}

impl KnownKeys {
    /// Part of an update that differs from what is known.
    pub(crate) fn news(&self, side: Side, prefix: &Key, update: Update) -> Changes {
        let known = &self.0[side];
        let is_new = |(key, entry): &(Key, Option<Entry>)| known.get(key) != entry.as_ref();
        match update {
            Update::Changed(changes) => changes.into_iter().filter(is_new).collect(),
            Update::All(keys) => {
                let gone = under(known, prefix).filter(|key| !keys.contains_key(*key));
                let mut news: Changes = gone.map(|key| (key.clone(), None)).collect();
                news.extend(keys.into_iter().map(|(key, entry)| (key, Some(entry))).filter(is_new));
                news
            }
        }
    }

    /// Keys among the old registry's changes that Spine owns, and that the mirror hasn't written.
    pub(crate) fn late_writes(&self, ownership: &Ownership, changes: &Changes) -> Vec<Key> {
        let is_late = |(key, entry): &(&Key, &Option<Entry>)| {
            ownership.owner(key) == Some(Side::Spine)
                && ![self.0.old.get(*key), self.0.spine.get(*key)].contains(&entry.as_ref())
        };
        changes.iter().filter(is_late).map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn set(&mut self, side: Side, key: Key, entry: Option<Entry>) {
        match entry {
            Some(entry) => self.0[side].insert(key, entry),
            None => self.0[side].remove(&key),
        };
    }

    pub(crate) fn has(&self, side: Side, key: &Key) -> bool {
        self.0[side].contains_key(key)
    }

    pub(crate) fn is_on_both_sides(&self, key: &Key) -> bool {
        SIDES.iter().all(|side| self.has(*side, key))
    }

    /// Keys with a prefix on one side.
    pub(crate) fn names_on(&self, side: Side, prefix: &Key) -> impl Iterator<Item = &Key> {
        under(&self.0[side], prefix)
    }

    /// Keys with a prefix that exist on either side.
    pub(crate) fn names(&self, prefix: &Key) -> BTreeSet<Key> {
        under(&self.0.old, prefix).chain(under(&self.0.spine, prefix)).cloned().collect()
    }

    pub(crate) fn verdict(&self, ownership: &Ownership, key: &Key) -> Verdict {
        let Some(owner) = ownership.owner(key) else {
            return Verdict::Equal;
        };
        match (self.0[owner].get(key), self.0[owner.other()].get(key)) {
            (Some(Entry::Held), _) | (_, Some(Entry::Held)) => Verdict::Held,
            (original, copy) if original == copy => Verdict::Equal,
            (Some(Entry::Plain(content)), _) => Verdict::Outdated(owner.other(), Some(content.clone())),
            (None, _) => Verdict::Outdated(owner.other(), None),
        }
    }

    /// True if the newest value of a key may be lost when `to` becomes its owner. The key exists on both
    /// sides, and a lock or a lease keeps it from being copied. When that ends, the new owner's value wins.
    fn blocks_cutover(&self, ownership: &Ownership, key: &Key, to: Side) -> bool {
        ownership.owner(key) != Some(to)
            && self.is_on_both_sides(key)
            && self.verdict(ownership, key) == Verdict::Held
    }

    /// Note for the operator about those of the keys that [block a cutover](Self::blocks_cutover).
    pub(crate) fn lock_note<'a>(
        &self,
        ownership: &Ownership,
        keys: impl Iterator<Item = &'a Key>,
        to: Side,
    ) -> Option<String> {
        let mut blocking = keys.filter(|key| self.blocks_cutover(ownership, key, to));
        let first = blocking.next()?;
        // Neither advice is to release the lock. Clients can't write a copy, and at the owner a release
        // without a body empties the key.
        let advice = if self.0[to].get(first) == Some(&Entry::Held) {
            format!("end its session or lease in {}", pair::name(to))
        } else {
            format!(
                "save its value, stop the holder of its lock in {}, and write the value there again if the key \
                 is gone or empty afterwards. A leased key needs only a write there without the lease",
                pair::name(to.other())
            )
        };
        Some(format!(
            "locked or leased keys whose copy may be outdated: {}, the first is {}. Before its owner changes, \
             {advice}",
            1 + blocking.count(),
            quoted(first)
        ))
    }
}

fn under<'a>(keys: &'a Keys, prefix: &Key) -> impl Iterator<Item = &'a Key> {
    keys.range(KeyRange::prefix(prefix.clone()).bounds()).map(|(key, _)| key)
}

/// Splits writes into transactions that every registry accepts. A larger write is a batch of its own.
pub(crate) fn batches(mut writes: &[Write]) -> Vec<&[Write]> {
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let fitting = writes.iter().take(BATCH_WRITES_MAX).take_while(|(key, content)| {
            bytes += key.len() + content.as_ref().map_or(0, |content| content.value.len());
            bytes <= BATCH_BYTES_MAX
        });
        let (batch, rest) = writes.split_at(fitting.count().max(1));
        batches.push(batch);
        writes = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(value: &str) -> Content {
        Content { value: value.to_owned().into(), flags: 0 }
    }

    /// Reads `KEY=VALUE …`. The value `held` is a lock.
    fn keys(text: &'static str) -> Keys {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.into(), Entry::new(value.into(), 0, value == "held"))).collect()
    }

    fn known(old: &'static str, spine: &'static str) -> KnownKeys {
        KnownKeys(Pair { old: keys(old), spine: keys(spine) })
    }

    /// Spine owns `new/`, and the old registry the rest.
    fn ownership() -> Ownership {
        Ownership { owners: [("".into(), Side::Old), ("new/".into(), Side::Spine)].into(), cutover: None }
    }

    #[test]
    fn a_key_is_copied_from_its_owner_unless_it_is_held() {
        let known = known("a=1 b=1 lock=held new/a=1 new/lock=held", "a=1 b=2 c=2 lock=2 new/a=2");
        for (key, expected) in [
            ("a", Verdict::Equal),
            ("b", Verdict::Outdated(Side::Spine, Some(content("1")))),
            ("c", Verdict::Outdated(Side::Spine, None)),
            ("lock", Verdict::Held),
            ("new/a", Verdict::Outdated(Side::Old, Some(content("2")))),
            ("new/lock", Verdict::Held),
        ] {
            assert_eq!(known.verdict(&ownership(), &key.into()), expected, "{key}");
        }
    }

    #[test]
    fn a_locked_key_blocks_a_cutover_if_both_sides_have_it_and_its_owner_changes() {
        let known = known(
            "a=held b=1 c=held only-old=held plain=1 new/a=held",
            "a=1 b=held c=held only-spine=held plain=2 new/a=1",
        );
        let keys = known.names(&Key::new());
        let note = |to| known.lock_note(&ownership(), keys.iter(), to).unwrap();
        assert!(note(Side::Spine).contains(r#": 3, the first is "a""#));
        assert!(note(Side::Old).contains(r#": 1, the first is "new/a""#));
        assert!(
            note(Side::Spine).contains("save its value, stop the holder of its lock in the old registry")
        );
        assert!(note(Side::Old).contains("end its session or lease in the old registry"));
    }

    #[test]
    fn keys_are_known_by_side() {
        let known = known("a=1 new/old=1", "new/spine=1");
        assert_eq!(SIDES.map(|side| known.has(side, &"a".into())), [true, false]);
        assert_eq!(known.names(&"new/".into()), BTreeSet::from(["new/old", "new/spine"].map(Key::from)));
    }

    #[test]
    fn a_listing_says_nothing_about_other_prefixes() {
        let known = known("a=1 new/gone=1 new/same=1 z=1", "");
        let news = known.news(Side::Old, &"new/".into(), Update::All(keys("new/same=1")));
        assert_eq!(news, [("new/gone".into(), None)].into());
    }

    #[test]
    fn only_a_strangers_change_of_a_copy_is_a_late_write() {
        let known =
            known("a=1 new/changed=1 new/copied=1 new/gone=1", "a=1 new/changed=1 new/copied=2 new/gone=1");
        let news = known.news(Side::Old, &Key::new(), Update::All(keys("a=2 new/changed=2 new/copied=2")));
        assert_eq!(known.late_writes(&ownership(), &news), ["new/changed", "new/gone"]);
    }

    #[test]
    fn batches_are_bounded_by_count_and_size() {
        let write = |size| (Key::from("k"), Some(content(&"v".repeat(size))));
        let sizes = |writes: &[Write]| batches(writes).into_iter().map(<[Write]>::len).collect::<Vec<_>>();
        let writes = [vec![write(1); 65], vec![write(BATCH_BYTES_MAX), write(1)]].concat();
        assert_eq!(sizes(&writes), [64, 1, 1, 1]);
        // Keys count, too.
        assert_eq!(sizes(&[write(BATCH_BYTES_MAX - 2), write(0), write(0)]), [2, 1]);
    }
}
