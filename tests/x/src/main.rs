//! `cargo x`: all checks and tests of the repository, as one program instead of shell scripts.
//!
//! | command | runs |
//! |---|---|
//! | `cargo x changed [BASE]` | the lints, and the tests that the changes since `BASE` or `main` can affect |
//! | `cargo x check` | formatting, clippy and rustdoc, each with warnings as errors |
//! | `cargo x lint` | the same, and the linters of Python, shell, Go, JavaScript, workflows and dependencies |
//! | `cargo x test` | `cargo test --workspace`: offline, unprivileged; and a program outside the workspace |
//! | `cargo x outside` | the manual's Rust programs in new crates, from the last commit and on the newest dependencies |
//! | `cargo x python` | the tests of `client/python` in an environment of their own |
//! | `cargo x compat` | unmodified third-party clients, both tutorials and the demo, against the built binary |
//! | `cargo x upgrade` | clusters of earlier releases, built from the history, upgraded under load |
//! | `cargo x faults` | kills, partitions and power cuts of optimized servers (root: namespaces, loop devices) |
//! | `cargo x memory` | full servers under a watchdog of their memory, on an optimized build; `tests/tests/memory/main.rs` has its variables |
//! | `cargo x jepsen [--release] ARGUMENT…` | a command of the harness in `jepsen/`, such as `matrix`, on an optimized build (root) |
//! | `cargo x sim` | seeds of the node's simulation, and the proof that a seed repeats |
//! | `cargo x sim [--release] [--life] --seed N [--trace]`, `--seeds A..B` | one seed, or many; `tests/src/sim/options.rs` has all options |
//! | `cargo x sim --breaks [NAME…]` | whether it finds the defects planted in `tests/sim/breaks`, built one after another |
//! | `cargo x fuzz [TARGET…] [--time 10m]` | the targets of `tests/fuzz` under libFuzzer, one after another |
//! | `cargo x mutants [ARGUMENT…]` | whether the tests notice small changes of the rules; takes hours |
//! | `cargo x ci [--share N]` | most of the above, partly in parallel, and the totals at the end |
//! | `cargo x ci-rest [--share N]` | the same without `cargo test --workspace`, which `.ci/run` calls by itself |
//! | `cargo x ci --all` | every test, with the bounds on time and memory; takes hours |
//! | `cargo x smoke` | the measurements in small, on the debug build, for errors |
//! | `cargo x bench [--trial] [--quick]` | Spine beside Consul and etcd, on the release build, or for a trial the incremental one; `tests/src/bench/main.rs` has all options |
//! | `cargo x package [--binary FILE] [deb] [image] [wheel]` | no test: builds the static binary and the packages |
//! | `cargo x release [--binary FILE]` | no test: the same, with the Helm chart, the SBOM and checksums, in `target/dist` |
//!
//! A stage that lacks a privilege or a component fails, and names it. Nothing is skipped: an ignored or
//! skipped test counts as a failure, so success means that all tests of the command have run.

mod breaks;
mod changed;
mod ci;
mod cpu;
mod debian;
mod fuzz;
mod install;
mod jepsen;
mod lints;
mod mutants;
mod packaging;
mod programs;
mod releasing;
mod run;
mod selection;
mod stages;
mod tally;
mod workspace;

use std::{fmt::Display, process::ExitCode};

use run::Plan;
use selection::Selection;
use workspace::{Profile, Workspace};

/// Subcommand without arguments.
struct Command {
    name: &'static str,
    purpose: &'static str,
    plan: fn(&Workspace) -> Plan,
}

const COMMANDS: &[Command] = &[
    Command {
        name: "check",
        purpose: "formatting, clippy, rustdoc; warnings are errors",
        plan: |workspace| lints::rust(workspace).into(),
    },
    Command {
        name: "lint",
        purpose: "the same, and the linters of the other languages",
        plan: |workspace| lints::all(workspace).into(),
    },
    Command {
        name: "test",
        purpose: "every test that needs neither network nor privilege",
        plan: |workspace| stages::test(workspace).into(),
    },
    Command {
        name: "outside",
        purpose: "the manual's Rust programs in new crates, on the newest dependencies",
        plan: |workspace| stages::outside(workspace).into(),
    },
    Command {
        name: "python",
        purpose: "the tests of client/python",
        plan: |workspace| stages::python(workspace).into(),
    },
    Command {
        name: "compat",
        purpose: "real clients of others, both tutorials and the demo",
        plan: |workspace| stages::compat(workspace).into(),
    },
    Command {
        name: "upgrade",
        purpose: "earlier releases, built from the history, upgraded under load",
        plan: |workspace| stages::upgrade(workspace).into(),
    },
    Command {
        name: "faults",
        purpose: "kills, partitions and power cuts (root)",
        plan: |workspace| stages::faults(workspace).into(),
    },
    Command {
        name: "memory",
        purpose: "full servers under a watchdog of their memory, on an optimized build",
        plan: |workspace| stages::memory(workspace).into(),
    },
    Command {
        name: "sim",
        purpose: "seeds of the simulation, and that each repeats",
        plan: |workspace| stages::sim(workspace).into(),
    },
    Command {
        name: "smoke",
        purpose: "the measurements in small, for errors",
        plan: |workspace| stages::bench_smoke(workspace).into(),
    },
];

/// Subcommand that takes arguments.
struct Tool {
    name: &'static str,
    purpose: &'static str,
    run: fn(&Workspace, &[String]) -> ExitCode,
}

