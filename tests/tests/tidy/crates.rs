//! Rules for dependencies: between the crates of this repository, on third-party crates, and on names that only some files
//! may use.

use crate::metadata::{Dependency, Metadata, Package};
use crate::source::Source;

/// Rule for one crate of this repository.
struct Rule {
    name: &'static str,
    /// Crates of this repository that it may use.
    ours: &'static [&'static str],
    /// Third-party crates that it must not use.
    never: &'static [&'static str],
}

const RULES: &[Rule] = &[
    Rule {
        name: "spine-core",
        ours: &[],
        never: IMPURE,
    },
    Rule {
        name: "spine-proto",
        ours: &[],
        never: &["openraft", "sled"],
    },
    Rule {
        name: "spine-etcd-proto",
        ours: &[],
        never: &["openraft", "sled"],
    },
    Rule {
        name: "spine-grant",
        ours: &["spine-core"],
        never: &["tokio", "openraft", "sled", "axum"],
    },
    Rule {
        name: "spine-api",
        ours: &["spine-core", "spine-grant", "spine-proto"],
        never: &["openraft", "openraft-rt-tokio", "sled", "turmoil"],
    },
    Rule {
        name: "spine-etcd",
        ours: &["spine-core", "spine-api", "spine-etcd-proto"],
        never: &["openraft", "sled", "turmoil"],
    },
    Rule {
        name: "spine-xds",
        ours: &["spine-core", "spine-proto", "spine-api"],
        never: &["openraft", "sled", "turmoil"],
    },
    Rule {
        name: "spine-node",
        ours: &[
            "spine-etcd",
            "spine-xds",
            "spine-core",
            "spine-grant",
            "spine-proto",
            "spine-api",
            "spine-client",
            "spine-mirror",
        ],
        never: &["turmoil", "madsim"],
    },
    Rule {
        name: "spine-client",
        ours: &["spine-proto"],
        never: &["openraft", "sled", "axum"],
    },
    // It is a client of both registries.
    Rule {
        name: "spine-mirror",
        ours: &["spine-client", "spine-core"],
        never: &["openraft", "sled", "axum"],
    },
    Rule {
        name: "spine-tests",
        ours: &[
            "spine-core",
            "spine-proto",
            "spine-api",
            "spine-node",
            "spine-client",
            "spine-grant",
            "spine-etcd",
            "spine-etcd-proto",
            "spine-mirror",
            "spine-testbed",
            "spine-x",
            "spine-xds",
        ],
        never: &[],
    },
    // It is built for the harness in `jepsen/`, too, so it needs little and knows nothing of our code.
    Rule {
        name: "spine-testbed",
        ours: &[],
        never: &["tokio", "reqwest", "serde_json", "clap"],
    },
    // It is built before everything else, so it needs only the standard library.
    Rule {
        name: "spine-x",
        ours: &[],
        never: &["clap", "serde", "serde_json", "tokio", "rustix"],
    },
    // It sees only what a user of the cluster sees, so that its models don't depend on the code that they check.
    Rule {
        name: "spine-jepsen",
        ours: &["spine-client", "spine-etcd-proto", "spine-testbed"],
        never: &["openraft", "sled", "turmoil"],
    },
    Rule {
        name: "spine-jepsen-program",
        ours: &["spine-jepsen", "spine-testbed"],
        never: &[],
    },
];

/// Crates that would give the core a clock, a thread, a socket or random numbers.
const IMPURE: &[&str] = &[
    "tokio",
    "async-trait",
    "async-std",
    "smol",
    "futures",
    "tonic",
    "prost",
    "hyper",
    "axum",
    "openraft",
    "sled",
    "rand",
    "fastrand",
    "getrandom",
    "uuid",
    "chrono",
    "time",
    "parking_lot",
    "crossbeam-channel",
    "rayon",
    "rustix",
    "libc",
];

/// Dependencies that the table doesn't allow.
pub(crate) fn violations(metadata: &Metadata) -> Vec<String> {
    metadata.ours().flat_map(violations_of).collect()
}

fn violations_of(package: &Package) -> Vec<String> {
    let Some(rule) = RULES.iter().find(|rule| rule.name == package.name) else {
        return vec![format!("{} has no row in the table of crates", package.name)];
    };
    let wrong = |dependency: &&Dependency| {
        let is_ours = RULES.iter().any(|rule| rule.name == dependency.name);
        // Tests of a crate may use crates that the crate itself must not.
        let is_for_tests = dependency.kind.as_deref() == Some("dev");
        (is_ours && !rule.ours.contains(&dependency.name.as_str()))
            || (!is_for_tests && rule.never.contains(&dependency.name.as_str()))
    };
    let wrong = package.dependencies.iter().filter(wrong);
    wrong
        .map(|dependency| format!("{} must not depend on {}", package.name, dependency.name))
        .collect()
}

/// Name that only some files may use.
struct RestrictedName {
    name: &'static str,
    /// Folders whose files must not use it.
    not_in: &'static [&'static str],
    /// Exceptions: files and folders below those folders that may use it.
    but_in: &'static [&'static str],
}

const SHELL: &[&str] = &["node/src/", "node/api/src/", "client/src/", "node/core/src/"];
const CORE: &[&str] = &["node/core/src/"];

