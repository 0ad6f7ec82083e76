//! Rules for dependencies: between the crates of this repository, on third-party crates, and on names that
//! only some files may use.

use crate::{
    metadata::{Metadata, Package},
    source::Source,
};

/// Crates of this repository without `spine-`, each with those that it may use. Its tests may use any.
const OURS: &[(&str, &str)] = &[
    ("core", ""),
    ("proto", ""),
    ("etcd-proto", ""),
    ("file", ""),
    ("net", ""),
    ("storage", "file"),
    ("grant", "core file"),
    ("model", "core"),
    ("client", "file proto"),
    ("identity", "core file net grant proto"),
    ("registry", "core model grant proto"),
    ("consul", "core model registry"),
    ("dns", "core registry"),
    ("etcd", "core registry proto etcd-proto"),
    ("native", "core model registry grant proto"),
    ("ui", "core model registry"),
    ("xds", "core model registry proto"),
    ("link", "core registry proto identity native"),
    ("replica", "core file net registry proto storage"),
    (
        "server",
        "core file net model registry proto storage grant identity client replica consul dns etcd native ui xds link",
    ),
    ("agent", "core file net model registry proto grant identity replica server consul dns native"),
    ("mirror", "core net model client"),
    ("kubernetes", "core file net client"),
    (
        "cli",
        "core file net model registry proto storage grant identity client replica server consul native ui xds mirror kubernetes",
    ),
    ("node", "core registry client storage replica server agent cli"),
    ("two-services", "client"),
    // The harness sees only what a user sees, so that its models don't depend on the code that they check.
    ("testbed", ""),
    ("jepsen", "client etcd-proto testbed"),
    ("jepsen-program", "jepsen testbed"),
    // Nothing that is slow to compile, because all of it is compiled again for the fuzzer.
    ("fuzz", "core file model registry storage grant identity etcd-proto consul dns etcd"),
    ("x", ""),
];

/// Crates with nothing but tests, which may use every other one.
const OF_TESTS: &[&str] = &["spine-fixtures", "spine-tests"];

/// Third-party crates, each with the only crate of the product that may use it.
const CONFINED: &[(&str, &str)] =
    &[("openraft", "replica"), ("openraft-rt-tokio", "replica"), ("sled", "storage"), ("turmoil", "")];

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
    if OF_TESTS.contains(&package.name.as_str()) {
        return Vec::new();
    }
    let Some((name, ours)) = OURS.iter().find(|(name, _)| package.name == format!("spine-{name}")) else {
        return vec![format!("{} has no row in the table of crates", package.name)];
    };
    let is_allowed = |dependency: &str| match (dependency.strip_prefix("spine-"), *name) {
        (Some(other), _) => ours.split(' ').any(|allowed| allowed == other),
        (None, "core") => !IMPURE.contains(&dependency),
        // It is built before everything else.
        (None, "x") => false,
        (None, _) => CONFINED.iter().all(|(confined, user)| *confined != dependency || user == name),
    };
    let used = package.dependencies.iter().filter(|dependency| dependency.kind.as_deref() != Some("dev"));
    let wrong = used.filter(|dependency| !is_allowed(&dependency.name));
    wrong.map(|dependency| format!("{} must not depend on {}", package.name, dependency.name)).collect()
}

/// Name that only some files may use.
struct RestrictedName {
    name: &'static str,
    /// Folders whose files must not use it.
    not_in: &'static [&'static str],
    /// Exceptions: files and folders below those folders that may use it.
    but_in: &'static [&'static str],
}

const REPLICA: &[&str] = &["node/replica/src/"];
const CORE: &[&str] = &["node/core/src/"];
/// Sources that open outgoing connections, which `node/net` does for all of them.
const CONNECTING: &[&str] = &[
    "node/agent/src/",
    "node/identity/src/",
    "node/kubernetes/src/",
    "node/link/src/",
    "node/mirror/src/",
    "node/replica/src/",
    "node/server/src/",
];

