//! Versions for copies of this workspace.
//!
//! Cargo identifies a workspace's crates by name and version, not by path. If two copies with the same
//! version share a target directory, cargo uses crates that it compiled from one copy for the other.

use std::{fs, io, path::Path};

/// Gives the copy in `tree` a version of its own.
///
/// # Errors
/// The copy has no manifest with a version, or the manifest can't be written.
pub fn stamp(tree: &Path, version: &str) -> io::Result<()> {
    let manifest = tree.join("Cargo.toml");
    let text = fs::read_to_string(&manifest)?;
    let stamped = stamped(&text, version)
        .ok_or_else(|| io::Error::other(format!("{} has no version", manifest.display())))?;
    fs::write(&manifest, stamped)
}

fn stamped(manifest: &str, version: &str) -> Option<String> {
    let (before, rest) = manifest.split_once("\nversion = \"")?;
    let (_, after) = rest.split_once('"')?;
    Some(format!("{before}\nversion = \"{version}\"{after}"))
}

#[cfg(test)]
mod tests {
    use super::stamped;

    #[test]
    fn replaces_the_version_of_the_workspace_alone() {
        let manifest = "[workspace.package]\nversion = \"0.1.0\"\nedition = \"2024\"\n[a]\nversion = \"1\"\n";
        let wanted = manifest.replace("0.1.0", "0.2.0+abc");
        assert_eq!(stamped(manifest, "0.2.0+abc"), Some(wanted));
        assert_eq!(stamped("[workspace]\n", "0.2.0"), None);
    }
}
