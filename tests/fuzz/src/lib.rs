//! Fuzz targets for the parsers that Spine has of its own. `cargo x fuzz` runs them under a coverage-guided
//! fuzzer, and `cargo test` on their seeds.
//!
//! A target panics if a property doesn't hold. It adds the checksums and signatures that a fuzzer can't
//! guess, so that the code behind them is reached.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

mod catalog;
mod input;
mod seeds;
mod state;

/// Compiles files of other crates as modules of this one. Depending on those crates would add the whole
/// server to the fuzzer's build, and their parsers are private. These files, with their unit tests, can use
/// only the dependencies of this crate, and no other module of their own.
macro_rules! files_of_other_crates {
    ($($name:ident = $path:literal;)*) => {$(
        #[allow(dead_code, unreachable_pub, clippy::all, clippy::pedantic, reason = "its own crate lints it")]
        #[path = $path]
        mod $name;
    )*};
}

files_of_other_crates! {
    agent_message = "../../../node/agent/src/dns/message.rs";
    etcd_jwt = "../../../node/dialects/etcd/src/auth/jwt.rs";
    bolt_writer = "../../../node/dialects/etcd/tests/etcd/snapshot_files/writer.rs";
    consul = "../../fixtures/src/consul.rs";
    disk = "../../fixtures/src/disk.rs";
    issuer = "../../fixtures/src/issuer.rs";
    segment = "../../fixtures/src/segment.rs";
}

mod targets {
    pub(crate) mod dns;
    pub(crate) mod duration;
    pub(crate) mod etcd_snapshot;
    pub(crate) mod etcd_token;
    pub(crate) mod filter;
    pub(crate) mod hcl;
    pub(crate) mod invitation;
    pub(crate) mod jwt;
    pub(crate) mod log;
    pub(crate) mod objects;
    pub(crate) mod recovery_file;
    pub(crate) mod rules;
    pub(crate) mod snapshot;
}

use std::{env, fs, path::PathBuf};

use rustix::process::{Resource, Rlimit, setrlimit};

/// Fuzz target.
pub struct Target {
    /// Name, which is that of its file.
    pub name: &'static str,
    /// Checks one input. Returns true if the parser has accepted it.
    pub run: fn(&[u8]) -> bool,
    /// Inputs with which the fuzzer begins.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

macro_rules! table {
    ($($name:ident),*) => {
        &[$(Target { name: stringify!($name), run: targets::$name::run, seeds: targets::$name::seeds }),*]
    };
}

/// All targets.
pub const TARGETS: &[Target] = table![
    dns,
    duration,
    etcd_snapshot,
    etcd_token,
    filter,
    hcl,
    invitation,
    jwt,
    log,
    objects,
    recovery_file,
    rules,
    snapshot
];

/// Limit of the allocated memory. The fuzzer only notices the part that is written to.
const ALLOCATED_BYTES_MAX: u64 = 2 << 30;

/// Prepares the fuzzer's process for the target that `SPINE_FUZZ_TARGET` names. Its seeds are added to the
/// corpus, which is the first directory among the arguments.
pub fn prepare() -> &'static Target {
    let name = env::var("SPINE_FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name);
    let target = target.expect("SPINE_FUZZ_TARGET must name a file of tests/fuzz/src/targets, without .rs");
    if let Some(corpus) = env::args_os().map(PathBuf::from).find(|argument| argument.is_dir()) {
        for (number, seed) in (target.seeds)().iter().enumerate() {
            fs::write(corpus.join(format!("seed-{number}")), seed).unwrap();
        }
    }
    let limit = Some(ALLOCATED_BYTES_MAX);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit }).unwrap();
    target
}
