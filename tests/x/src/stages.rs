//! Stages of each command of `cargo x`, with one function for each, in the order of the table in `main.rs`.

use std::{ffi::OsStr, num::NonZero, process::Command, thread};

use spine_x::cargo::cargo;

use crate::{
    debian, install, jepsen,
    programs::Suite,
    run::Stage,
    workspace::{Profile, Workspace},
};

/// Every Rust test that needs no privilege.
pub(crate) fn test(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![tests(workspace, &["--workspace"])];
    stages.extend(staged(workspace, &Suite::Test.programs()));
    stages
}

/// The manual's Rust programs, as a reader builds them.
pub(crate) fn outside(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![programs(workspace)];
    stages.extend(staged(workspace, &Suite::Outside.programs()));
    stages
}

/// `cargo test` for the packages that these arguments select.
pub(crate) fn tests(workspace: &Workspace, packages: &[impl AsRef<OsStr>]) -> Stage {
    let mut test = in_root(workspace, ["test", "--no-fail-fast"]);
    // Many tests wait for timeouts and elections, so two run on each processor.
    let threads = 2 * thread::available_parallelism().map_or(1, NonZero::get);
    test.args(packages).env("RUST_TEST_THREADS", threads.to_string());
    Stage::tests("cargo test", test)
}

/// Tests of the Python client, including its wheel: against a registry that they simulate, and against servers.
pub(crate) fn python(workspace: &Workspace) -> Vec<Stage> {
    vec![pytest(workspace, "tests"), programs(workspace), pytest(workspace, "tests/live")]
}

/// Tests in a folder of the Python client.
pub(crate) fn pytest(workspace: &Workspace, folder: &'static str) -> Stage {
    let workspace = workspace.clone();
    Stage::prepared_tests(format!("client/python/{folder}"), move || {
        let mut pytest = python_module(&workspace, "pytest")?;
        pytest.args(["-q", folder]).env("SPINE_BIN", workspace.binary("spine"));
        Ok(pytest)
    })
}

/// Command that runs a module in the folder of the Python client. Its environment is in the target directory.
pub(crate) fn python_module(workspace: &Workspace, module: &str) -> Result<Command, String> {
    let package = workspace.root.join("client/python");
    let mut python = Command::new(install::python_package(&workspace.target.join("x/python"), &package)?);
    // No bytecode beside the sources, so that the checkout doesn't change.
    python.args(["-B", "-m", module]).current_dir(package);
    Ok(python)
}

/// Builds the programs that the stages below run: `spine`, and the harness in `jepsen/`.
fn programs(workspace: &Workspace) -> Stage {
    Stage::tool("build", build_programs(workspace))
}

pub(crate) fn build_programs(workspace: &Workspace) -> Command {
    in_root(workspace, ["build", "--workspace", "--bins", "--profile", workspace.profile.name()])
}

/// Installs the system packages that the stages below need.
pub(crate) fn system() -> Stage {
    Stage::prepared("system packages", debian::packages)
}

/// Unmodified third-party clients, both tutorials, the demo and the packages.
pub(crate) fn compat(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![system(), programs(workspace)];
    stages.extend(staged(workspace, &Suite::Compat.programs()));
    stages
}

/// Upgrades of servers of earlier releases, with the data that they have written.
pub(crate) fn upgrade(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![programs(workspace)];
    stages.extend(staged(workspace, &Suite::Upgrade.programs()));
    // This test needs the machines of that program.
    stages.push(part_of(workspace, "secure_cluster", &["upgrade::"]));
    stages
}

/// Kills, partitions and power cuts of optimized servers. They mount loop devices, which needs root.
pub(crate) fn faults(workspace: &Workspace) -> Vec<Stage> {
    let workspace = &workspace.with_profile(Profile::Optimized);
    let mut breakdowns = stage_tests(workspace, &Suite::Faults.programs());
    breakdowns.env("SPINE_ROUNDS", "5");
    let mut stages = vec![system(), programs(workspace), Stage::tests("faults", breakdowns)];
    stages.extend(jepsen::faults(workspace));
    stages
}

/// Full servers under a watchdog of their memory. The test builds an optimized binary, unless `SPINE_BIN` names
/// another.
pub(crate) fn memory(workspace: &Workspace) -> Stage {
    let mut run = in_root(workspace, ["test", "--workspace", "--profile", Profile::Optimized.name()]);
    run.args(Suite::Memory.programs().iter().flat_map(|test| ["--test", test]));
    run.args(["--", "--nocapture", "--test-threads=1"]);
    Stage::tests("memory", run)
}

