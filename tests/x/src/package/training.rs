//! Records which code the servers run most, so that the compiler can optimize for it (profile-guided optimization).
//!
//! No function takes more than a few percent of a request, and much of the time goes into fetching code. With a profile,
//! the compiler inlines the frequent paths and puts them close together. The profile is recorded anew for each build,
//! because it fits only the sources that it was made from.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    binary::{Build, Toolchain},
    empty_directory, output,
};
use crate::cargo::cargo;

/// Flags for a program that counts in a mapped file, because the benchmarks end their servers with `SIGKILL`.
const COUNTING: [&str; 3] = ["-Cprofile-generate", "-Cllvm-args=-runtime-counter-relocation", WITHOUT_VALUES];
/// Flag of both builds. A mapped file can't hold values, such as the targets of indirect calls.
pub(super) const WITHOUT_VALUES: &str = "-Cllvm-args=-disable-vp";
/// Arguments that make the last step of that build short. The counters are placed before it.
const QUICK_LINK: [&str; 2] = ["-Clto=thin", "-Copt-level=0"];
/// Argument for the last step of the final build. The program's own crate was counted without optimization, so its counts
/// don't fit. It only reads the command line.
pub(super) const IGNORE_MISMATCH: &str = "-Cllvm-args=-no-pgo-warn-mismatch";

/// Arguments of the benchmarks that are run. Code that none of them reaches is optimized for size.
const LOADS: [&str; 4] = [
    "--etcd --quick --pairs 1 --only puts,ranges,native,txns,watches,reports,leases,keys",
    "--consul --quick --pairs 1 --only queries,writes,agent-dns",
    "--fleet --quick --hosts 300 --ttl-checks --then broadcast",
    "--mesh --quick",
];

/// Builds a counting binary, runs the benchmarks on it, and returns the path of the profile.
pub(super) fn record_profile(build: &Build<'_>) -> io::Result<PathBuf> {
    if let Some(name) =
        ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"].iter().find(|name| env::var_os(name).is_some())
    {
        return Err(io::Error::other(format!(
            "unset {name}: it overrides the flags that record and use the profile"
        )));
    }
    let merger = profile_merger(build)?;
    let counting = build.run(&COUNTING, &QUICK_LINK)?;
    let place = empty_directory(build.target.join("training"))?;
    let counts = empty_directory(place.join("counts"))?;
    for load in LOADS {
        let mut bench = cargo();
        bench.args(["run", "--release", "--locked", "--example=bench", "--"]).args(load.split(' '));
        // Spine also stands in for its peers, which therefore needn't be installed.
        bench.envs(["SPINE_BIN", "ETCD_BIN", "CONSUL_BIN"].map(|name| (name, &counting)));
        // `%c` maps the file, and with `%m` all processes share it.
        bench.env("LLVM_PROFILE_FILE", counts.join("%c%m.profraw")).env_remove("SPINE_OLD_BIN");
        // A counting server is slow, and may miss a time limit of a benchmark. What it has done until then counts.
        if let Err(error) = output(bench.current_dir(build.root)) {
            eprintln!(
                "warning: the profile lacks a part of `bench {load}`, so the binary may be slower: {error}"
            );
        }
    }
    merge(&merger, &counts, &place.join("spine.profdata"))
}

/// Path of `llvm-profdata`. It must be of the compiler's version, so rustup installs it.
fn profile_merger(build: &Build<'_>) -> io::Result<PathBuf> {
    let Toolchain { sysroot, host } = &build.toolchain;
    let merger = sysroot.join("lib/rustlib").join(host).join("bin/llvm-profdata");
    if !merger.exists() {
        output(Command::new("rustup").args(["component", "add", "llvm-tools"]).current_dir(build.root))?;
    }
    Ok(merger)
}

fn merge(merger: &Path, counts: &Path, profile: &Path) -> io::Result<PathBuf> {
    if fs::read_dir(counts)?.next().is_none() {
        return Err(io::Error::other("no server has recorded a profile; see the errors above"));
    }
    output(Command::new(merger).arg("merge").arg(counts).arg("--output").arg(profile))?;
    Ok(profile.to_owned())
}
