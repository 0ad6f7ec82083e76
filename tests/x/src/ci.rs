//! Order of the stages of `cargo x ci`.
//!
//! Most tests with real servers spend their time waiting, so several run at once, and the simulation uses the processor time
//! that they leave. Everything is compiled before they begin: a compiler would disturb them, and its lock would keep cargo
//! from starting them.

use crate::run::Plan::{self, Idle, Parallel, Sequence};
use crate::stages::{self, CI_SEEDS, COMPAT, CRASHES, TIMED_FAULTS, staged};
use crate::workspace::Workspace;

/// All stages, with one round of each fault and fewer seeds. The measurements are only checked for errors.
pub(crate) fn plan(workspace: &Workspace) -> Plan {
    // The simulation has a clock of its own, and doesn't use the disk.
    let simulation = Idle(Box::new(stages::sim(workspace, CI_SEEDS).into()));
    Sequence(vec![
        preparation(workspace),
        Parallel(vec![real_time_tests(workspace), simulation]),
    ])
}

/// Everything that compiles, beside what needs no compiler.
fn preparation(workspace: &Workspace) -> Plan {
    let compilers = Sequence(vec![
        stages::build_all(workspace).into(),
        stages::build_releases(workspace).into(),
        stages::embedding(workspace).into(),
        stages::check(workspace).into(),
    ]);
    // The Python client's tests wait for a registry that they simulate themselves.
    let others = Sequence(vec![stages::system().into(), stages::python(workspace).into()]);
    Parallel(vec![compilers, others])
}

fn real_time_tests(workspace: &Workspace) -> Plan {
    let sequence = |tests: &[&str]| Plan::from(staged(workspace, tests));
    let [waiting, clients, tools] = COMPAT.map(sequence);
    Sequence(vec![
        // Many of these tests measure times of a second or less.
        stages::tests(workspace).into(),
        Parallel(vec![
            waiting,
            clients,
            Sequence(vec![sequence(&["upgrade"]), tools]),
        ]),
        Parallel(CRASHES.map(sequence).into()),
        sequence(TIMED_FAULTS),
        // The harness has time limits of seconds.
        Parallel(vec![
            stages::jepsen_on_keys(workspace, "12s").into(),
            stages::jepsen_on_services(workspace).into(),
        ]),
        stages::bench_smoke(workspace).into(),
    ])
}
