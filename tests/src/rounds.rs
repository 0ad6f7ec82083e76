//! Length of tests that repeat a fault or a search.

use std::{env, ops::Range};

/// Number of rounds that each of these tests plays: 1, unless `SPINE_ROUNDS` is set.
///
/// # Panics
/// `SPINE_ROUNDS` isn't a number.
pub fn rounds() -> u32 {
    env::var("SPINE_ROUNDS").map_or(1, |text| text.parse().expect("SPINE_ROUNDS must be a number"))
}

/// Seeds that a search runs: the first, unless `SPINE_SEEDS` is set.
///
/// # Panics
/// `SPINE_SEEDS` isn't a range with a seed in it.
pub fn seeds() -> Range<u64> {
    let given = env::var("SPINE_SEEDS").unwrap_or_else(|_| "1..2".into());
    let ends = given.split_once("..");
    let seeds = ends.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    seeds.filter(|seeds| !seeds.is_empty()).expect("SPINE_SEEDS is a range such as 1..20")
}
