//! Test programs that need the built binary: the command of `cargo x` that runs each of them, and its place in CI.

use Lane::{Alone, Clients1, Clients2, Clients3, Faults1, Faults2};
use Suite::{Compat, Faults, Upgrade};

/// A test program.
pub(crate) struct Program {
    pub(crate) name: &'static str,
    suite: Suite,
    /// `None`: it doesn't fit into CI's time, and `ci::LEFT_OUT` says so.
    lane: Option<Lane>,
    /// Modules that don't fit into CI's time.
    pub(crate) skipped_in_ci: &'static [&'static str],
}

/// Command of `cargo x` that runs a program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    /// Unmodified third-party clients, which the tests install by name from their registries, both tutorials, the demo and
    /// the packages.
    Compat,
    /// Upgrades of servers of earlier releases.
    Upgrade,
    /// Tests that kill servers, cut the power of disks and slow them down.
    Faults,
}

/// Programs that CI runs one after another. Lanes of the same name run at the same time, and take about as long.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Clients1,
    Clients2,
    Clients3,
    Faults1,
    Faults2,
    /// Programs beside which nothing runs: one measures elections, and one keeps both processors busy.
    Alone,
}

/// All programs, in the order in which they run.
const PROGRAMS: &[Program] = &[
    program("host_agent", Compat, Some(Clients1)),
    program("tenants", Compat, Some(Alone)),
    program("tutorial", Compat, Some(Clients1)),
    program("demo", Compat, Some(Clients1)),
    Program {
        skipped_in_ci: &["libraries::", "patroni::"],
        ..program("etcd_compat", Compat, Some(Clients2))
    },
    program("consul_compat", Compat, Some(Clients2)),
    program("envoy", Compat, Some(Clients2)),
    program("guide", Compat, Some(Clients3)),
    program("mirror", Compat, Some(Clients3)),
    program("monitoring", Compat, Some(Clients3)),
    program("dns", Compat, Some(Clients3)),
    program("backups", Compat, Some(Clients3)),
    program("packages", Compat, None),
    program("browser", Compat, None),
    program("upgrade", Upgrade, Some(Clients3)),
    program("crash", Faults, Some(Faults1)),
    program("powercut_storage", Faults, Some(Faults2)),
    program("runbooks", Faults, Some(Faults2)),
    program("failover", Faults, Some(Alone)),
    program("life", Faults, None),
    program("slow_disk", Faults, None),
    program("starved", Faults, None),
];

const fn program(name: &'static str, suite: Suite, lane: Option<Lane>) -> Program {
    Program { name, suite, lane, skipped_in_ci: &[] }
}

impl Suite {
    /// Names of its programs.
    pub(crate) fn programs(self) -> Vec<&'static str> {
        let own = PROGRAMS.iter().filter(|program| program.suite == self);
        own.map(|program| program.name).collect()
    }
}

impl Lane {
    pub(crate) fn programs(self) -> impl Iterator<Item = &'static Program> {
        PROGRAMS.iter().filter(move |program| program.lane == Some(self))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::PROGRAMS;

    /// Programs that have a stage of their own.
    const STAGED_APART: [&str; 2] = ["embedding", "sim_repeats"];

    /// Otherwise no command would run the program.
    #[test]
    fn each_program_that_cargo_test_leaves_out_has_a_row() {
        let targets = include_str!("../../Cargo.toml").split("[[test]]").skip(1);
        let left_out = targets.filter(|target| target.lines().any(|line| line == "test = false"));
        let left_out: BTreeSet<_> = left_out.filter_map(|target| target.split('"').nth(1)).collect();
        let rows = PROGRAMS.iter().map(|program| program.name).chain(STAGED_APART);
        assert_eq!(rows.collect::<BTreeSet<_>>(), left_out);
    }
}
