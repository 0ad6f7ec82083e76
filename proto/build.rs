//! Compiles the protobuf definitions in pure Rust, so that no installation of protoc is needed.

use std::{env, path::PathBuf};

use prost::Message;

const NATIVE: &[&str] = &[
    "spine/v1/admin.proto",
    "spine/v1/audit.proto",
    "spine/v1/catalog.proto",
    "spine/v1/common.proto",
    "spine/v1/governance.proto",
    "spine/v1/health.proto",
    "spine/v1/kv.proto",
    "spine/v1/lease.proto",
    "spine/v1/lock.proto",
    "spine/v1/members.proto",
    "spine/v1/mesh.proto",
    "spine/v1/proxies.proto",
    "spine/v1/mirror.proto",
    "spine/v1/secret.proto",
    "spine/v1/session.proto",
    "spine/v1/watch.proto",
];

const INTERNAL: &[&str] = &[
    "spine/internal/v1/condition.proto",
    "spine/internal/v1/digests.proto",
    "spine/internal/v1/forward.proto",
    "spine/internal/v1/hello.proto",
    "spine/internal/v1/membership.proto",
    "spine/internal/v1/probe.proto",
    "spine/internal/v1/raft.proto",
];

/// Messages with secrets. `src/lib.rs` implements `Debug` for them.
const SECRET: &[&str] = &[
    ".spine.internal.v1.Requester",
    ".spine.v1.GetLeafResponse",
    ".spine.v1.GetSecretResponse",
    ".spine.v1.PutSecretRequest",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=spine");
    let native = protox::compile(NATIVE, ["."])?;
    // Gives gRPC reflection the definitions of the native API, but not those of the protocols between servers.
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("spine_v1.bin");
    std::fs::write(descriptors, native.encode_to_vec())?;
    generate(native)?;
    generate(protox::compile(INTERNAL, ["."])?)
}

fn generate(definitions: prost_types::FileDescriptorSet) -> Result<(), Box<dyn std::error::Error>> {
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .skip_debug(SECRET)
        .compile_fds(definitions)?;
    Ok(())
}
