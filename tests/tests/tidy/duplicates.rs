//! Crates that are built in more than one version. Each costs build time, and its versions may behave
//! differently, so each must be listed.

use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::Metadata;

/// Known crates with several versions, and the reasons. Remove a line when its crate has a single version
/// again.
pub(crate) const KNOWN: &[&str] = &[
    // sled 0.34 is pinned, and prometheus-client uses parking_lot 0.12.
    "lock_api",
    "parking_lot",
    "parking_lot_core",
    // openraft's quorum-set uses sha2 0.10.
    "block-buffer",
    "cpufeatures",
    "crypto-common",
    "digest",
    "sha2",
    // ring, proptest and rand.
    "getrandom",
    // Two generations of rand.
    "rand",
    "rand_core",
    // Procedural macros and generators of code, some with syn 2 and some with syn 3.
    "prettyplease",
    "syn",
    "synstructure",
    // Build time only: protox and prost-build.
    "hashbrown",
    // The command line's tables, and errors of protox at build time.
    "unicode-width",
    // The command line's progress bars and diffs, and the text comparison of goldenscript.
    "console",
    "similar",
    // Dependencies that update at different times: tonic, x509 parsing, proptest's bit sets.
    "base64",
    "bit-vec",
    "nom",
];

/// Crates with several versions that are not listed, and listed ones with a single version.
pub(crate) fn violations(metadata: &Metadata, known: &[&str]) -> Vec<String> {
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for package in &metadata.packages {
        versions.entry(&package.name).or_default().insert(&package.version);
    }
    versions.retain(|_, versions| versions.len() > 1);
    let list = |versions: &BTreeSet<&str>| versions.iter().copied().collect::<Vec<_>>().join(" and ");
    let new = versions.iter().filter(|(name, _)| !known.contains(name));
    let new = new.map(|(name, versions)| format!("{name} is built as {}", list(versions)));
    let gone = known.iter().filter(|name| !versions.contains_key(*name));
    let gone = gone.map(|name| format!("{name} is single now: remove it from the list"));
    new.chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::violations;
    use crate::metadata::{Metadata, Package};

    #[test]
    fn finds_new_doubles_and_stale_entries() {
        let package = |name: &str, version: &str| Package {
            id: String::new(),
            name: name.to_owned(),
            version: version.to_owned(),
            dependencies: Vec::new(),
        };
        let packages = vec![package("rand", "0.8.5"), package("rand", "0.9.0"), package("syn", "2.0.0")];
        let metadata = Metadata { packages, workspace_members: Vec::new() };
        assert_eq!(violations(&metadata, &["rand"]), [""; 0]);
        assert_eq!(violations(&metadata, &[]), ["rand is built as 0.8.5 and 0.9.0"]);
        assert_eq!(violations(&metadata, &["rand", "syn"]), ["syn is single now: remove it from the list"]);
    }
}
