//! xDS server: configures Envoy sidecars, gateways and gRPC clients from the registry.
//!
//! ```text
//!  View ──► read ──► build ──► Snapshot ──► Stream ──► responses
//!           queries  messages  versioned    order, what the client has
//!           rights   of Envoy  resources       ▲
//!                                              └────── requests
//! ```
//!
//! `build`, `stream` and [`bootstrap`] are pure. `read` asks a view and keeps what many proxies share. Only
//! `server` waits.
//!
//! Invariants:
//! - A server answers from the state that it has applied. It needs no leader, and a stream writes nothing.
//! - The version of a resource is the same on every server, so a proxy that changes servers gets nothing
//!   again.
//! - A stream has no queue. A slow proxy skips snapshots.
//!
//! The crate depends on `spine-registry` and `spine-core`, on `spine-proto`, on `spine-model` for the
//! filters of subsets, and on nothing that implements the registry.
//!
//! For TCP each known caller has a filter chain of its own (`build/sidecar/tcp.rs`), so that an intention closes only
//! its connections. `server/refusal.rs` closes the port of a sidecar whose credential is refused. `build/readings.rs`
//! and `build/gateway/ambiguous.rs` handle paths that servers read in different ways. `build/http.rs` has the
//! settings with which HTTP passes unchanged. Whatever can't evaluate the permissions of an intention denies.

pub mod bootstrap;
mod build;
pub mod envoy;
mod identity;
pub mod limits;
mod read;
mod resource;
mod server;
mod stream;

pub use self::{
    identity::Identity,
    resource::ResourceType,
    server::{Observer, add_services},
};
