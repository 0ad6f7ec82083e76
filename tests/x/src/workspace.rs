//! Directories of the workspace and of its builds, and its files.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use spine_x::cargo::target;

use crate::install;

/// Sources and builds that the stages use.
#[derive(Clone)]
pub(crate) struct Workspace {
    /// Directory of the root manifest.
    pub(crate) root: PathBuf,
    /// Cargo's target directory. The caches of `cargo x` are also there, so that deleting it deletes
    /// everything.
    pub(crate) target: PathBuf,
    /// Profile of the servers under test.
    pub(crate) profile: Profile,
}

/// Profile of the root manifest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    Dev,
    /// Optimized and incremental, for bounds on time and memory.
    Optimized,
    /// The profile of packages, and of published figures.
    Release,
}

impl Profile {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Optimized => "optimized",
            Self::Release => "release",
        }
    }
}

impl Workspace {
    /// Finds both directories by cargo's variables for this crate, and by the path of this program.
    ///
    /// # Errors
    /// The program wasn't started by cargo.
    pub(crate) fn find() -> Result<Self, String> {
        match (root(), target()) {
            (Some(root), Some(target)) => Ok(Self { root, target, profile: Profile::Dev }),
            _ => Err("must be started by cargo: `cargo x`".to_owned()),
        }
    }

    pub(crate) fn with_profile(&self, profile: Profile) -> Self {
        Self { profile, ..self.clone() }
    }

    /// Path of a program that cargo builds in this profile.
    pub(crate) fn binary(&self, name: &str) -> PathBuf {
        let folder = if self.profile == Profile::Dev { "debug" } else { self.profile.name() };
        self.target.join(folder).join(name)
    }

    /// Paths of the files that git tracks, and of new ones that it doesn't ignore.
    pub(crate) fn files(&self) -> Result<Vec<String>, String> {
        let listed = self.git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let present = listed.split_terminator('\0').filter(|path| self.root.join(path).is_file());
        Ok(present.map(str::to_owned).collect())
    }

    /// Output of a command of git.
    pub(crate) fn git(&self, arguments: &[&str]) -> Result<String, String> {
        let mut git = Command::new("git");
        // Git sets these for its hooks, and they would override the directory.
        git.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE").env_remove("GIT_WORK_TREE");
        install::output(git.args(arguments).current_dir(&self.root))
    }
}

/// Directory of the root manifest, two levels above this crate's. It is read at run time, because clones that
/// share a target directory share this program.
pub(crate) fn root() -> Option<PathBuf> {
    let own = std::env::var_os("CARGO_MANIFEST_DIR")?;
    Path::new(&own).ancestors().nth(2).map(Path::to_owned)
}
