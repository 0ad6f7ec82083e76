//! Compiles the protobuf definitions in pure Rust, so that no installation of protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=greeting.proto");
    Ok(tonic_prost_build::configure().compile_fds(protox::compile(["greeting.proto"], ["."])?)?)
}
