//! One value for each of the two registries.

use std::ops::{Index, IndexMut};

use spine_core::mirror::Side;

/// Both sides.
pub(crate) const SIDES: [Side; 2] = [Side::Old, Side::Spine];

/// One value for each side.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pair<T> {
    pub(crate) old: T,
    pub(crate) spine: T,
}

impl<T> Index<Side> for Pair<T> {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        match side {
            Side::Old => &self.old,
            Side::Spine => &self.spine,
        }
    }
}

impl<T> IndexMut<Side> for Pair<T> {
    fn index_mut(&mut self, side: Side) -> &mut T {
        match side {
            Side::Old => &mut self.old,
            Side::Spine => &mut self.spine,
        }
    }
}

/// Name of a side in messages.
pub(crate) const fn name(side: Side) -> &'static str {
    match side {
        Side::Old => "the old registry",
        Side::Spine => "Spine",
    }
}
