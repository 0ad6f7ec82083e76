//! Memory of grants whose signatures are wrong.

use std::collections::HashSet;

use spine_core::Index;

use crate::{cache::TokenHash, limits};

/// Texts of forged grants, by their hashes, so that a client that repeats one costs no further check of its
/// signatures.
///
/// Another key may be registered later, so the memory is empty again after each change of the governance.
#[derive(Debug, Default)]
pub(crate) struct ForgedGrants {
    /// Governance revision at which the grants were checked.
    revision: Index,
    hashes: HashSet<TokenHash>,
}

impl ForgedGrants {
    /// True if the text was found to be forged at this governance revision.
    pub(crate) fn contains(&self, hash: &TokenHash, revision: Index) -> bool {
        self.revision == revision && self.hashes.contains(hash)
    }

    /// Remembers a text. Forgets all others if there are too many.
    pub(crate) fn insert(&mut self, hash: TokenHash, revision: Index) {
        if self.revision != revision || self.hashes.len() >= limits::FORGED_GRANTS_MAX {
            self.hashes.clear();
            self.revision = revision;
        }
        self.hashes.insert(hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_bounded_and_ends_with_the_revision() {
        let mut forged = ForgedGrants::default();
        let hash = |number: usize| {
            let mut hash = [0; 32];
            hash[..8].copy_from_slice(&number.to_le_bytes());
            hash
        };
        for number in 0..=limits::FORGED_GRANTS_MAX {
            forged.insert(hash(number), Index(7));
            assert!(forged.contains(&hash(number), Index(7)));
            assert!(forged.hashes.len() <= limits::FORGED_GRANTS_MAX);
        }
        assert!(!forged.contains(&hash(0), Index(7)), "the others were forgotten");
        let last = hash(limits::FORGED_GRANTS_MAX);
        assert!(!forged.contains(&last, Index(8)), "another key may fit");
        forged.insert(hash(0), Index(8));
        assert!(!forged.contains(&last, Index(8)));
    }
}
