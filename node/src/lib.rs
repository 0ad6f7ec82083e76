//! Spine as a library: a replicated registry in your program.
//!
//! # A server
//! With the default features, a program carries what the binary has: TLS, governance, and the APIs that it
//! chooses to serve. `examples/secure_node.rs` in the repository is such a program.
//!
//! | to | use |
//! |---|---|
//! | found a cluster, or join one | `setup::Setup`, with `Options` for the name, the directory and the ports |
//! | start and stop the server | `Server::start` with `Prepared::config` and [`World::real`]; `Server::stop` |
//! | invite further servers | `Server::invite_servers` |
//! | register, read, write, watch | `Server::client`, which has all calls of `spine_client` |
//!
//! # A node alone
//! A program may also embed just the registry, without a port for clients. It depends on this crate with
//! `default-features = false`, and starts one node or several. `examples/embedded` is such a program.
//!
//! | to | use |
//! |---|---|
//! | start and stop a node | [`Node::start`] with [`NodeSettings`], [`World::real`] and [`Uncounted`]; [`Node::stop`] |
//! | form a cluster | [`NodeSettings::peers`], [`PeerSettings`], [`PeerPort`], [`Peer`] |
//! | change something | [`Node::registry`], then [`Registry::propose`](spine_api::Registry::propose) with a [`Command`](spine_core::Command) |
//! | read | [`Read::read`](spine_api::Read::read) with a [`Query`](spine_core::Query) |
//! | follow changes | [`Read::watch`](spine_api::Read::watch) |
//!
//! Nodes find each other over the network of their [`World`]. Each keeps its data in a directory of its own.
//! A process may run any number of nodes. Each has threads of its own, so a busy program can't hold it up.
//! They share only the threads of sled, which stores the state: seven of them start with its first use, and
//! stay until the process ends. When a disk fails, sled may panic. Spine turns that into an error, but the
//! program's panic hook is called first.
//!
//! This crate has no code of its own but the program `spine`. It gathers the crates of a server under one
//! name.

#[cfg(feature = "server")]
pub use spine_client;
pub use spine_core;
pub use spine_registry as spine_api;
#[doc(inline)]
pub use spine_replica::{
    Node, NodeSettings, World,
    metrics_sink::{self, Uncounted},
    node::{self, PeerPort, PeerSettings},
    raft::{self, Peer},
};
#[cfg(feature = "server")]
#[doc(inline)]
pub use spine_server::{
    config::{Config, ConfigError, HostPort, Options, OrOff},
    server::{ServeError, Server},
    setup,
};
