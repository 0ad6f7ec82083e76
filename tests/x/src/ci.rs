//! Stages of `cargo x ci`, and their order.
//!
//! Most tests with real servers spend much of their time waiting. So several run at once. All programs are
//! built before they begin, because a build would disturb them. The lints run beside them at idle priority.

use crate::{
    breaks, lints,
    programs::{LOG, Lane, Program},
    run::{
        Plan::{self, Parallel, Sequence},
        Stage,
    },
    selection::Selection,
    stages::{self, part_of, staged},
    workspace::Workspace,
};

/// Stages that decide whether a change is accepted.
pub(crate) fn plan(workspace: &Workspace, selection: &Selection) -> Plan {
    Sequence(vec![stages::tests(workspace, &["--workspace"]).into(), after_tests(workspace, selection)])
}

/// All of them but `cargo test --workspace`.
pub(crate) fn after_tests(workspace: &Workspace, selection: &Selection) -> Plan {
    with_lints(workspace, selection, Vec::new())
}

/// Every test program whole, one after another. `faults` and `memory` judge their bounds on optimized servers.
pub(crate) fn everything(workspace: &Workspace) -> Result<Plan, String> {
    let commands = [
        vec![stages::system()],
        lints::all(workspace),
        stages::test(workspace),
        stages::python(workspace),
        stages::compat(workspace),
        stages::upgrade(workspace),
        stages::faults(workspace),
        vec![stages::memory(workspace)],
        stages::sim(workspace),
        breaks::stages(workspace, &[])?,
        stages::bench_smoke(workspace),
        stages::outside(workspace),
    ];
    Ok(Sequence(commands.map(Plan::from).into()))
}

/// The quick lints, the stages `first`, and then the selected tests. Beside them run the lints that compile, and other
/// stages that only compute. These get the processor time that the tests leave.
pub(crate) fn with_lints(workspace: &Workspace, selection: &Selection, first: Vec<Stage>) -> Plan {
    let mut background = vec![lints::go(workspace)];
    background.extend(lane(workspace, selection, Lane::Background));
    if selection.covers(LOG) || selection.covers(&["node/core/src", "node/registry/src", "tests/src/sim"]) {
        background.push(stages::simulate(workspace, &["--seeds", "1..5"]));
        background.push(stages::simulate(workspace, &["--life", "--seeds", "1..3"]));
    }
    let idle = |stages: Vec<Stage>| Plan::from(stages.into_iter().map(Stage::when_idle).collect::<Vec<_>>());
    let lanes =
        |lanes: &[Lane]| Parallel(lanes.iter().map(|one| lane(workspace, selection, *one).into()).collect());
    let selected = Sequence(vec![
        preparation(workspace, selection),
        lanes(&[Lane::Clients1, Lane::Clients2, Lane::Clients3]),
        lanes(&[Lane::Faults1, Lane::Faults2]),
        lanes(&[Lane::Alone]),
        harness(workspace, selection),
    ]);
    // `first` builds the simulation. A build at idle priority would hold cargo's lock, and so delay the tests.
    let tests = Sequence(vec![first.into(), Parallel(vec![selected, idle(background)])]);
    // The proof that a seed repeats runs alone: a seed that gets next to no processor time doesn't always
    // repeat.
    Sequence(vec![
        stages::system().into(),
        lints::quick(workspace).into(),
        Parallel(vec![tests, idle(lints::rust(workspace))]),
        lanes(&[Lane::Simulation]),
    ])
}

/// All builds, beside what needs no compiler.
fn preparation(workspace: &Workspace, selection: &Selection) -> Plan {
    let names = || selection.programs().map(|program| program.name);
    let mut builds = vec![stages::build_tests(workspace, names())];
    if names().any(|name| name == "upgrade") {
        builds.push(stages::build_previous_release(workspace));
    }
    let mut others = Vec::new();
    let mut afterwards = Vec::new();
    if selection.covers(&["client/python/", "docs/getting-started.md", "node/dialects/consul/src"]) {
        // These wait for a registry that they simulate themselves.
        others.push(stages::pytest(workspace, "tests"));
        afterwards.push(stages::pytest(workspace, "tests/live"));
    }
    Sequence(vec![Parallel(vec![builds.into(), others.into()]), afterwards.into()])
}

/// Stages for the programs of a lane.
fn lane(workspace: &Workspace, selection: &Selection, lane: Lane) -> Vec<Stage> {
    let stages = |program: &Program| match program.part_in_ci {
        [] => staged(workspace, &[program.name]),
        part => vec![part_of(workspace, program.name, part)],
    };
    selection.programs().filter(|program| program.lane == Some(lane)).flat_map(stages).collect()
}

/// The selected short runs of the harness in `jepsen/`.
fn harness(workspace: &Workspace, selection: &Selection) -> Plan {
    selection.short_runs().map(|run| (run.stage)(workspace)).collect::<Vec<_>>().into()
}
