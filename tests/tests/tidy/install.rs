//! Packages that `cargo install --git` chooses from. It refuses to choose if several have a program.

use std::{collections::BTreeSet, process::Command};

use serde_json::Value;

use crate::tree;

/// Names of the packages with a program, in any workspace of the repository. Like cargo, this skips hidden
/// folders.
pub(crate) fn packages_with_programs() -> Vec<String> {
    let is_hidden = |path: &str| path.starts_with('.') || path.contains("/.");
    let files = tree::files();
    let manifests = files.iter().filter(|path| path.ends_with("Cargo.toml"));
    let workspaces = manifests.filter(|path| tree::read(path).contains("[workspace]"));
    let mut names = BTreeSet::new();
    for workspace in workspaces {
        let output = Command::new(env!("CARGO"))
            .args(["metadata", "--format-version=1", "--offline", "--no-deps"])
            .args(["--manifest-path", workspace])
            .current_dir(tree::root())
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
        let root = metadata["workspace_root"].as_str().unwrap();
        for package in metadata["packages"].as_array().unwrap() {
            let manifest = package["manifest_path"].as_str().unwrap();
            let mut targets = package["targets"].as_array().unwrap().iter();
            if !is_hidden(manifest.strip_prefix(root).unwrap())
                && targets.any(|target| target["kind"][0] == "bin")
            {
                names.insert(package["name"].as_str().unwrap().to_owned());
            }
        }
    }
    names.into_iter().collect()
}
