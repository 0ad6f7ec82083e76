//! Directories of the workspace and of its builds.

use std::path::{Path, PathBuf};

use spine_x::cargo::target;

/// The two directories that the stages need.
pub(crate) struct Workspace {
    /// Directory of the root manifest.
    pub(crate) root: PathBuf,
    /// Cargo's target directory. The caches of `cargo x` are also there, so that deleting it deletes
    /// everything.
    pub(crate) target: PathBuf,
}

impl Workspace {
    /// Finds both directories by cargo's variables for this crate, and by the path of this program.
    ///
    /// # Errors
    /// The program wasn't started by cargo.
    pub(crate) fn find() -> Result<Self, String> {
        match (root(), target()) {
            (Some(root), Some(target)) => Ok(Self { root, target }),
            _ => Err("must be started by cargo: `cargo x`".to_owned()),
        }
    }
}

/// Directory of the root manifest, two levels above this crate's. It is read at run time, because clones that
/// share a target directory share this program.
pub(crate) fn root() -> Option<PathBuf> {
    let own = std::env::var_os("CARGO_MANIFEST_DIR")?;
    Path::new(&own).ancestors().nth(2).map(Path::to_owned)
}
