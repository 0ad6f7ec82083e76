//! A careless program, whose servers are paused, killed and restarted.
//!
//! The program cancels calls, leaves watches unread, drops guards on other threads, and blocks and replaces its
//! runtime. One of three servers fails at a time, so a quorum stays. [`journal::Invariant`] lists what must hold.
//!
//! `SPINE_SEEDS=2..30` chooses the seeds. A seed decides the faults and the choices of each task, but not their
//! timing, so a failure may need several runs to repeat.

mod calls;
mod dice;
mod faults;
mod journal;
mod locks;
mod probes;
mod program;
mod resources;
mod watches;
mod witness;

use std::{sync::Arc, thread, time::Duration};

use spine_testbed::wait;
use spine_tests::rounds::seeds;

use self::{
    dice::Dice,
    faults::Servers,
    journal::{Invariant, Journal},
    program::Program,
    resources::Resources,
    witness::Witness,
};

/// Longest time that the program goes on after the faults, until it has done enough.
const ENOUGH_WITHIN: Duration = Duration::from_mins(1);

/// This is the only test of its program, because it counts the threads and descriptors of the process.
#[test]
fn a_careless_program_comes_to_no_harm() {
    let failed: Vec<u64> = seeds().filter(|seed| !passes(*seed)).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}; SPINE_SEEDS=A..B runs some again");
}

fn passes(seed: u64) -> bool {
    let place = tempfile::tempdir().unwrap();
    let mut dice = Dice::new(seed);
    let mut servers = Servers::start(place.path());
    let steady = program::runtime(1);
    let before = Resources::at_rest(&steady, &servers.addresses());

    let journal = Arc::new(Journal::new());
    let witness = Arc::new(Witness::new(servers.http()));
    let program = steady.block_on(Program::new(&servers.addresses(), &journal, &witness, &mut dice));
    thread::scope(|scope| {
        // Also after a panic, the threads must end.
        let _stop = scopeguard::guard((), |()| witness.stop());
        scope.spawn(|| witness.run());
        scope.spawn(|| program.places.audit(&witness, &journal));
        let (program, steady, habits) = (&program, &steady, dice.fork());
        let running = scope.spawn(move || program.run(steady, habits));
        let stop_program = scopeguard::guard((), |()| program.stop());
        servers.play(&mut dice, &witness, &journal);
        wait::until_true(ENOUGH_WITHIN, || journal.lacks(witness.now()).is_empty());
        drop(stop_program);
        running.join().unwrap();
        steady.block_on(program.check_end());
    });
    thread::spawn(move || drop(program)).join().unwrap();
    if let Err(after) = before.await_return(&steady) {
        journal.violate(Invariant::ResourcesReturn, format!("{before:?} have become {after:?}"));
    }
    for lack in journal.lacks(witness.now()) {
        journal.violate(Invariant::NotVoid, lack);
    }
    println!("seed {seed}: {:.1?} available, {}", witness.now(), journal.report());
    journal.has_passed()
}
