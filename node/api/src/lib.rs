//! The APIs of Spine, called dialects. Each one converts requests to commands and queries, passes them to the
//! [`Registry`], and converts the results to responses. They make no decisions and don't depend on the
//! implementation of the registry: it may be a cluster of three servers or a value in memory
//! ([`local::Local`], which the tests of the dialects use).
//!
//! Without the feature `dialects`, this crate only contains the [`Registry`] interface, for programs that
//! embed a registry.

pub mod access;
#[cfg(feature = "dialects")]
mod client_address;
#[cfg(feature = "dialects")]
mod compiling;
#[cfg(feature = "dialects")]
pub mod consul;
#[cfg(feature = "dialects")]
pub mod dns;
#[cfg(feature = "dialects")]
mod draw;
#[cfg(feature = "dialects")]
mod duration;
#[cfg(feature = "dialects")]
pub mod excess;
#[cfg(feature = "dialects")]
pub mod gateway;
pub mod hub;
pub mod limits;
pub mod local;
#[cfg(feature = "dialects")]
pub mod login;
#[cfg(feature = "dialects")]
pub mod mesh;
#[cfg(feature = "dialects")]
pub mod native;
#[cfg(feature = "dialects")]
pub mod queue;
pub mod read;
pub mod registry;
#[cfg(feature = "dialects")]
pub mod restore;
pub mod seal;
pub mod secrets;
#[cfg(feature = "dialects")]
pub mod snapshot_file;
#[cfg(feature = "dialects")]
pub mod ui;
pub mod upgrade;
pub mod view;

pub use self::{
    read::{Blocking, Read},
    registry::{AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, Role},
    view::View,
};

/// Name of the request header that every HTTP probe sends. Servers and agents recognize probes by it.
pub const PROBE_HEADER: &str = "x-spine-probe";
