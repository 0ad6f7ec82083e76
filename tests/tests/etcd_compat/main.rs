//! Unmodified clients of etcd against the binary `spine`. Run by `cargo x compat`.
//!
//! The clients are installed by name, with the versions locked in `tests/compat/etcd/`, or as packages of the
//! system. With `--nocapture`, each library prints its version and the number of checks that passed.

mod commands;
mod curl;
mod faults;
mod history;
mod libraries;
mod maintenance;
mod members;
mod patroni;
mod pings;
mod program;
mod quorum;
mod servers;
mod snapshots;
mod stops;
mod tls;
mod tokens;
mod tools;