const RESTRICTED_NAMES: &[RestrictedName] = &[
    RestrictedName { name: "openraft", not_in: REPLICA, but_in: &["node/replica/src/raft/"] },
    RestrictedName { name: "openraft_rt_tokio", not_in: REPLICA, but_in: &["node/replica/src/raft/"] },
    RestrictedName {
        name: "sled",
        not_in: &["node/storage/src/"],
        but_in: &["node/storage/src/sled.rs", "node/storage/src/sled/", "node/storage/src/sled_log/"],
    },
    RestrictedName { name: "tokio_rustls::TlsConnector", not_in: CONNECTING, but_in: &[] },
    RestrictedName { name: "ClientConfig::builder_with_provider", not_in: CONNECTING, but_in: &[] },
    RestrictedName { name: "bincode", not_in: CORE, but_in: &["node/core/src/codec.rs"] },
    RestrictedName { name: "std::net", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::fs", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::env", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::process", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::thread", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::time::Instant", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::time::SystemTime", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::collections::HashMap", not_in: CORE, but_in: &[] },
    RestrictedName { name: "std::collections::HashSet", not_in: CORE, but_in: &[] },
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
        let wrong = places.iter().filter(|place| written.starts_with(&format!("{}::", place.name)));
        found.extend(
            wrong.map(|place| format!("{}:{}: {} does not belong here", source.path, named.line, place.name)),
        );
    }
    found
}

/// The only files that may have unsafe code: for ioctl and unshare, for a constructor before the allocator, and for
/// `TCP_INFO`. These have no safe form.
const UNSAFE: [&str; 3] =
    ["tests/testbed/src/sys.rs", "node/src/program/huge_pages.rs", "node/net/src/contact.rs"];

/// Unsafe code in other files.
pub(crate) fn unsafety(source: &Source) -> Vec<String> {
    if UNSAFE.contains(&source.path.as_str()) {
        return Vec::new();
    }
    let words = source.lines_of("unsafe").into_iter().chain(source.lines_of("unsafe_code"));
    words.map(|line| format!("{}:{line}: unsafe code belongs in one of {UNSAFE:?}", source.path)).collect()
}

#[cfg(test)]
mod tests {
    use super::{Metadata, Package, misplaced, unsafety, violations};
    use crate::{metadata::Dependency, source::Source};

    fn package(name: &str, dependencies: &[(&str, Option<&str>)]) -> Package {
        let dependencies = dependencies
            .iter()
            .map(|(name, kind)| Dependency { name: (*name).to_owned(), kind: kind.map(str::to_owned) })
            .collect();
        Package { id: name.to_owned(), name: name.to_owned(), version: String::new(), dependencies }
    }

    fn of(package: Package) -> Vec<String> {
        violations(&Metadata { workspace_members: vec![package.id.clone()], packages: vec![package] })
    }

    #[test]
    fn finds_edges_that_the_table_forbids() {
        assert_eq!(
            of(package("spine-core", &[("spine-proto", None), ("tokio", None), ("bytes", None)])).len(),
            2
        );
        assert_eq!(of(package("spine-consul", &[("openraft", None), ("spine-node", None)])).len(), 2);
        assert_eq!(of(package("spine-new", &[])).len(), 1, "a crate without a row");
        assert_eq!(of(package("spine-core", &[("rand", Some("dev")), ("serde", None)])), [""; 0]);
        assert_eq!(
            of(package("spine-jepsen", &[("spine-client", None), ("spine-core", None)])).len(),
            1,
            "the harness has models of its own"
        );
    }

    #[test]
    fn finds_names_out_of_place() {
        let bad = "use std::{collections::{BTreeMap, HashMap}, net::SocketAddr};\nfn f() { let t = std::time::Instant::now(); }";
        assert_eq!(misplaced(&Source::parse("node/core/src/a.rs", bad)).len(), 3);
        assert_eq!(misplaced(&Source::parse("node/replica/src/hub.rs", "use openraft::Raft;")).len(), 1);
        assert_eq!(
            misplaced(&Source::parse("node/replica/src/raft/types.rs", "use openraft::Raft;")),
            [""; 0]
        );
        assert_eq!(misplaced(&Source::parse("node/replica/src/a.rs", "let sled = 1; sled + 1;")), [""; 0]);
    }

    #[test]
    fn finds_unsafe_code() {
        let bad = "fn f() { unsafe { g() } }";
        assert_eq!(unsafety(&Source::parse("node/replica/src/a.rs", bad)).len(), 1);
        assert_eq!(unsafety(&Source::parse("node/replica/src/a.rs", "#![allow(unsafe_code)]")).len(), 1);
        assert_eq!(unsafety(&Source::parse(super::UNSAFE[0], bad)), [""; 0]);
    }
}
