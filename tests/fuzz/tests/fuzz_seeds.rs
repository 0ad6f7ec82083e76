//! Each fuzz target on its seeds.

use spine_fuzz::TARGETS;

/// A target whose seeds are refused has lost its way past a checksum, or its seeds are outdated.
#[test]
fn each_target_accepts_most_of_its_seeds() {
    for target in TARGETS {
        let seeds = (target.seeds)();
        let accepted = seeds.iter().filter(|seed| (target.run)(seed)).count();
        assert!(2 * accepted > seeds.len(), "{}: {accepted} of {}", target.name, seeds.len());
        assert!(!(target.run)(b"\xff"), "{} accepts anything", target.name);
    }
}
