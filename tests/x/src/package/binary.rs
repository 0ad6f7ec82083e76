//! The static binary.
//!
//! It is linked with glibc, so it needs no second Rust target and no C compiler for musl, and has the C
//! library that all tests use. Only the last link has to know that the program is static.

use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
};

use super::{PROGRAM, copy, output};
use crate::cargo::cargo;

/// Arguments with which rustc links a static, stripped program. It must run in the root of the repository.
pub const LINK_ARGUMENTS: &[&str] = &[
    "-Ctarget-feature=+crt-static",
    "-Cstrip=symbols",
    "-Clink-arg=-Wl,-z,pack-relative-relocs",
    "-Clink-arg=deploy/static/name_services.c",
    // The file above comes after the C library on the linker's command line.
    "-Clink-arg=-Wl,--undefined=__nss_configure_lookup",
];

/// Cargo's argument that selects the crate of the binary.
pub(super) const PACKAGE: &str = "--package=spine-node";

/// Checks the binary `prebuilt`, or else a new one, and copies it to `destination`.
pub fn provide(root: &Path, target: &Path, prebuilt: Option<&Path>, destination: &Path) -> io::Result<()> {
    let built = prebuilt.map_or_else(|| build(root, target), |path| Ok(path.to_owned()))?;
    check(&built)?;
    copy(&built, destination, PROGRAM)
}

/// Builds the binary below the target directory, and returns its path.
fn build(root: &Path, target: &Path) -> io::Result<PathBuf> {
    let mut cargo = cargo();
    // Without the rest of the workspace, the binary gets no features that only tests ask for.
    cargo.args(["rustc", "--release", "--locked", PACKAGE, "--bin=spine"]);
    output(cargo.arg("--").args(LINK_ARGUMENTS).current_dir(root))?;
    Ok(target.join("release/spine"))
}

/// Checks that a program is static and stripped.
pub fn check(program: &Path) -> io::Result<()> {
    let headers = output(Command::new("readelf").args(["--wide", "--headers"]).arg(program))?;
    let defect = if headers.contains(" INTERP ") {
        "needs shared libraries"
    } else if headers.contains(" SYMTAB ") {
        "isn't stripped"
    } else {
        return Ok(());
    };
    Err(io::Error::other(format!("{} {defect}", program.display())))
}
