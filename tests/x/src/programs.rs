//! Test programs that `cargo test` leaves out: the command of `cargo x` that runs each of them, and its place
//! in CI.

use Lane::{Alone, Clients1, Clients2, Clients3, Faults1, Faults2, Simulation};
use Suite::{Compat, Faults, Memory, Outside, Sim, Test, Upgrade};

/// A test program.
pub(crate) struct Program {
    pub(crate) name: &'static str,
    suite: Suite,
    /// `None`: CI leaves it out, and says so.
    lane: Option<Lane>,
    /// Arguments of the test runner that select the tests for CI. Without any, it runs all.
    pub(crate) part_in_ci: &'static [&'static str],
}

/// Command of `cargo x` that runs a program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    /// Tests that build a program outside of the workspace.
    Test,
    /// New crates that depend on this repository, with the newest dependencies from crates.io.
    Outside,
    /// Unmodified third-party clients, which the tests install by name from their registries, both tutorials,
    /// the demo and the packages.
    Compat,
    /// Upgrades of servers of earlier releases.
    Upgrade,
    /// Tests that kill servers, cut the power of disks and slow them down.
    Faults,
    /// Full servers under a watchdog of their memory.
    Memory,
    /// The simulation.
    Sim,
}

/// Programs that CI runs one after another. Lanes of the same name run at the same time, and take about as
/// long.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Clients1,
    Clients2,
    Clients3,
    Faults1,
    Faults2,
    /// Programs beside which nothing runs, because they measure elections or keep both processors busy.
    Alone,
    Simulation,
}

/// All programs, in the order in which they run.
const PROGRAMS: &[Program] = &[
    // `ci.rs` has the test that compiles the example.
    Program { part_in_ci: &["--skip", "node_alone::"], ..program("embedding", Test, Some(Clients1)) },
    program("outside", Outside, None),
    Program { part_in_ci: &["--skip", "both_tutorials"], ..program("host_agent", Compat, Some(Clients1)) },
    program("tenants", Compat, Some(Alone)),
    program("tutorial", Compat, Some(Clients1)),
    program("secure_cluster", Compat, Some(Alone)),
    program("demo", Compat, None),
    Program { part_in_ci: &["--skip", "crate_etcd_client"], ..program("etcd_compat", Compat, Some(Alone)) },
    program("kubernetes", Compat, None),
    program("consul_compat", Compat, Some(Clients2)),
    program("envoy", Compat, Some(Clients2)),
    program("guide", Compat, Some(Clients3)),
    program("mirror", Compat, Some(Clients3)),
    program("monitoring", Compat, Some(Clients3)),
    program("dns", Compat, Some(Clients3)),
    program("stubs", Compat, Some(Clients3)),
    program("backups", Compat, Some(Clients1)),
    program("programs", Compat, None),
    program("packages", Compat, None),
    program("browser", Compat, Some(Alone)),
    Program { part_in_ci: &["--skip", "older_releases"], ..program("upgrade", Upgrade, Some(Clients2)) },
    program("crash", Faults, Some(Faults1)),
    program("powercut_storage", Faults, Some(Faults2)),
    program("runbooks", Faults, Some(Faults2)),
    program("failover", Faults, None),
    program("careless", Faults, None),
    program("life", Faults, None),
    program("slow_disk", Faults, None),
    program("starved", Faults, None),
    program("nemesis", Faults, None),
    program("outage", Faults, None),
    program("memory", Memory, None),
    Program { part_in_ci: &["three_servers"], ..program("sim_repeats", Sim, Some(Simulation)) },
];

const fn program(name: &'static str, suite: Suite, lane: Option<Lane>) -> Program {
    Program { name, suite, lane, part_in_ci: &[] }
}

/// One line for each command with programs that CI doesn't run completely.
pub(crate) fn left_out() -> Vec<String> {
    let line = |suite: Suite| {
        let names = suite.rows().filter_map(|program| match (program.lane, program.part_in_ci) {
            (None, _) => Some(program.name.to_owned()),
            (Some(_), []) => None,
            (Some(_), _) => Some(format!("the rest of {}", program.name)),
        });
        let names = names.collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then(|| format!("  cargo x {:8} {names}", suite.command()))
    };
    [Test, Outside, Compat, Upgrade, Faults, Memory, Sim].into_iter().filter_map(line).collect()
}

impl Suite {
    /// Names of its programs.
    pub(crate) fn programs(self) -> Vec<&'static str> {
        self.rows().map(|program| program.name).collect()
    }

    fn rows(self) -> impl Iterator<Item = &'static Program> {
        PROGRAMS.iter().filter(move |program| program.suite == self)
    }

    fn command(self) -> &'static str {
        match self {
            Test => "test",
            Outside => "outside",
            Compat => "compat",
            Upgrade => "upgrade",
            Faults => "faults",
            Memory => "memory",
            Sim => "sim",
        }
    }
}

impl Lane {
    pub(crate) fn programs(self) -> impl Iterator<Item = &'static Program> {
        PROGRAMS.iter().filter(move |program| program.lane == Some(self))
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::{PROGRAMS, left_out};

    /// Texts of the manifests in a folder and below it.
    fn manifests(folder: &Path) -> Vec<String> {
        let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let is_source = |path: &Path| !path.ends_with("target") && !path.ends_with(".git");
        let below = paths.filter(|path| path.is_dir() && is_source(path)).flat_map(|path| manifests(&path));
        below.chain(fs::read_to_string(folder.join("Cargo.toml"))).collect()
    }

    /// Otherwise no command would run the program.
    #[test]
    fn each_program_that_cargo_test_leaves_out_has_a_row() {
        let manifests = manifests(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        let targets = manifests.iter().flat_map(|manifest| manifest.split("[[test]]").skip(1));
        let staged = targets.filter(|target| target.lines().any(|line| line == "test = false"));
        let staged: BTreeSet<_> = staged.filter_map(|target| target.split('"').nth(1)).collect();
        assert_eq!(PROGRAMS.iter().map(|program| program.name).collect::<BTreeSet<_>>(), staged);
    }

    #[test]
    fn what_ci_leaves_out_is_named() {
        let text = left_out().join("\n");
        assert!(text.contains("programs, packages") && text.contains("the rest of sim_repeats"), "{text}");
        assert!(!text.contains("browser"), "{text}");
    }
}
