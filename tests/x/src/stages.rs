//! Stages of each command of `cargo x`, with one function for each, in the order of the table in `main.rs`.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

use spine_x::{cache, cargo::cargo};

use crate::{debian, install, jepsen, programs::Suite, run::Stage, workspace::Workspace};

/// Formatting, lints and documentation, each with warnings as errors.
///
/// Warnings are no errors in other builds, so that unfinished work compiles.
pub(crate) fn check(workspace: &Workspace) -> Vec<Stage> {
    let clippy = |targets: &[&str]| {
        let mut clippy = in_root(workspace, ["clippy", "--workspace", "--keep-going"]);
        clippy.args(targets).args(["--", "-D", "warnings"]);
        clippy
    };
    // A build of the workspace has all features of the client.
    let mut fewest = in_root(workspace, ["clippy", "-p", "spine-client", "-p", "spine-proto"]);
    fewest.args(["--no-default-features", "--", "-D", "warnings"]);
    let mut doc = in_root(workspace, ["doc", "--workspace", "--no-deps"]);
    doc.env("RUSTDOCFLAGS", "-D warnings");
    vec![
        Stage::tool("fmt", in_root(workspace, ["fmt", "--all", "--check"])),
        Stage::tool("clippy", clippy(&["--all-targets"])),
        // `--all-targets` omits targets with `test = false`, also beside `--test`.
        Stage::tool("clippy of the other test programs", clippy(&["--test", "*"])),
        Stage::tool("clippy of the client's fewest features", fewest),
        Stage::tool("doc", doc),
    ]
}

/// Licences, sources and bans of third-party crates. Advisories are left out: they need a database from the
/// internet.
pub(crate) fn dependencies(workspace: &Workspace) -> Stage {
    let root = workspace.root.clone();
    Stage::prepared("cargo deny", move || {
        let program = cache::conda_program("cargo-deny", "0.19.0").map_err(|error| error.to_string())?;
        let mut deny = Command::new(program);
        deny.args(["--locked", "check", "licenses", "sources", "bans"]).current_dir(root);
        Ok(deny)
    })
}

/// Every Rust test that needs no privilege.
pub(crate) fn test(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![tests(workspace)];
    stages.extend(staged(workspace, &Suite::Test.programs()));
    stages
}

/// The manual's Rust programs, as a reader builds them.
pub(crate) fn outside(workspace: &Workspace) -> Vec<Stage> {
    let mut stages = vec![programs(workspace)];
    stages.extend(staged(workspace, &Suite::Outside.programs()));
    stages
}

pub(crate) fn tests(workspace: &Workspace) -> Stage {
    let test = in_root(workspace, ["test", "--workspace", "--no-fail-fast"]);
    Stage::tests("cargo test", test)
}

/// Tests of the Python client, including its wheel, and a check of its types, in an environment in the target
/// directory.
pub(crate) fn python(workspace: &Workspace) -> Vec<Stage> {
    let package = workspace.root.join("client/python");
    let environment = workspace.target.join("x/python");
    let run = move |arguments: &[&str]| {
        let mut python = Command::new(install::python_package(&environment, &package)?);
        // No bytecode beside the sources, so that the checkout doesn't change.
        python.arg("-B").args(arguments).current_dir(&package);
        Ok(python)
    };
    let types = workspace.target.join("x/mypy");
    vec![
        Stage::prepared_tests("client/python", {
            let run = run.clone();
            move || run(&["-m", "pytest", "-q"])
        }),
        Stage::prepared("client/python, types", move || {
            let mut mypy = run(&["-m", "mypy"])?;
            mypy.arg("--cache-dir").arg(types);
            Ok(mypy)
        }),
    ]
}

/// Builds the programs that the stages below run: `spine`, and the harness in `jepsen/`.
fn programs(workspace: &Workspace) -> Stage {
    Stage::tool("build", in_root(workspace, ["build", "--workspace", "--bins"]))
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

/// Kills, partitions and power cuts. They mount loop devices and cut their power, which needs root.
pub(crate) fn faults(workspace: &Workspace) -> Vec<Stage> {
    let mut breakdowns = stage_tests(workspace, &Suite::Faults.programs());
    breakdowns.env("SPINE_ROUNDS", "5");
    let mut stages = vec![programs(workspace), Stage::tests("faults", breakdowns)];
    stages.extend(jepsen::faults(workspace));
    stages
}

/// Full servers under a watchdog of their memory. The test builds the release binary, unless `SPINE_BIN` names
/// another.
pub(crate) fn memory(workspace: &Workspace) -> Stage {
    let mut run = in_root(workspace, ["test", "--release", "--workspace"]);
    run.args(Suite::Memory.programs().iter().flat_map(|test| ["--test", test]));
    run.args(["--", "--nocapture", "--skip", "short_case"]);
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

/// Measurements of servers, on the release build.
pub(crate) fn bench(workspace: &Workspace, arguments: &[String]) -> Vec<Stage> {
    let mut run = in_root(workspace, ["run", "--release", "--example", "bench", "--"]);
    run.args(arguments).env("SPINE_BIN", workspace.target.join("release/spine"));
    let mut build = in_root(workspace, ["build", "--release", "--bin", "spine"]);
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
        run.env("SPINE_BIN", binary(&workspace.target));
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

/// Builds every test program, and the programs and examples that tests run.
pub(crate) fn build_all(workspace: &Workspace) -> Stage {
    let mut build = in_root(workspace, ["build", "--workspace", "--bins"]);
    // `--tests` omits targets with `test = false`.
    build.args(["--test", "*", "--example", "sim", "--example", "secure_node"]);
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
    run.env("SPINE_BIN", binary(&workspace.target));
    run
}

fn binary(target: &Path) -> PathBuf {
    target.join("debug/spine")
}

pub(crate) fn in_root<const N: usize>(workspace: &Workspace, arguments: [&str; N]) -> Command {
    let mut command = cargo();
    command.args(arguments).current_dir(&workspace.root);
    command
}
