//! Check that third-party crates have the same features in tests and in programs. Otherwise cargo compiles
//! such a crate, and everything that depends on it, once for the tests and once for the programs.

use std::{collections::BTreeMap, process::Command};

use crate::tree;

/// Features of each crate, by its name and version.
pub(crate) type Features = BTreeMap<String, String>;

/// Features that cargo selects for some packages with these kinds of dependencies. Procedural macros
/// are left out, because they have features of their own.
pub(crate) fn selected(packages: &str, kinds: &str) -> Features {
    let output = Command::new(env!("CARGO"))
        .args(["tree", packages, "--offline", "--locked"])
        .args(["--prefix", "none", "--format", "{p}: {f}", "--edges"])
        .arg(format!("{kinds},no-proc-macro"))
        .current_dir(tree::root())
        .output()
        .unwrap();
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout).unwrap();
    // Cargo marks a crate that it has printed before.
    let lines = printed.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once(": "));
    lines.map(|(name, features)| (name.to_owned(), features.to_owned())).collect()
}

/// Crates whose features in programs differ from those in tests.
pub(crate) fn violations(programs: &Features, tests: &Features) -> Vec<String> {
    let differ = programs.iter().filter_map(|(name, features)| {
        let with_tests = tests.get(name).filter(|with_tests| *with_tests != features)?;
        Some(format!(
            "{name} is built with features [{features}], and with [{with_tests}] for tests: name those in tests/Cargo.toml"
        ))
    });
    differ.collect()
}

#[cfg(test)]
mod tests {
    use super::{Features, violations};

    #[test]
    fn finds_what_only_tests_ask_for() {
        let features = |features: &[(&str, &str)]| -> Features {
            let owned = features.iter().map(|(name, list)| ((*name).to_owned(), (*list).to_owned()));
            owned.collect()
        };
        let programs = features(&[("tokio v1.0.0", "net"), ("bytes v1.0.0", "std")]);
        let tests = features(&[
            ("tokio v1.0.0", "net,test-util"),
            ("bytes v1.0.0", "std"),
            ("proptest v1.0.0", "std"),
        ]);
        let found = violations(&programs, &tests);
        assert!(found.len() == 1 && found[0].contains("tokio"), "{found:?}");
    }
}
