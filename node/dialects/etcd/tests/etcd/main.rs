//! Tests of etcd's API on a registry in memory.

#![expect(clippy::unwrap_used, reason = "tests")]

mod hashes;
mod limits;
mod memory;
mod passwords;
mod ranges;
mod scripts;
mod server;
mod snapshot_files;
mod tokens;
mod watches;
mod workers;
