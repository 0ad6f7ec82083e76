//! The interface between Spine's APIs and its replicated state: the trait [`Registry`], the [`View`]s through
//! which every read passes, access control, and the hub that wakes watchers. [`local::Local`] is a registry
//! in memory.
//!
//! The feature `dialects` adds what several APIs share, such as logins, locks and the mesh's CA. A program
//! that embeds a registry doesn't need it.
//!
//! The crate depends on `spine-core` and `spine-grant`. It knows no API, and neither Raft nor a disk.

pub mod access;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod bearer;
#[doc(hidden)]
pub mod caller;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod client_address;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod compiling;
#[doc(hidden)]
pub mod cut_off;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod draw;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod excess;
#[doc(hidden)]
pub mod fair;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod feed;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub use spine_model::config_entry::gateway;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod grpc_status;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod history;
pub mod hub;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod jwt;
pub mod limits;
pub mod local;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod login;
#[doc(hidden)]
pub mod memory;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod mesh;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod objects;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod overview;
#[doc(hidden)]
pub mod pace;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod queue;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod reach;
pub mod read;
pub mod registry;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod restore;
pub mod seal;
pub mod secrets;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod shares;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod snapshot_file;
#[doc(hidden)]
pub mod spool;
pub mod upgrade;
pub mod view;
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub mod workers;

pub use self::{
    read::{Blocking, Read},
    registry::{AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, Role},
    view::View,
};

/// Name of the request header that every HTTP probe sends. Servers and agents recognize probes by it.
pub const PROBE_HEADER: &str = "x-spine-probe";

#[doc(hidden)]
pub use spine_model::duration;
