//! Assignment of checks to the servers that probe them.

use std::cmp::Reverse;

use crate::id::{CheckKey, NodeName};

/// Orders `members` by their preference for probing `check`. The first one that is alive probes it. The order
/// comes from rendezvous hashing: when a member is removed, only its own checks move, and they spread over
/// all remaining members.
pub fn ranking<'a>(check: &CheckKey, members: impl IntoIterator<Item = &'a NodeName>) -> Vec<&'a NodeName> {
    let mut ranked: Vec<_> = members
        .into_iter()
        .map(|member| {
            let mut hasher = xxhash_rust::xxh3::Xxh3::new();
            for part in [member.as_str(), check.node.as_str(), check.id.as_str()] {
                // The lengths distinguish ("a", "bc") from ("ab", "c").
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part.as_bytes());
            }
            Reverse((hasher.digest(), member))
        })
        .collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|Reverse((_, member))| member).collect()
}
