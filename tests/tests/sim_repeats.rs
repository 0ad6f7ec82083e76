//! Repeatable simulations: the same seed gives the same trace in two processes, and another seed gives
//! another trace.
//!
//! Run by `cargo x sim`, which builds with `--cfg tokio_unstable`.

use std::{process::Command, thread};

use spine_tests::spine_process::example;

/// Output of a simulation of the whole node in a process of its own, without its processor time.
fn simulate(seed: u64, more: &[&str]) -> String {
    let mut sim = Command::new(example("sim"));
    sim.args(["--seed", &seed.to_string(), "--seconds", "40"]).args(more);
    let run = sim.output().unwrap();
    let printed = String::from_utf8(run.stdout).unwrap();
    assert!(run.status.success(), "{sim:?}: {printed}{}", String::from_utf8_lossy(&run.stderr));
    let (told, _cost) = printed.split_once("; cost ").unwrap();
    told.to_owned()
}

/// Simulates a seed in two processes at once, and compares their output.
fn assert_repeats(seed: u64, more: &[&str]) {
    thread::scope(|scope| {
        let other = scope.spawn(|| simulate(seed, more));
        assert_eq!(simulate(seed, more), other.join().unwrap(), "seed {seed} went two ways");
    });
}

#[test]
fn another_seed_goes_another_way() {
    assert_ne!(simulate(1, &["--nodes", "3"]), simulate(2, &["--nodes", "3"]));
}

#[test]
fn the_same_seed_repeats_with_three_servers() {
    assert_repeats(2, &["--nodes", "3"]);
}

#[test]
fn the_same_seed_repeats_with_any_number_of_servers() {
    for (seed, nodes) in [(1, "1"), (3, "3"), (4, "5")] {
        assert_repeats(seed, &["--nodes", nodes]);
    }
}

#[test]
fn the_same_seed_repeats_while_members_come_and_go() {
    for seed in [1, 2] {
        assert_repeats(seed, &["--life"]);
    }
}