const TOOLS: &[Tool] = &[
    Tool {
        name: "ci",
        purpose: "most of the above; decides whether a change is accepted: [--share N | --all]",
        run: |workspace, arguments| match arguments {
            [all] if all == "--all" => run_stages(ci::everything(workspace)),
            _ => run_ci(workspace, arguments, ci::plan),
        },
    },
    Tool {
        name: "ci-rest",
        purpose: "the same without `cargo test --workspace`: [--share N]",
        run: |workspace, arguments| run_ci(workspace, arguments, ci::after_tests),
    },
    Tool {
        name: "changed",
        purpose: "the lints, and the tests that the changes since a commit can affect: [BASE], or main",
        run: |workspace, arguments| match arguments {
            [] => run_changed(workspace, "main"),
            [base] if !base.starts_with('-') => run_changed(workspace, base),
            _ => misused(),
        },
    },
    Tool {
        name: "sim",
        purpose: "with --seed N or --seeds A..B just those seeds; with --breaks the planted defects",
        run: |workspace, arguments| match arguments {
            [first, names @ ..] if first == "--breaks" => run_stages(breaks::stages(workspace, names)),
            _ => run_plan(stages::simulate(workspace, arguments).into(), ""),
        },
    },
    Tool {
        name: "jepsen",
        purpose: "a command of the fault harness, such as `matrix`, on an optimized build (root)",
        run: |workspace, arguments| {
            let (is_release, arguments) = take_flag(arguments, "--release");
            let profile = if is_release { Profile::Release } else { Profile::Optimized };
            run_plan(jepsen::any(&workspace.with_profile(profile), &arguments).into(), "")
        },
    },
    Tool {
        name: "fuzz",
        purpose: "our parsers under a fuzzer: [TARGET…] [--time 10m]",
        run: |workspace, arguments| run_stages(fuzz::stages(workspace, arguments)),
    },
    Tool {
        name: "mutants",
        purpose: "whether the tests notice small changes of the rules; takes hours",
        run: mutants::run,
    },
    Tool {
        name: "bench",
        purpose: "Spine beside Consul and etcd, on the release build; --quick: smaller; --trial: incremental build",
        run: |workspace, arguments| {
            let (is_trial, arguments) = take_flag(arguments, "--trial");
            let profile = if is_trial { Profile::Optimized } else { Profile::Release };
            run_plan(stages::bench(&workspace.with_profile(profile), &arguments).into(), "")
        },
    },
    Tool { name: "package", purpose: "the static binary and the packages of a release", run: packaging::run },
    Tool {
        name: "release",
        purpose: "the same, with the Helm chart, the SBOM and checksums",
        run: releasing::run,
    },
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((name, rest)) = arguments.split_first() else {
        return misused();
    };
    let workspace = match Workspace::find() {
        Ok(workspace) => workspace,
        Err(error) => return failed(&error),
    };
    if let Some(command) = COMMANDS.iter().find(|command| command.name == name && rest.is_empty()) {
        return run_plan((command.plan)(&workspace), "");
    }
    TOOLS.iter().find(|tool| tool.name == name).map_or_else(misused, |tool| (tool.run)(&workspace, rest))
}

/// Runs a plan of CI with the share of the arguments, or else that of the commit.
fn run_ci(workspace: &Workspace, arguments: &[String], plan: fn(&Workspace, &Selection) -> Plan) -> ExitCode {
    let selection = match arguments {
        [] => workspace.git(&["rev-parse", "HEAD"]).and_then(|id| Selection::of_commit(&id)),
        [option, share] if option == "--share" => match share.parse() {
            Ok(share @ 1..=programs::SHARES) => Ok(Selection::Share(share)),
            _ => Err(format!("--share takes a number from 1 to {}", programs::SHARES)),
        },
        _ => return misused(),
    };
    match selection {
        Ok(selection) => run_plan(plan(workspace, &selection), &selection.report()),
        Err(error) => failed(&error),
    }
}

fn run_changed(workspace: &Workspace, base: &str) -> ExitCode {
    let run = |files: Vec<String>| {
        Ok(run_plan(changed::plan(workspace, &files)?, &Selection::Changed(files).report()))
    };
    changed::files(workspace, base).and_then(run).unwrap_or_else(|error| failed(&error))
}

/// Returns whether the arguments have a flag, and the others.
fn take_flag(arguments: &[String], flag: &str) -> (bool, Vec<String>) {
    let others: Vec<_> = arguments.iter().filter(|argument| *argument != flag).cloned().collect();
    (others.len() < arguments.len(), others)
}

/// Runs a plan, and prints a note and the totals.
fn run_plan(plan: Plan, note: &str) -> ExitCode {
    let tally = run::all(plan);
    if !note.is_empty() {
        println!("{note}\n");
    }
    println!("{tally}");
    if tally.is_green() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_stages(stages: Result<impl Into<Plan>, String>) -> ExitCode {
    stages.map_or_else(|error| failed(&error), |stages| run_plan(stages.into(), ""))
}

fn failed(error: &dyn Display) -> ExitCode {
    eprintln!("cargo x: {error}");
    ExitCode::FAILURE
}

fn misused() -> ExitCode {
    eprintln!("usage: cargo x COMMAND\n");
    let commands = COMMANDS.iter().map(|command| (command.name, command.purpose));
    for (name, purpose) in commands.chain(TOOLS.iter().map(|tool| (tool.name, tool.purpose))) {
        eprintln!("  {name:8} {purpose}");
    }
    ExitCode::from(2)
}
