//! Order of the stages of `cargo x ci`.
//!
//! Most tests with real servers spend much of their time waiting. So several run at once, and the lints use the processor time
//! that they leave. All programs are built before they begin, because a build would disturb them.

use crate::run::Plan::{self, Idle, Parallel, Sequence};
use crate::stages::{self, CI_SEEDS, COMPAT, CRASHES, staged};
use crate::workspace::Workspace;

/// Stages that decide whether a change is accepted. `CONTRIBUTING.md` names the commands for the longer ones.
pub(crate) fn plan(workspace: &Workspace) -> Plan {
    let lints = Idle(Box::new(stages::check(workspace).into()));
    Sequence(vec![
        preparation(workspace),
        Parallel(vec![real_time_tests(workspace), lints]),
        // Alone: a seed that gets next to no processor time doesn't always repeat.
        stages::sim(workspace, CI_SEEDS).into(),
    ])
}

/// All builds, beside what needs no compiler.
fn preparation(workspace: &Workspace) -> Plan {
    let builds = Sequence(vec![
        stages::build_all(workspace).into(),
        stages::build_releases(workspace).into(),
        stages::embedding(workspace).into(),
    ]);
    // The Python client's tests wait for a registry that they simulate themselves.
    let others = Sequence(vec![stages::system().into(), stages::python(workspace).into()]);
    Parallel(vec![builds, others])
}

fn real_time_tests(workspace: &Workspace) -> Plan {
    let sequence = |tests: &[&str]| Plan::from(staged(workspace, tests));
    let [tutorials, libraries, tools] = COMPAT.map(sequence);
    let tutorials = Sequence(vec![tutorials, sequence(&["upgrade"])]);
    let services = Sequence(vec![
        stages::jepsen_on_services(workspace).into(),
        stages::jepsen_itself(workspace).into(),
    ]);
    Sequence(vec![
        // Many of these tests measure times of a second or less.
        stages::tests(workspace).into(),
        Parallel(vec![tutorials, libraries, tools]),
        Parallel(CRASHES.map(sequence).into()),
        // It measures elections.
        sequence(&["failover"]),
        Parallel(vec![stages::jepsen_on_keys(workspace, "12s").into(), services]),
    ])
}
