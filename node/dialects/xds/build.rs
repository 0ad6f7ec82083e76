//! Compiles the part of Envoy's API that Spine uses.

use std::{env, path::PathBuf};

use prost::Message;

const FILES: [&str; 7] = [
    "cluster.proto",
    "common.proto",
    "discovery.proto",
    "guard.proto",
    "listener.proto",
    "route.proto",
    "tls.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let definitions = protox::compile(FILES, ["proto"])?;
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("envoy.bin");
    std::fs::write(descriptors, definitions.encode_to_vec())?;
    // With sorted maps, equal messages have equal bytes. Versions of resources rely on that.
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(definitions)?;
    Ok(())
}
