//! Stages of `cargo x ci`, and their order.
//!
//! Most tests with real servers spend much of their time waiting. So several run at once, and the lints use the processor time
//! that they leave. All programs are built before they begin, because a build would disturb them.

use crate::{
    programs::{Lane, Program},
    run::Plan::{self, Idle, Parallel, Sequence},
    stages::{self, GOVERNED_KEYS, part_of, staged},
    workspace::Workspace,
};

/// Tests that don't fit into CI's time. Each run ends with this text.
pub(crate) const LEFT_OUT: &str = "\
These tests have not run. CONTRIBUTING.md says when to run them:
  cargo x compat   the web page in a browser, the packages, libraries for etcd, Patroni
  cargo x faults   changes of members under load, slow disks, an overloaded machine, more faults
  cargo x sim      more seeds
  cargo x smoke    the measurements";

/// Stages that decide whether a change is accepted.
pub(crate) fn plan(workspace: &Workspace) -> Plan {
    let lints = Idle(Box::new(stages::check(workspace).into()));
    Sequence(vec![
        preparation(workspace),
        // Many of these tests measure times of a second or less.
        Parallel(vec![stages::tests(workspace).into(), lints]),
        clients(workspace),
        faults(workspace),
        simulation(workspace),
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

/// Third-party clients, tutorials and upgrades, in three lists of about the same time.
fn clients(workspace: &Workspace) -> Plan {
    let lanes = [Lane::Clients1, Lane::Clients2, Lane::Clients3];
    Parallel(lanes.map(|one| lane(workspace, one)).into())
}

/// Programs of a lane, one after another.
fn lane(workspace: &Workspace, lane: Lane) -> Plan {
    let stages = |program: &Program| match program.skipped_in_ci {
        [] => staged(workspace, &[program.name]),
        skipped => {
            let selection: Vec<_> = skipped.iter().flat_map(|module| ["--skip", module]).collect();
            vec![part_of(workspace, program.name, &selection)]
        }
    };
    lane.programs().flat_map(stages).collect::<Vec<_>>().into()
}

fn faults(workspace: &Workspace) -> Plan {
    // The time is enough for one fault of each kind, whatever the seed.
    let keys = stages::jepsen(workspace, "kill,pause,partition,power_cut", GOVERNED_KEYS, "40s");
    Sequence(vec![
        Parallel(vec![lane(workspace, Lane::Faults1), lane(workspace, Lane::Faults2)]),
        lane(workspace, Lane::Alone),
        Parallel(vec![
            vec![keys, stages::jepsen_on_services(workspace)].into(),
            stages::jepsen_on_mesh(workspace).into(),
        ]),
    ])
}

/// It runs alone: a seed that gets next to no processor time doesn't always repeat.
fn simulation(workspace: &Workspace) -> Plan {
    Plan::from(vec![
        part_of(workspace, "sim_repeats", &["three_servers"]),
        stages::simulate(workspace, &["--seeds", "1..5"]),
        stages::simulate(workspace, &["--life", "--seeds", "1..3"]),
    ])
}
