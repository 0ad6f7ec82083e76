//! Kubernetes' own programs with Spine: the move of `docs/etcd.md`, the sync, and the Helm chart. The tests need
//! root, and install the programs from conda-forge.

mod api;
mod chart;
mod cluster;
mod moving;
mod node;
mod ports;
mod sync;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use spine_tests::wait;

/// Time limit for a start of an API server on a loaded machine.
const SOON: Duration = Duration::from_mins(3);
/// Pause after a check that has failed. Checks start programs or read long pages, and would take a processor
/// from the programs that they wait for.
const CHECK_PAUSE: Duration = Duration::from_millis(300);

/// Waits for a condition that is costly to check.
fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let mut due = Instant::now();
    wait::until_true(what, SOON, || {
        if Instant::now() < due {
            return false;
        }
        let holds = condition();
        due = Instant::now() + CHECK_PAUSE;
        holds
    });
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}
