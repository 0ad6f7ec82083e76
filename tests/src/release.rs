//! Servers of earlier releases, built from the history of the repository.
//!
//! `tests/upgrade/releases.toml` names the commits. A release is built once, into `releases/COMMIT` in the
//! target directory. Third-party crates that it has in common with this checkout are built once for both.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde::Deserialize;
use spine_x::{
    cargo::{cargo_into, target},
    version,
};

/// An earlier release.
#[derive(Clone, Debug, Deserialize)]
pub struct Release {
    /// Version number.
    pub version: String,
    /// Full id of its commit.
    pub commit: String,
    /// Summary of its changes.
    pub what: String,
}

#[derive(Debug, Deserialize)]
struct Releases {
    release: Vec<Release>,
}

/// All releases, the oldest first.
pub fn all() -> Vec<Release> {
    let list = root().join("tests/upgrade/releases.toml");
    let text = fs::read_to_string(&list).expect("the list of releases is there");
    let releases: Releases = toml::from_str(&text).expect("the list of releases is one");
    releases.release
}

/// Newest of the earlier releases.
pub fn previous() -> Release {
    all().pop().expect("the list of releases isn't empty")
}

/// Release with this version.
pub fn named(version: &str) -> Release {
    all().into_iter().find(|release| release.version == version).expect("the list of releases has it")
}

impl Release {
    /// Path of its binary, which is built unless that was done before.
    ///
    /// # Panics
    /// If the history doesn't have the commit, or the release doesn't build. The message says what to do.
    pub fn binary(&self) -> PathBuf {
        let folder = Path::new("releases").join(&self.commit);
        let place = target().expect("cargo has built this test").join(&folder);
        let binary = place.join("debug/spine");
        fs::create_dir_all(&place).expect("a place in the target directory");
        // Tests that start together build it only once. The lock ends with the file handle, also after a
        // panic.
        let lock = File::create(place.join("lock")).expect("a place in the target directory");
        lock.lock().expect("a fresh lock file can be locked");
        if binary.exists() {
            return binary;
        }
        let tree = place.join("tree");
        self.check_out(&tree);
        // Two releases may have the same version in their manifests.
        let version = format!("{}+{}", self.version, &self.commit[..9]);
        version::stamp(&tree, &version).expect("a release has a manifest with a version");
        share_dev_profile(&tree);
        let mut cargo = cargo_into(&folder);
        cargo
            // Up to 0.3.0, the binary alone is built with fewer features of other crates. With an example,
            // cargo selects the features that the tests have.
            .args(["build", "--workspace", "--bin", "spine", "--example", "lookup"])
            .current_dir(&tree)
            // The same flag as in .cargo/config.toml, for the same reason. This variable replaces the flags
            // of all such files. Cargo would join them, and compile every third-party crate again.
            .env("RUSTFLAGS", "--cfg tokio_unstable")
            // Incremental compilation doesn't help a single build.
            .env("CARGO_INCREMENTAL", "0");
        let built = cargo.status().expect("cargo starts");
        assert!(built.success(), "release {} ({}) does not build: {built}", self.version, self.commit);
        binary
    }

    /// Extracts the files of its commit into `tree`.
    fn check_out(&self, tree: &Path) {
        let known = git(["cat-file", "-e", &format!("{}^{{commit}}", self.commit)]).status();
        assert!(
            known.expect("git starts").success(),
            "the history here does not have release {} ({}): this is a shallow clone; `git fetch --unshallow` brings the rest",
            self.version,
            self.commit
        );
        // Removes the files of an interrupted attempt.
        let _ = fs::remove_dir_all(tree);
        fs::create_dir_all(tree).expect("a place in the target directory");
        let mut archive = git(["archive", "--format=tar", &self.commit])
            .stdout(Stdio::piped())
            .spawn()
            .expect("git starts");
        let unpacked = Command::new("tar")
            .args(["-x", "-C"])
            .arg(tree)
            .stdin(archive.stdout.take().expect("it was asked for"))
            .status()
            .expect("tar starts");
        let archived = archive.wait().expect("a child can be waited for");
        assert!(
            archived.success() && unpacked.success(),
            "git archive of {}: {archived}, tar: {unpacked}",
            self.commit
        );
    }
}

/// Gives the release in `tree` the dev profile of this checkout. With its own, cargo would compile every
/// third-party crate again.
fn share_dev_profile(tree: &Path) {
    let manifest = |root: &Path| -> toml::Table {
        let text = fs::read_to_string(root.join("Cargo.toml")).expect("a workspace has a manifest");
        text.parse().expect("a manifest is TOML")
    };
    let (ours, mut theirs) = (manifest(root()), manifest(tree));
    theirs["profile"]["dev"] = ours["profile"]["dev"].clone();
    fs::write(tree.join("Cargo.toml"), theirs.to_string()).expect("a place in the target directory");
}

fn git<const N: usize>(arguments: [&str; N]) -> Command {
    let mut git = Command::new("git");
    // The checkout may belong to another user than the one who runs the tests.
    git.args(["-c", "safe.directory=*"]).args(arguments).current_dir(root());
    git
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace")
}
