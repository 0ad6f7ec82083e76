//! Cargo, for programs that cargo itself has started.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Prefixes of the variables in which cargo describes the running package.
const OF_A_PACKAGE: [&str; 2] = ["CARGO_PKG_", "CARGO_MANIFEST_"];

/// Command for the cargo that started this program, so that the pinned toolchain is used everywhere.
///
/// It doesn't get the variables that describe this program's own package. Some build scripts, such as ring's,
/// depend on them. They would run again, and their crates would be rebuilt, whenever a build from here
/// follows one from a terminal.
pub fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        let named = name.to_string_lossy();
        if OF_A_PACKAGE.iter().any(|prefix| named.starts_with(prefix)) {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// The same, for a build whose programs go to `folder` in the target directory, where no other build replaces
/// them. Everything else is shared with the other builds, so that equal crates are compiled once.
///
/// # Panics
/// If cargo hasn't built this program.
pub fn cargo_into(folder: impl AsRef<Path>) -> Command {
    let target = target().expect("cargo puts what it builds below TARGET/PROFILE");
    let mut cargo = cargo();
    cargo.env("CARGO_TARGET_DIR", target.join(folder)).env("CARGO_BUILD_BUILD_DIR", target);
    cargo
}

/// Target directory of this program, if cargo has built it.
pub fn target() -> Option<PathBuf> {
    profile()?.parent().map(Path::to_owned)
}

/// Directory of this program's profile in the target directory, if cargo has built it.
pub fn profile() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.ancestors().find(|directory| directory.join(".cargo-lock").exists()).map(Path::to_owned)
}
