//! `cargo x`: all checks and tests of the repository, as one program instead of shell scripts.
//!
//! | command | runs |
//! |---|---|
//! | `cargo x check` | formatting, clippy and rustdoc, each with warnings as errors |
//! | `cargo x test` | `cargo test --workspace`: offline, unprivileged; and a program outside the workspace |
//! | `cargo x outside` | the manual's Rust programs in new crates, from the last commit and on the newest dependencies |
//! | `cargo x python` | the tests of `client/python` in an environment of their own |
//! | `cargo x compat` | unmodified third-party clients, both tutorials and the demo, against the built binary |
//! | `cargo x upgrade` | clusters of earlier releases, built from the history, upgraded under load |
//! | `cargo x faults` | kills, partitions and power cuts (root: namespaces, loop devices) |
//! | `cargo x memory` | full servers under a watchdog of their memory, on the release build; `tests/tests/memory/main.rs` has its variables |
//! | `cargo x jepsen ARGUMENT…` | a command of the harness in `jepsen/`, such as `matrix`, on the release build (root) |
//! | `cargo x sim` | seeds of the node's simulation, and the proof that a seed repeats |
//! | `cargo x sim [--release] [--life] --seed N [--trace]`, `--seeds A..B` | one seed, or many; `tests/src/sim/options.rs` has all options |
//! | `cargo x sim --breaks [NAME…]` | whether it finds the defects planted in `tests/sim/breaks`, built one after another |
//! | `cargo x fuzz [TARGET…] [--time 10m]` | the targets of `tests/fuzz` under libFuzzer, one after another |
//! | `cargo x mutants [ARGUMENT…]` | whether the tests notice small changes of the rules; takes hours |
//! | `cargo x ci` | most of the above, partly in parallel, and the totals at the end |
//! | `cargo x ci-rest` | the same without `cargo test --workspace`, which `.ci/run` calls by itself |
//! | `cargo x smoke` | the measurements in small, on the debug build, for errors |
//! | `cargo x bench [--quick]` | Spine beside Consul and etcd, on the release build; `tests/src/bench/main.rs` has all options |
//! | `cargo x package [--binary FILE] [deb] [image] [wheel]` | no test: builds the static binary and the packages |
//! | `cargo x release [--binary FILE]` | no test: the same, with the Helm chart, the SBOM and checksums, in `target/dist` |
//!
//! A stage that lacks a privilege or a component fails, and names it. Nothing is skipped: an ignored or
//! skipped test counts as a failure, so success means that all tests of the command have run.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for people at a terminal")]

mod breaks;
mod ci;
mod debian;
mod fuzz;
mod install;
mod jepsen;
mod mutants;
mod packaging;
mod programs;
mod releasing;
mod run;
mod stages;
mod tally;
mod workspace;

use std::{fmt::Display, process::ExitCode};

use run::{Plan, Stage};
use workspace::Workspace;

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
        plan: |workspace| stages::check(workspace).into(),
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
        purpose: "full servers under a watchdog of their memory, on the release build",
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
    Command {
        name: "ci",
        purpose: "most of the above; decides whether a change is accepted",
        plan: ci::plan,
    },
    Command { name: "ci-rest", purpose: "the same without `cargo test --workspace`", plan: ci::after_tests },
];

/// Subcommand that takes arguments.
struct Tool {
    name: &'static str,
    purpose: &'static str,
    run: fn(&Workspace, &[String]) -> ExitCode,
}

const TOOLS: &[Tool] = &[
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
        purpose: "a command of the fault harness, such as `matrix`, on the release build (root)",
        run: |workspace, arguments| run_plan(jepsen::any(workspace, arguments).into(), ""),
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
        purpose: "Spine beside Consul and etcd, on the release build; --quick: smaller",
        run: |workspace, arguments| run_plan(stages::bench(workspace, arguments).into(), ""),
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
        let note = if name.starts_with("ci") { format!("{}\n\n", ci::left_out()) } else { String::new() };
        return run_plan((command.plan)(&workspace), &note);
    }
    TOOLS.iter().find(|tool| tool.name == name).map_or_else(misused, |tool| (tool.run)(&workspace, rest))
}

/// Runs a plan, and prints a note and the totals.
fn run_plan(plan: Plan, note: &str) -> ExitCode {
    let tally = run::all(plan);
    println!("{note}{tally}");
    if tally.is_green() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_stages(stages: Result<Vec<Stage>, String>) -> ExitCode {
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
