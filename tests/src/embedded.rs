//! Program in `examples/embedded`, which has a registry embedded and is outside of the workspace.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use spine_x::cargo::target;

type BuildResult<T> = Result<T, Box<dyn Error>>;

fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("the tests lie in the workspace").to_owned()
}

/// Cargo command for the example. The example gets a copy of the workspace's lock file, and so the same
/// versions.
fn cargo(arguments: &[&str]) -> BuildResult<Command> {
    let lock = root().join("examples/embedded/Cargo.lock");
    fs::copy(root().join("Cargo.lock"), lock)?;
    let mut cargo = spine_x::cargo::cargo();
    // Its third-party crates have other features than the workspace's, so there is little to share. In a
    // directory of its own, its build doesn't make other calls of cargo wait.
    cargo.env("CARGO_TARGET_DIR", target().ok_or("cargo hasn't built this program")?.join("embedded"));
    cargo.args(arguments).args(["--offline", "--manifest-path"]);
    cargo.arg(root().join("examples/embedded/Cargo.toml"));
    Ok(cargo)
}

/// Sorted names of its crates.
///
/// # Errors
/// The error output of cargo.
pub fn crates() -> BuildResult<Vec<String>> {
    let tree = cargo(&["tree", "--edges", "normal", "--prefix", "none", "--format", "{p}"])?.output()?;
    if !tree.status.success() {
        return Err(String::from_utf8_lossy(&tree.stderr).into());
    }
    let mut crates: Vec<String> = String::from_utf8(tree.stdout)?
        .lines()
        .filter_map(|line| line.split_whitespace().next().map(str::to_owned))
        .collect();
    crates.sort();
    crates.dedup();
    Ok(crates)
}

/// Checks that the example compiles. That is much faster than a build.
///
/// # Errors
/// The example doesn't compile.
pub fn check() -> BuildResult<()> {
    if cargo(&["check"])?.status()?.success() { Ok(()) } else { Err("the example doesn't compile".into()) }
}

/// Builds the example in the profile of the tests, and returns the path of the program.
///
/// # Errors
/// The example doesn't build.
pub fn build() -> BuildResult<PathBuf> {
    built(cargo(&["build"])?)
}

/// Builds the example optimized and without symbols.
///
/// # Errors
/// The example doesn't build.
pub fn build_optimized() -> BuildResult<PathBuf> {
    let mut cargo = cargo(&["build", "--release"])?;
    cargo.env("CARGO_PROFILE_RELEASE_STRIP", "symbols");
    built(cargo)
}

fn built(mut build: Command) -> BuildResult<PathBuf> {
    build.args(["--message-format", "json-render-diagnostics"]);
    let built = build.stderr(Stdio::inherit()).output()?;
    if !built.status.success() {
        return Err("the example doesn't build".into());
    }
    let program = String::from_utf8(built.stdout)?
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .find_map(|message| message["executable"].as_str().map(PathBuf::from));
    program.ok_or_else(|| "cargo doesn't name what it has built".into())
}
