//! Test programs that `cargo test` leaves out: the command of `cargo x` that runs each of them, its place in CI,
//! and the changes that call for it.

use Lane::{Alone, Background, Clients1, Clients2, Clients3, Faults1, Faults2, Simulation};
use Suite::{Compat, Faults, Memory, Outside, Sim, Test, Upgrade};

/// Number of shares of the programs that take turns. A run of CI has one of them.
pub(crate) const SHARES: u32 = 5;

/// A test program, or a part of one that has a place of its own in CI.
pub(crate) struct Program {
    pub(crate) name: &'static str,
    pub(crate) suite: Suite,
    /// `None`: CI leaves it out, and says so.
    pub(crate) lane: Option<Lane>,
    /// Share to which it belongs, from 1. `None`: it doesn't take turns.
    pub(crate) share: Option<u32>,
    /// Arguments of the test runner that select the tests for CI. Without any, it runs all.
    pub(crate) part_in_ci: &'static [&'static str],
    /// Beginnings of the paths that it tests most directly. `cargo x changed` runs it after a change of these, or
    /// of its own source.
    pub(crate) subjects: &'static [&'static str],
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
    /// Programs that only compile. They run beside all others, at idle priority.
    Background,
    Simulation,
}

/// Code that replicates and stores the log.
pub(crate) const LOG: &[&str] = &["node/replica/src", "node/storage/src"];
const CONSUL: &str = "node/dialects/consul/src";
const ETCD: &str = "node/dialects/etcd/src";
const SECURE_CLUSTER: &[&str] = &[
    "node/file/",
    "node/identity/",
    "node/link/",
    "node/net/",
    "node/server/src",
    "node/src/",
    "docs/cluster.md",
];
/// Code that reads what earlier releases have stored or sent.
const FORMATS: &[&str] = &["node/core/src", "node/replica/src", "node/storage/src", "tests/upgrade/"];

