//! Stages of `cargo x ci`, and their order.
//!
//! Most tests with real servers spend much of their time waiting. So several run at once. All programs are
//! built before they begin, because a build would disturb them. The lints run beside them at idle priority.

use crate::{
    jepsen,
    programs::{self, Lane, Program},
    run::{
        Plan::{self, Parallel, Sequence},
        Stage,
    },
    stages::{self, part_of, staged},
    workspace::Workspace,
};

/// Text that ends each run.
pub(crate) fn left_out() -> String {
    format!(
        "These test programs have not run, nor have more faults, more seeds and `cargo x smoke`. CONTRIBUTING.md says when \
         to run them:
{}",
        programs::left_out().join("
")
    )
}

/// Stages that decide whether a change is accepted.
pub(crate) fn plan(workspace: &Workspace) -> Plan {
    Sequence(vec![stages::tests(workspace).into(), after_tests(workspace)])
}

/// All of them but `cargo test --workspace`.
pub(crate) fn after_tests(workspace: &Workspace) -> Plan {
    let tests = Sequence(vec![preparation(workspace), clients(workspace), faults(workspace)]);
    // The proof that a seed repeats runs alone: a seed that gets next to no processor time doesn't always
    // repeat.
    Sequence(vec![Parallel(vec![tests, background(workspace)]), lane(workspace, Lane::Simulation)])
}

/// All builds, beside what needs no compiler.
fn preparation(workspace: &Workspace) -> Plan {
    let builds = vec![stages::build_all(workspace), stages::build_previous_release(workspace)];
    // The Python client's tests wait for a registry that they simulate themselves.
    let others = Sequence(vec![
        stages::system().into(),
        stages::python(workspace).into(),
        stages::dependencies(workspace).into(),
    ]);
    Parallel(vec![builds.into(), others])
}

/// Stages that only compute. They get the processor time that the waiting tests leave.
fn background(workspace: &Workspace) -> Plan {
    // Cargo locks a target directory while it compiles, and each test program is started by cargo.
    let elsewhere = |lint: Stage| lint.with_variable("CARGO_TARGET_DIR", workspace.target.join("x/lints"));
    let mut stages: Vec<Stage> = stages::check(workspace).into_iter().map(elsewhere).collect();
    stages.extend([
        part_of(workspace, "embedding", &["a_program_compiles"]),
        stages::simulate(workspace, &["--seeds", "1..5"]),
        stages::simulate(workspace, &["--life", "--seeds", "1..3"]),
    ]);
    stages.into_iter().map(Stage::when_idle).collect::<Vec<_>>().into()
}

/// Third-party clients, tutorials and upgrades, in three lists of about the same time.
fn clients(workspace: &Workspace) -> Plan {
    let lanes = [Lane::Clients1, Lane::Clients2, Lane::Clients3];
    Parallel(lanes.map(|one| lane(workspace, one)).into())
}

/// Programs of a lane, one after another.
fn lane(workspace: &Workspace, lane: Lane) -> Plan {
    let stages = |program: &Program| match program.part_in_ci {
        [] => staged(workspace, &[program.name]),
        part => vec![part_of(workspace, program.name, part)],
    };
    lane.programs().flat_map(stages).collect::<Vec<_>>().into()
}

fn faults(workspace: &Workspace) -> Plan {
    Sequence(vec![
        Parallel(vec![lane(workspace, Lane::Faults1), lane(workspace, Lane::Faults2)]),
        lane(workspace, Lane::Alone),
        Parallel(vec![
            vec![jepsen::on_keys(workspace), jepsen::on_services(workspace)].into(),
            vec![jepsen::on_mesh(workspace), jepsen::on_hosts(workspace, 4)].into(),
        ]),
        jepsen::on_holders(workspace).into(),
        jepsen::on_tasks(workspace).into(),
    ])
}
