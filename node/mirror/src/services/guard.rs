//! Decision about copies of instances whose originals have vanished.
//!
//! A dead instance that stays listed does harm, so such copies are removed at once. The exception is a
//! registry that suddenly has no instance at all: that is more likely its own fault than the end of all
//! services.

use std::collections::BTreeSet;

use spine_core::mirror::Side;

use crate::{
    pair::{self, Pair, SIDES},
    record::short_id,
};

/// Fewer copies are never held: the last instance of a registry leaves like any other.
const HELD_COPIES_MIN: usize = 2;
/// Copies that a summary names for each side.
const EXAMPLES: usize = 3;

/// Name of a copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyName {
    /// Name of its service, as it is written.
    pub(crate) service: String,
    pub(crate) node: String,
    pub(crate) id: String,
}

/// Guard of the copies on both sides.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    held: Pair<BTreeSet<CopyName>>,
    confirmed: Pair<BTreeSet<CopyName>>,
    /// True if an earlier mirror has held copies, and this one hasn't found them yet.
    is_inherited: Pair<bool>,
}

impl Guard {
    /// Continues with the [memory](Self::memory) of an earlier mirror.
    pub(crate) fn new([old, spine]: [bool; 2]) -> Self {
        Self { is_inherited: Pair { old, spine }, ..Self::default() }
    }

    /// For each side, whether copies are held there.
    pub(crate) fn memory(&self) -> [bool; 2] {
        SIDES.map(|side| self.is_inherited[side] || !self.held[side].is_empty())
    }

    pub(crate) fn holds(&self, side: Side, copy: &CopyName) -> bool {
        self.held[side].contains(copy)
    }

    /// Decides about all copies on a side that have lost their original. Returns those to remove.
    ///
    /// `is_complete` is false if a service couldn't be read, whose held copies are then missing in
    /// `vanished`.
    ///
    /// A held copy stays until its original returns or an operator confirms, even if other originals appear:
    /// a restored registry fills one instance after another.
    pub(crate) fn admit(
        &mut self,
        side: Side,
        vanished: BTreeSet<CopyName>,
        has_originals: bool,
        is_complete: bool,
    ) -> BTreeSet<CopyName> {
        let held = &mut self.held[side];
        let confirmed = &mut self.confirmed[side];
        held.retain(|copy| !is_complete || vanished.contains(copy));
        confirmed.retain(|copy| vanished.contains(copy));
        let are_all = !has_originals && vanished.len() - confirmed.len() >= HELD_COPIES_MIN;
        if self.is_inherited[side] || are_all {
            held.extend(&vanished - confirmed);
        }
        self.is_inherited[side] &= !is_complete;
        vanished.into_iter().filter(|copy| !held.contains(copy)).collect()
    }

    /// Id of the held removals, if there are any.
    pub(crate) fn plan(&self) -> Option<String> {
        let copies = SIDES.into_iter().flat_map(|side| self.held[side].iter().map(move |copy| (side, copy)));
        let mut names = copies.flat_map(|(side, copy)| [pair::name(side), &copy.node, &copy.id]).peekable();
        names.peek().is_some().then(|| short_id(names))
    }

    /// Releases the plan with this id.
    pub(crate) fn confirm(&mut self, id: &str) {
        if self.plan().as_deref() == Some(id) {
            self.confirmed = std::mem::take(&mut self.held);
        }
    }

    /// Description of the plan, for people. Empty without one.
    pub(crate) fn summary(&self) -> String {
        let describe = |side: Side| {
            let examples = self.held[side].iter().take(EXAMPLES);
            let examples: Vec<_> = examples.map(|copy| format!("{:?}", copy.id)).collect();
            let count = self.held[side].len();
            let noun = if count == 1 { "copy of an instance" } else { "copies of instances" };
            format!(
                "deletion of {count} {noun} in {}, such as {}: all instances of {} have vanished",
                pair::name(side),
                examples.join(", "),
                pair::name(side.other())
            )
        };
        let sides = SIDES.into_iter().filter(|side| !self.held[*side].is_empty());
        sides.map(describe).collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(id: char) -> CopyName {
        CopyName { service: "web".into(), node: "mirror-a".into(), id: id.into() }
    }

    /// Each letter is a copy in Spine. Returns those that are removed.
    fn admit(guard: &mut Guard, vanished: &str, has_originals: bool) -> String {
        let removed = guard.admit(Side::Spine, vanished.chars().map(copy).collect(), has_originals, true);
        removed.into_iter().map(|copy| copy.id).collect()
    }

    #[test]
    fn copies_are_held_only_if_all_of_several_vanish() {
        for (vanished, has_originals, removed) in
            [("abcdefghijkl", true, "abcdefghijkl"), ("a", false, "a"), ("ab", false, "")]
        {
            assert_eq!(admit(&mut Guard::default(), vanished, has_originals), removed);
        }
    }

    #[test]
    fn held_copies_wait_for_their_originals_or_a_confirmation() {
        let mut guard = Guard::default();
        assert_eq!(admit(&mut guard, "abc", false), "");
        let first = guard.plan().unwrap();
        assert_eq!(admit(&mut guard, "bcx", true), "x");
        assert_eq!(['a', 'b'].map(|id| guard.holds(Side::Spine, &copy(id))), [false, true]);
        assert_eq!(
            guard.summary(),
            "deletion of 2 copies of instances in Spine, such as \"b\", \"c\": all instances of the old \
             registry have vanished"
        );
        let mut guard = Guard::new(guard.memory());
        // After the restart, the first read of their service fails.
        guard.admit(Side::Spine, BTreeSet::new(), true, false);
        assert_eq!(admit(&mut guard, "bc", true), "");
        guard.confirm(&first);
        assert_eq!(admit(&mut guard, "bc", false), "");
        guard.confirm(&guard.plan().unwrap());
        // Confirmed copies don't count, so one more is the last instance.
        assert_eq!(admit(&mut guard, "bcd", false), "bcd");
        assert_eq!((guard.plan(), guard.memory()), (None, [false; 2]));
    }
}
