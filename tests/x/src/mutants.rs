//! `cargo x mutants`: cargo-mutants makes one small change after another in the files that
//! `.cargo/mutants.toml` names, and a test of the changed crate must fail for each.
//!
//! A run takes hours. It skips the mutants that earlier runs have caught, even if the code has changed since,
//! until `mutants.out` in the target directory is deleted. Further arguments go to cargo-mutants, such as
//! `--in-diff PATCH` or `--jobs 4`.

use std::{
    fs, io,
    process::{Command, ExitCode},
};

use spine_x::{cache, cargo::cargo};

use crate::{install::must, workspace::Workspace};

/// Version of cargo-mutants. The excluded mutants are named in its words.
const VERSION: &str = "27.1.0";
/// Exit code of cargo-mutants if the tests of a mutant didn't end, whether or not others were missed.
const TIMED_OUT: i32 = 3;

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> ExitCode {
    match are_all_caught(workspace, arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo x mutants: {error}");
            ExitCode::FAILURE
        }
    }
}

fn are_all_caught(workspace: &Workspace, arguments: &[String]) -> io::Result<bool> {
    let installation = cache::installed(&format!("cargo-mutants-{VERSION}"), |directory| {
        let install = ["install", "cargo-mutants", "--locked", "--debug", "--version", VERSION, "--root"];
        must(cargo().args(install).arg(directory)).map_err(io::Error::other)
    })?;
    let status = Command::new(installation.join("bin/cargo-mutants"))
        .args(["mutants", "--iterate", "--output"])
        .arg(&workspace.target)
        .args(arguments)
        .current_dir(&workspace.root)
        // Each copy of the sources gets its own builds. In a shared directory, cargo would later take a
        // mutant for the build of the checkout.
        .envs([("CARGO_TARGET_DIR", "target"), ("CARGO_BUILD_BUILD_DIR", "target")])
        // Nobody reads the smallest failing case.
        .env("PROPTEST_MAX_SHRINK_ITERS", "0")
        .status()?;
    // A mutant that makes a test loop for ever is caught, too.
    if status.code() == Some(TIMED_OUT) {
        return Ok(fs::read(workspace.target.join("mutants.out/missed.txt"))?.is_empty());
    }
    Ok(status.success())
}
