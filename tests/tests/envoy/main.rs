//! The service mesh with real Envoys and gRPC clients, started by the commands that users type. Run by
//! `cargo x compat`.

#![cfg(test)]

mod application;
mod commands;
mod ejection;
mod failures;
mod gateway;
mod grpc;
mod intentions;
mod load;
mod mesh;
mod paths;
mod refusal;
mod restarts;
mod rollout;
mod settings;
mod sidecars;
mod silence;
mod status;
mod traffic;
mod wire;
