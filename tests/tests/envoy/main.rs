//! The service mesh with real Envoys and gRPC clients, started by the commands that users type. Run by
//! `cargo x compat`.

#![cfg(test)]

mod application;
mod commands;
mod gateway;
mod grpc;
mod load;
mod mesh;
mod sidecars;
