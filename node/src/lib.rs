//! Spine as a library: Raft, storage, the registry on top of them, and the tasks around them.
//!
//! Clock, network, files, random numbers and storage engine come in through [`world`], so that a simulator can replace
//! them and run the same code. [`Node::start`] puts everything together.
//!
//! # A registry in your program
//! A program may embed a registry, without the binary and without a port for clients. It depends on this crate with
//! `default-features = false`, and starts one node or several. [`Node::registry`] returns the interface that all APIs
//! use: [`Registry::propose`](spine_api::Registry::propose) changes something, [`Read::read`](spine_api::Read::read)
//! answers a [`Query`](spine_core::Query), [`Read::watch`](spine_api::Read::watch) follows changes.
//!
//! Nodes find each other over the network of their [`World`]. Each keeps its data in a directory of its own. Nothing is
//! global, so a process may run any number of nodes. [`Node::stop`] stops one in order. `examples/embedded` in the
//! repository is such a program.

#[cfg(feature = "server")]
pub mod agent;
#[cfg(feature = "server")]
pub mod backup;
#[cfg(feature = "server")]
pub mod ca;
#[cfg(feature = "server")]
pub mod cli;
pub mod condition;
#[cfg(feature = "server")]
pub mod config;
#[cfg(feature = "server")]
pub mod control;
#[cfg(feature = "server")]
pub mod core_dumps;
#[cfg(feature = "server")]
mod definitions;
pub mod digests;
pub mod forward;
pub mod leader;
pub mod limits;
#[cfg(feature = "server")]
pub mod machine;
pub mod members;
pub mod metrics_sink;
pub mod node;
mod owner_only;
pub mod peer;
mod preface;
pub mod probe;
pub mod raft;
pub mod registry;
#[cfg(feature = "server")]
pub mod seal;
#[cfg(feature = "server")]
pub mod server;
pub mod startup;
pub mod storage;
mod tasks;
#[cfg(feature = "server")]
pub mod telemetry;
pub mod tls;
pub mod trace;
#[cfg(feature = "server")]
mod unquoted;
pub mod world;

pub use {spine_api, spine_core};

pub use self::{
    node::{Node, NodeSettings},
    world::World,
};
