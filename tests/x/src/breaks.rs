//! Planted defects: each patch in `tests/sim/breaks` is applied to a copy of the repository, and the
//! simulation must find the defect within the seeds that the patch names.
//!
//! A patch begins with a description of the defect, and a line `Seeds: ARGUMENTS` with the arguments for
//! `sim`.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use spine_x::{cargo::cargo_into, version};

use crate::{install::must, run::Stage, workspace::Workspace};

/// Directory of the patches.
const PATCHES: &str = "tests/sim/breaks";
/// File extension of the patches.
const SUFFIX: &str = "patch";

/// Stages for all patches, or for those that are named.
///
/// # Errors
/// The patches can't be read, or there is none of a name.
pub(crate) fn stages(workspace: &Workspace, names: &[String]) -> Result<Vec<Stage>, String> {
    let mut patches = patches(&workspace.root)?;
    let named = |patch: &PathBuf, name: &String| patch.file_stem() == Some(OsStr::new(name));
    if let Some(unknown) = names.iter().find(|name| !patches.iter().any(|patch| named(patch, name))) {
        return Err(format!("there is no {PATCHES}/{unknown}.{SUFFIX}"));
    }
    patches.retain(|patch| names.is_empty() || names.iter().any(|name| named(patch, name)));
    Ok(patches.into_iter().map(|patch| stage(workspace, patch)).collect())
}

/// Paths of all patches, by name.
fn patches(root: &Path) -> Result<Vec<PathBuf>, String> {
    let directory = root.join(PATCHES);
    let failed = |error: std::io::Error| format!("{}: {error}", directory.display());
    let mut patches = Vec::new();
    for entry in fs::read_dir(&directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension() == Some(OsStr::new(SUFFIX)) {
            patches.push(path);
        }
    }
    patches.sort();
    Ok(patches)
}

fn stage(workspace: &Workspace, patch: PathBuf) -> Stage {
    let workspace = workspace.clone();
    let name = patch.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    Stage::prepared(format!("break: {name}"), move || {
        let seeds = seeds(&patch)?;
        let tree = workspace.target.join("breaks/tree");
        copy(&workspace, &tree)?;
        apply(&patch, &tree)?;
        version::stamp(&tree, concat!(env!("CARGO_PKG_VERSION"), "+broken"))
            .map_err(|error| format!("{}: {error}", tree.display()))?;
        let mut build = cargo_into("breaks");
        build.args(["build", "--workspace", "--example", "sim"]).current_dir(&tree);
        must(&mut build)?;
        let mut run = Command::new(workspace.target.join("breaks/debug/examples/sim"));
        run.arg("--until-found").args(seeds);
        Ok(run)
    })
}

/// Arguments for `sim` that the patch names.
fn seeds(patch: &Path) -> Result<Vec<String>, String> {
    let text = fs::read_to_string(patch).map_err(|error| format!("{}: {error}", patch.display()))?;
    let line = text.lines().find_map(|line| line.strip_prefix("Seeds: "));
    let line = line.ok_or_else(|| format!("{}: which seeds find it?", patch.display()))?;
    Ok(line.split_whitespace().map(str::to_owned).collect())
}

/// Copies the checkout to `tree`. Files that are the same aren't touched, so that little is built again.
fn copy(workspace: &Workspace, tree: &Path) -> Result<(), String> {
    for name in workspace.files()? {
        let (from, to) = (workspace.root.join(&name), tree.join(&name));
        let Ok(wanted) = fs::read(&from) else { continue };
        if fs::read(&to).is_ok_and(|there| there == wanted) {
            continue;
        }
        let failed = |error: std::io::Error| format!("{}: {error}", to.display());
        fs::create_dir_all(to.parent().unwrap_or(tree)).map_err(failed)?;
        fs::write(&to, wanted).map_err(failed)?;
    }
    Ok(())
}

fn apply(patch: &Path, tree: &Path) -> Result<(), String> {
    // Otherwise git treats the tree as a part of the checkout around it, and skips files that it doesn't
    // track.
    let ceiling = tree.parent().unwrap_or(tree);
    must(
        Command::new("git").arg("apply").arg(patch).env("GIT_CEILING_DIRECTORIES", ceiling).current_dir(tree),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_patch_applies_and_names_its_seeds() {
        let root = crate::workspace::root().expect("cargo runs the tests");
        let patches = patches(&root).expect("the patches");
        assert!(!patches.is_empty());
        for patch in patches {
            seeds(&patch).expect("its seeds");
            let mut check = Command::new("git");
            let check = check.args(["apply", "--check"]).arg(&patch).current_dir(&root);
            let status = check.status().expect("git starts");
            assert!(status.success(), "{} is of an older tree", patch.display());
        }
    }
}