/// The simulation, and the proof that it repeats.
///
/// It isn't optimized: that would take longer to build than the seeds take to run.
pub(crate) fn sim(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = staged(workspace, &Suite::Sim.programs());
    // The last seeds of each list once found a defect (the clock of a deposed leader, entries that a failed
    // log never held, members that had all moved, a simulated server that started twice, a checker that read
    // a restarted server too early) or didn't count.
    stages.extend([
        simulate(workspace, &["--seeds", "1..101,108,200,890,968,11068"]),
        simulate(workspace, &["--life", "--seeds", "1..41,531,576,34787"]),
    ]);
    stages
}

/// Simulation of the seeds in these arguments. With `--release` among them it is optimized, which pays off for
/// thousands of seeds.
pub(crate) fn simulate(workspace: &Workspace, arguments: &[impl AsRef<OsStr>]) -> Stage {
    let (for_cargo, for_sim): (Vec<_>, Vec<_>) =
        arguments.iter().partition(|argument| argument.as_ref() == "--release");
    let mut run = in_root(workspace, ["run", "--example", "sim"]);
    run.args(for_cargo).arg("--").args(for_sim);
    Stage::tool("sim", run)
}

/// Measurements of servers.
pub(crate) fn bench(workspace: &Workspace, arguments: &[String]) -> Vec<Stage> {
    let profile = workspace.profile.name();
    let mut run = in_root(workspace, ["run", "--profile", profile, "--example", "bench", "--"]);
    run.args(arguments).env("SPINE_BIN", workspace.binary("spine"));
    let mut build = in_root(workspace, ["build", "--profile", profile, "--bin", "spine"]);
    vec![Stage::prepared("bench", move || {
        install::must(&mut build)?;
        Ok(run)
    })]
}

/// Check that the measurements work at all, on the debug build.
pub(crate) fn bench_smoke(workspace: &Workspace) -> Vec<Stage> {
    let smoke = |name: &str, arguments: &[&str]| {
        let mut run = in_root(workspace, ["run", "--example", "bench", "--"]);
        run.args(arguments).arg("--smoke");
        run.env("SPINE_BIN", workspace.binary("spine"));
        Stage::tool(name, run)
    };
    vec![
        programs(workspace),
        smoke("bench --watchers, for errors", &["--watchers"]),
        smoke("bench --scale, for errors", &["--scale"]),
        smoke(
            "bench --fleet, for errors",
            &["--fleet", "--ttl-checks", "--then", "kill,starve,floods,broadcast"],
        ),
        smoke("bench --change, for errors", &["--change"]),
        smoke("bench --mesh, for errors", &["--mesh"]),
        smoke("bench --consul, for errors", &["--consul"]),
        smoke("bench --etcd, for errors", &["--etcd"]),
    ]
}

/// Builds these test programs, and the programs and examples that tests run.
pub(crate) fn build_tests<'a>(workspace: &Workspace, tests: impl Iterator<Item = &'a str>) -> Stage {
    let mut build = build_programs(workspace);
    build.args(tests.flat_map(|test| ["--test", test]));
    build.args(["--example", "sim", "--example", "secure_node"]);
    build.args(["--example", "front", "--example", "back"]);
    Stage::tool("build", build)
}

/// Builds the newest earlier release, unless it was built before.
pub(crate) fn build_previous_release(workspace: &Workspace) -> Stage {
    let mut build = stage_tests(workspace, &["upgrade"]);
    build.args(["--", "--exact", "the_previous_release_builds"]);
    Stage::tool("build the previous release", build)
}

/// One stage for each of these test programs, which use the built binary.
pub(crate) fn staged(workspace: &Workspace, tests: &[&str]) -> Vec<Stage> {
    let stage = |test: &&str| Stage::tests(*test, stage_tests(workspace, &[test]));
    tests.iter().map(stage).collect()
}

/// Stage for those tests of a program that these arguments of the test runner select.
pub(crate) fn part_of(workspace: &Workspace, test: &str, selection: &[&str]) -> Stage {
    let mut run = stage_tests(workspace, &[test]);
    run.arg("--").args(selection);
    Stage::tests(format!("{test}, in part"), run)
}

fn stage_tests(workspace: &Workspace, tests: &[&str]) -> Command {
    let mut run = in_root(workspace, ["test", "--workspace", "--no-fail-fast"]);
    run.args(tests.iter().flat_map(|test| ["--test", test]));
    run.env("SPINE_BIN", workspace.binary("spine"));
    run
}

pub(crate) fn in_root<const N: usize>(workspace: &Workspace, arguments: [&str; N]) -> Command {
    let mut command = cargo();
    command.args(arguments).current_dir(&workspace.root);
    command
}