const RESTRICTED_NAMES: &[RestrictedName] = &[
    RestrictedName {
        name: "openraft",
        not_in: SHELL,
        but_in: &["node/src/raft/"],
    },
    RestrictedName {
        name: "openraft_rt_tokio",
        not_in: SHELL,
        but_in: &["node/src/raft/"],
    },
    RestrictedName {
        name: "sled",
        not_in: SHELL,
        but_in: &[
            "node/src/storage/sled.rs",
            "node/src/storage/sled/",
            "node/src/storage/sled_log/",
        ],
    },
    RestrictedName {
        name: "bincode",
        not_in: SHELL,
        but_in: &["node/core/src/codec.rs"],
    },
    RestrictedName {
        name: "spine_client",
        not_in: &["node/src/"],
        but_in: &["node/src/cli/"],
    },
    RestrictedName {
        name: "turmoil",
        not_in: SHELL,
        but_in: &[],
    },
    RestrictedName {
        name: "std::net",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::fs",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::env",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::process",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::thread",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::time::Instant",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::time::SystemTime",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::collections::HashMap",
        not_in: CORE,
        but_in: &[],
    },
    RestrictedName {
        name: "std::collections::HashSet",
        not_in: CORE,
        but_in: &[],
    },
];

/// Names in a file that must not use them.
pub(crate) fn misplaced(source: &Source) -> Vec<String> {
    let lies_in = |places: &[&str]| places.iter().any(|place| source.path.starts_with(place));
    let applies = |place: &&RestrictedName| lies_in(place.not_in) && !lies_in(place.but_in);
    let places: Vec<&RestrictedName> = RESTRICTED_NAMES.iter().filter(applies).collect();
    if places.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for named in source.names() {
        // A single word is a local name or a field. Names in a path or in a `use` have more segments.
        if named.segments.len() < 2 {
            continue;
        }
        let written = format!("{}::", named.written());
        let wrong = places
            .iter()
            .filter(|place| written.starts_with(&format!("{}::", place.name)));
        found.extend(wrong.map(|place| {
            format!(
                "{}:{}: {} does not belong here",
                source.path, named.line, place.name
            )
        }));
    }
    found
}

/// The only file that may have unsafe code, for ioctl and unshare, which have no safe form.
const UNSAFE: &str = "tests/testbed/src/sys.rs";

/// Unsafe code in other files.
pub(crate) fn unsafety(source: &Source) -> Vec<String> {
    if source.path == UNSAFE {
        return Vec::new();
    }
    let words = source
        .lines_of("unsafe")
        .into_iter()
        .chain(source.lines_of("unsafe_code"));
    words
        .map(|line| format!("{}:{line}: unsafe code belongs in {UNSAFE}", source.path))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Dependency, Metadata, Package, misplaced, unsafety, violations};
    use crate::source::Source;

    fn package(name: &str, dependencies: &[(&str, Option<&str>)]) -> Package {
        let dependencies = dependencies
            .iter()
            .map(|(name, kind)| Dependency {
                name: (*name).to_owned(),
                kind: kind.map(str::to_owned),
            })
            .collect();
        Package {
            id: name.to_owned(),
            name: name.to_owned(),
            version: String::new(),
            license: None,
            dependencies,
        }
    }

    fn of(package: Package) -> Vec<String> {
        violations(&Metadata {
            workspace_members: vec![package.id.clone()],
            packages: vec![package],
        })
    }

    #[test]
    fn finds_edges_that_the_table_forbids() {
        assert_eq!(
            of(package(
                "spine-core",
                &[("spine-proto", None), ("tokio", None), ("bytes", None)]
            ))
            .len(),
            2
        );
        assert_eq!(
            of(package(
                "spine-api",
                &[("openraft", None), ("spine-node", Some("dev"))]
            ))
            .len(),
            2
        );
        assert_eq!(of(package("spine-new", &[])).len(), 1, "a crate without a row");
        assert_eq!(
            of(package("spine-core", &[("rand", Some("dev")), ("serde", None)])),
            [""; 0]
        );
        assert_eq!(
            of(package(
                "spine-jepsen",
                &[("spine-client", None), ("spine-core", None)]
            ))
            .len(),
            1,
            "the harness has models of its own"
        );
    }

    #[test]
    fn finds_names_out_of_place() {
        let bad = "use std::{collections::{BTreeMap, HashMap}, net::SocketAddr};\nfn f() { let t = std::time::Instant::now(); }";
        assert_eq!(misplaced(&Source::parse("node/core/src/a.rs", bad)).len(), 3);
        assert_eq!(
            misplaced(&Source::parse("node/src/hub.rs", "use openraft::Raft;")).len(),
            1
        );
        assert_eq!(
            misplaced(&Source::parse("node/src/raft/types.rs", "use openraft::Raft;")),
            [""; 0]
        );
        assert_eq!(
            misplaced(&Source::parse("node/src/a.rs", "let sled = 1; sled + 1;")),
            [""; 0]
        );
    }

    #[test]
    fn finds_unsafe_code() {
        let bad = "fn f() { unsafe { g() } }";
        assert_eq!(unsafety(&Source::parse("node/src/a.rs", bad)).len(), 1);
        assert_eq!(
            unsafety(&Source::parse("node/src/a.rs", "#![allow(unsafe_code)]")).len(),
            1
        );
        assert_eq!(unsafety(&Source::parse(super::UNSAFE, bad)), [""; 0]);
    }
}
