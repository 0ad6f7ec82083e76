//! `cargo x changed`: the lints, and the tests that a change can affect.

use std::{collections::BTreeSet, path::PathBuf};

use crate::{
    ci, install,
    run::Plan,
    selection::{BUILD_SETTINGS, Selection},
    stages::{self, in_root},
    workspace::Workspace,
};

/// Package whose tests check the whole repository. With it, cargo also selects the same features as for the
/// workspace, and so compiles nothing twice.
const ALWAYS_TESTED: &str = "spine-tests";

/// Files that were changed, added or deleted since the branch left `base`, committed or not.
///
/// # Errors
/// There are none, or git doesn't know `base`.
pub(crate) fn files(workspace: &Workspace, base: &str) -> Result<Vec<String>, String> {
    // A renamed file counts under both of its names.
    let listed = workspace.git(&["diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"])?
        + &workspace.git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    if listed.is_empty() {
        return Err(format!(
            "nothing differs from {base}; name an earlier commit, as in `cargo x changed HEAD~1`"
        ));
    }
    Ok(listed.split_terminator('\0').map(str::to_owned).collect())
}

pub(crate) fn plan(workspace: &Workspace, files: &[String]) -> Result<Plan, String> {
    let packages = affected_packages(workspace, files)?;
    let packages: Vec<_> = packages.iter().map(|name| format!("--package={name}")).collect();
    let tests = vec![stages::tests(workspace, &packages)];
    Ok(ci::with_lints(workspace, &Selection::Changed(files.to_vec()), tests))
}

/// Packages that have one of these files, and those that depend on its code.
fn affected_packages(workspace: &Workspace, files: &[String]) -> Result<BTreeSet<String>, String> {
    let members = packages(workspace, "--depth=0")?;
    if files.iter().any(|file| BUILD_SETTINGS.iter().any(|settings| file.starts_with(settings))) {
        return Ok(members.into_iter().map(|package| package.name).collect());
    }
    let mut affected = BTreeSet::from([ALWAYS_TESTED.to_owned()]);
    // The program's tests start it with the settings of the packages.
    if files.iter().any(|file| file.starts_with("deploy/")) {
        affected.insert("spine-node".to_owned());
    }
    let mut with_changed_code = BTreeSet::new();
    for file in files.iter().filter(|file| !file.starts_with("client/python/")) {
        let file = workspace.root.join(file);
        let around = members.iter().filter(|package| file.starts_with(&package.folder));
        let Some(innermost) = around.max_by_key(|package| &package.folder) else { continue };
        affected.insert(innermost.name.clone());
        if !file.starts_with(innermost.folder.join("tests")) && file.extension().is_none_or(|it| it != "md") {
            with_changed_code.insert(&innermost.name);
        }
    }
    for name in with_changed_code {
        affected.extend(
            packages(workspace, &format!("--invert={name}"))?.into_iter().map(|package| package.name),
        );
    }
    Ok(affected)
}

struct Package {
    name: String,
    folder: PathBuf,
}

/// Our packages that `cargo tree` lists with this option.
fn packages(workspace: &Workspace, option: &str) -> Result<Vec<Package>, String> {
    let listed = install::output(&mut in_root(
        workspace,
        ["tree", "--workspace", "--prefix=none", "--color=never", option],
    ))?;
    // A line is `NAME VERSION (FOLDER)`, and has a mark if it is repeated.
    let package = |line: &str| {
        let folder = line.trim_end_matches(" (*)").split_once(" (")?.1.strip_suffix(')')?;
        Some(Package { name: line.split(' ').next()?.to_owned(), folder: folder.into() })
    };
    Ok(listed.lines().filter_map(package).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_change_of_code_affects_the_crates_above_it() {
        let workspace = Workspace::find().unwrap();
        let affected =
            |file: &str| Vec::from_iter(affected_packages(&workspace, &[file.to_owned()]).unwrap());
        assert_eq!(affected("node/agent/src/gone.rs"), ["spine-agent", "spine-node", "spine-tests"]);
        assert_eq!(affected("node/core/tests/scripts/new"), ["spine-core", "spine-tests"]);
        assert_eq!(affected("docs/services.md"), ["spine-tests"]);
        assert!(affected("Cargo.lock").iter().any(|name| name == "spine-core"));
    }

    #[test]
    fn changed_new_deleted_and_renamed_files_count() {
        let place = tempfile::tempdir().unwrap();
        let workspace = Workspace { root: place.path().to_owned(), ..Workspace::find().unwrap() };
        let git = |line: &str| workspace.git(&line.split(' ').collect::<Vec<_>>()).unwrap();
        let write = |name: &str, text: &str| fs::write(place.path().join(name), text).unwrap();
        for name in ["changed", "deleted", "kept", "renamed"] {
            write(name, name);
        }
        git("init --quiet");
        git("add .");
        git(
            "-c user.name=test -c user.email=test@example.com commit --no-gpg-sign --no-verify --message=first",
        );
        assert!(files(&workspace, "HEAD").is_err(), "no change is no success");
        write("changed", "");
        write("new", "");
        git("rm deleted");
        git("mv renamed moved");
        assert_eq!(files(&workspace, "HEAD").unwrap(), ["changed", "deleted", "moved", "renamed", "new"]);
    }
}
