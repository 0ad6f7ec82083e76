//! Compiles the protobuf definitions in pure Rust, so that no installation of protoc is needed.

use std::{env, fs, path::PathBuf};

use prost::Message;

const NATIVE: &[&str] = &[
    "spine/v1/admin.proto",
    "spine/v1/audit.proto",
    "spine/v1/autopilot.proto",
    "spine/v1/catalog.proto",
    "spine/v1/common.proto",
    "spine/v1/effects.proto",
    "spine/v1/event.proto",
    "spine/v1/feed.proto",
    "spine/v1/governance.proto",
    "spine/v1/health.proto",
    "spine/v1/identity.proto",
    "spine/v1/kv.proto",
    "spine/v1/lease.proto",
    "spine/v1/link.proto",
    "spine/v1/lock.proto",
    "spine/v1/maintenance.proto",
    "spine/v1/members.proto",
    "spine/v1/mesh.proto",
    "spine/v1/objects.proto",
    "spine/v1/overview.proto",
    "spine/v1/proxies.proto",
    "spine/v1/mirror.proto",
    "spine/v1/query.proto",
    "spine/v1/relay.proto",
    "spine/v1/restore.proto",
    "spine/v1/secret.proto",
    "spine/v1/session.proto",
    "spine/v1/transaction.proto",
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
    ".spine.v1.AccessToken",
    ".spine.v1.AddLinkRequest",
    ".spine.v1.CreateFirstTokenRequest",
    ".spine.v1.CreateFirstTokenResponse",
    ".spine.v1.EnrollRequest",
    ".spine.v1.EnrollResponse",
    ".spine.v1.GetLeafResponse",
    ".spine.v1.GetSecretResponse",
    ".spine.v1.InviteResponse",
    ".spine.v1.Object",
    ".spine.v1.PreparedQueryDefinition",
    ".spine.v1.PutObjectRequest",
    ".spine.v1.PutSecretRequest",
    ".spine.v1.RestoreSnapshotRequest",
    ".spine.v1.Subscription",
];

/// Types that released programs may compare and hash, and their parts. prost derives that for no message that
/// contains a map or a list of messages. Without a leading dot, a name doesn't stand for the types within.
const HASHABLE: &[&str] = &[
    "v1.AccessRole",
    "v1.AccessToken",
    "v1.GetObjectResponse",
    "v1.Object",
    "v1.ObjectContent",
    "v1.ObjectContent.kind",
    "v1.PreparedQueryDefinition",
    "v1.PreparedQueryFailover",
    "v1.Proxy",
    "v1.PutObjectRequest",
    "v1.TeamStatus",
    "v1.PutObjectResponse",
    "v1.RegisterResponse",
    "v1.RegisterSidecarResponse",
    "v1.Service",
];

/// Statement with which tonic's code begins each call, in clients and in servers.
const CODEC: &str = "let codec = tonic_prost::ProstCodec::default();";

/// tonic's code for a unary call of a client and of a server, and what replaces it. `src/unary.rs` gives the
/// reason.
const UNARY_CALLS: [(&str, &str); 2] = [
    ("self.inner.unary(req, path, codec)", "crate::unary::call(&mut self.inner, req, path, codec)"),
    ("grpc.unary(method, req)", "crate::unary::answer(&mut grpc, method, req)"),
];

const HAS_SERVERS: bool = cfg!(feature = "server");

type BuildResult = Result<(), Box<dyn std::error::Error>>;

fn main() -> BuildResult {
    println!("cargo:rerun-if-changed=spine");
    let native = protox::compile(NATIVE, ["."])?;
    // Gives gRPC reflection the definitions of the native API, but not those of the protocols between
    // servers.
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("spine_v1.bin");
    fs::write(descriptors, native.encode_to_vec())?;
    generate(native, "spine.v1.rs")?;
    if HAS_SERVERS {
        generate(protox::compile(INTERNAL, ["."])?, "spine.internal.v1.rs")?;
    }
    Ok(())
}

fn generate(definitions: prost_types::FileDescriptorSet, file: &str) -> BuildResult {
    let builder =
        tonic_prost_build::configure().build_server(HAS_SERVERS).bytes(".").btree_map(".").skip_debug(SECRET);
    let builder = builder.boxed(".spine.v1.AskServerResponse.answer.diagnosis");
    let builder =
        HASHABLE.iter().fold(builder, |builder, name| builder.type_attribute(name, "#[derive(Eq, Hash)]"));
    builder.compile_fds(definitions)?;
    let path = PathBuf::from(env::var("OUT_DIR")?).join(file);
    Ok(fs::write(&path, with_shared_unary_calls(&fs::read_to_string(&path)?))?)
}

/// Replaces the codec and the call of each unary method. Methods with streams stay as they are.
fn with_shared_unary_calls(generated: &str) -> String {
    let mut parts = generated.split(CODEC);
    let mut code = parts.next().unwrap_or_default().to_owned();
    for call in parts {
        if let Some((generic, shared)) = UNARY_CALLS.iter().find(|(generic, _)| call.contains(generic)) {
            code += "let codec = crate::unary::AnyCodec;";
            code += &call.replace(generic, shared);
        } else {
            code += CODEC;
            code += call;
        }
    }
    code
}
