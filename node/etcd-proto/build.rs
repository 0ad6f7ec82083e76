//! Compiles the definitions of etcd's v3 API.

use std::{env, path::PathBuf};

use prost::Message;

const SERVICES: [&str; 8] = [
    "auth.proto",
    "cluster.proto",
    "election.proto",
    "kv.proto",
    "lease.proto",
    "lock.proto",
    "maintenance.proto",
    "watch.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut definitions = protox::compile(SERVICES, ["proto"])?;
    for file in &mut definitions.file {
        file.source_code_info = None;
    }
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("etcd.bin");
    std::fs::write(descriptors, definitions.encode_to_vec())?;
    // `spine-etcd` dispatches calls by itself.
    tonic_prost_build::configure().bytes(".").build_server(false).compile_fds(definitions)?;
    Ok(())
}