/// All programs, in the order in which they run. The parts of a program stand together.
pub(crate) const PROGRAMS: &[Program] = &[
    program(
        "embedding",
        Test,
        &["node/replica/src/embedded", "node/server/src", "node/src/lib.rs", "examples/"],
    )
    .in_lane(Clients1)
    .only(&["--skip", "node_alone::"]),
    program(
        "embedding",
        Test,
        &["examples/embedded", "node/src/lib.rs", "node/Cargo.toml", "node/replica/src/embedded"],
    )
    .in_lane(Background)
    .in_share(5)
    .only(&["a_program_compiles"]),
    program("outside", Outside, &["Cargo.", "docs/programming.md", "client/README.md"]),
    program("host_agent", Compat, &["node/agent/src"]).in_lane(Clients1),
    program(
        "tenants",
        Compat,
        &["node/core/src/access", "node/grant/", "node/registry/src", "node/dialects/", "proto/"],
    )
    .in_lane(Alone),
    program("tutorial", Compat, &["client/python/src", "tests/compat/tutorials"]).in_lane(Clients1),
    program("secure_cluster", Compat, SECURE_CLUSTER).in_lane(Alone).only(&[
        "--skip",
        "upgrade::",
        "--skip",
        "tutorials::",
    ]),
    // In the share of `upgrade`, which builds the previous release.
    program("secure_cluster", Compat, FORMATS).in_lane(Alone).in_share(4).only(&["previous_release"]),
    program("secure_cluster", Compat, &["client/python/src", "tests/compat/tutorials"])
        .in_lane(Alone)
        .in_share(5)
        .only(&["tutorials::"]),
    program("demo", Compat, &["deploy/demo", "client/python/src"]).in_lane(Clients3).only(&["a_kiosk_goes"]),
    program("etcd_compat", Compat, &[ETCD, "node/etcd-proto/", "tests/compat/etcd"])
        .in_lane(Alone)
        .in_share(1)
        .only(&["--skip", "crate_etcd_client"]),
    program("kubernetes", Compat, &[ETCD, "node/kubernetes/", "deploy/kubernetes", "docs/etcd.md"]),
    program(
        "consul_compat",
        Compat,
        &[CONSUL, "node/model/src", "tests/compat/clients", "tests/compat/consul"],
    )
    .in_lane(Clients2)
    .in_share(5),
    program(
        "envoy",
        Compat,
        &["node/dialects/xds/", "node/cli/src/connect", "node/cli/src/rollout", "tests/compat/envoy"],
    )
    .in_lane(Clients2)
    .in_share(2),
    program("guide", Compat, &["node/cli/src", "docs/", "README.md"]).in_lane(Clients3),
    program("mirror", Compat, &["node/mirror/src", "node/cli/src/mirror"]).in_lane(Clients3).in_share(3),
    program(
        "monitoring",
        Compat,
        &["node/server/src/telemetry", "deploy/grafana", "deploy/prometheus", "docs/monitoring.md"],
    )
    .in_lane(Clients3)
    .in_share(1),
    program("dns", Compat, &["node/dialects/dns/src", "node/server/src/server/dns"]).in_lane(Clients3),
    program("stubs", Compat, &["proto/", "docs/programming.md", "tests/compat/stubs"])
        .in_lane(Clients3)
        .in_share(2),
    program("backups", Compat, &["node/server/src/backup"]).in_lane(Clients1).in_share(2),
    program("programs", Compat, &[CONSUL, ETCD]),
    program("packages", Compat, &["deploy/", "tests/x/src/package"]),
    program("browser", Compat, &["node/dialects/ui/src", "node/registry/src/login", "tests/compat/browser"])
        .in_lane(Alone)
        .in_share(3),
    program("upgrade", Upgrade, FORMATS).in_lane(Clients2).in_share(4).only(&["--skip", "older_releases"]),
    program("crash", Faults, LOG).in_lane(Faults1),
    program("powercut_storage", Faults, &["node/storage/src"]).in_lane(Faults2),
    program("runbooks", Faults, &["deploy/runbooks", "node/cli/src", "node/replica/src/members"])
        .in_lane(Faults2),
    // One test judges times of less than a second. The other needs many writes, and `jepsen` cuts the power too.
    program("failover", Faults, LOG).in_lane(Faults1).only(&[
        "--skip",
        "a_short_pause",
        "--skip",
        "power_cuts",
    ]),
    program("careless", Faults, &["client/src"]).in_lane(Alone),
    program("life", Faults, LOG),
    program("slow_disk", Faults, LOG),
    program("starved", Faults, LOG),
    program("nemesis", Faults, &["jepsen/"]),
    program("outage", Faults, &["jepsen/", "node/core/src/state/hold"]),
    program(
        "memory",
        Memory,
        &[
            "node/registry/src/memory",
            "node/replica/src/raft/snapshot",
            "node/server/src/server",
            // It needs a line for each call that lists or streams, and shares source files with `tenants`.
            "proto/",
            "node/etcd-proto/",
            "tests/tests/tenants/",
        ],
    )
    .in_lane(Alone)
    .only(&["--skip", "each_filling"]),
    program("sim_repeats", Sim, &["node/replica/src", "tests/src/sim"])
        .in_lane(Simulation)
        .only(&["three_servers"]),
];

const fn program(name: &'static str, suite: Suite, subjects: &'static [&'static str]) -> Program {
    Program { name, suite, lane: None, share: None, part_in_ci: &[], subjects }
}

impl Program {
    const fn in_lane(self, lane: Lane) -> Self {
        Self { lane: Some(lane), ..self }
    }

    const fn in_share(self, share: u32) -> Self {
        Self { share: Some(share), ..self }
    }

    const fn only(self, part_in_ci: &'static [&'static str]) -> Self {
        Self { part_in_ci, ..self }
    }
}

impl Suite {
    pub(crate) const ALL: [Self; 7] = [Test, Outside, Compat, Upgrade, Faults, Memory, Sim];

    /// Names of its programs.
    pub(crate) fn programs(self) -> Vec<&'static str> {
        let programs = PROGRAMS.chunk_by(|a, b| a.name == b.name).map(|parts| &parts[0]);
        programs.filter(|program| program.suite == self).map(|program| program.name).collect()
    }

    pub(crate) fn command(self) -> &'static str {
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

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::PROGRAMS;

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

    /// Otherwise a renamed folder would silently lose its program in `cargo x changed`.
    #[test]
    fn each_subject_exists() {
        let files = crate::Workspace::find().unwrap().files().unwrap();
        for subject in PROGRAMS.iter().flat_map(|program| program.subjects) {
            assert!(files.iter().any(|file| file.starts_with(subject)), "no path begins with {subject}");
        }
    }
}
