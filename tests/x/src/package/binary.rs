//! The static binary.
//!
//! It is linked with glibc, so it needs no second Rust target and no C compiler for musl, and has the C
//! library that all tests use. Only the last link has to know that the program is static.

use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    PROGRAM, copy, output,
    training::{IGNORE_MISMATCH, WITHOUT_VALUES, record_profile},
};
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
    let build = Build { root, target, toolchain: Toolchain::of(root)? };
    let profile = record_profile(&build)?;
    build.run(
        &[&format!("-Cprofile-use={}", profile.display()), WITHOUT_VALUES],
        &[LINK_ARGUMENTS, &[IGNORE_MISMATCH]].concat(),
    )
}

/// Builds of the binary in the profile `packaged`.
pub(super) struct Build<'a> {
    pub(super) root: &'a Path,
    pub(super) target: &'a Path,
    pub(super) toolchain: Toolchain,
}

impl Build<'_> {
    /// Builds with `flags` for all crates and `last` for the program alone, and returns its path.
    pub(super) fn run(&self, flags: &[&str], last: &[&str]) -> io::Result<PathBuf> {
        let host = &self.toolchain.host;
        let mut cargo = cargo();
        // Without the rest of the workspace, the binary gets no features that only tests ask for.
        cargo.args(["rustc", "--profile=packaged", "--locked", PACKAGE, "--bin=spine"]);
        // With a target, build scripts and macros don't get the flags.
        cargo.args(["--target", host, "--config", &format!("build.rustflags={flags:?}")]);
        output(cargo.arg("--").args(last).current_dir(self.root))?;
        Ok(self.target.join(host).join("packaged/spine"))
    }
}

/// The pinned compiler.
pub(super) struct Toolchain {
    pub(super) sysroot: PathBuf,
    /// Name of this machine's target.
    pub(super) host: String,
}

impl Toolchain {
    fn of(root: &Path) -> io::Result<Self> {
        let print = |what| output(Command::new("rustc").args(["--print", what]).current_dir(root));
        Ok(Self { sysroot: print("sysroot")?.into(), host: print("host-tuple")? })
    }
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
