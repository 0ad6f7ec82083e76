//! Each fuzz target on its seeds.

use spine_fuzz::TARGETS;

/// If the seeds of a target are refused, they are outdated, or the target computes a wrong checksum.
#[test]
fn each_target_accepts_most_of_its_seeds() {
    for target in TARGETS {
        let seeds = (target.seeds)();
        let accepted = seeds.iter().filter(|seed| (target.run)(seed)).count();
        assert!(2 * accepted > seeds.len(), "{}: {accepted} of {}", target.name, seeds.len());
        assert!(!(target.run)(b"\xff"), "{} accepts anything", target.name);
    }
}
