//! The interface of a Spine registry, and the APIs that are served on it. This crate has no code of its own:
//! it gathers `spine-registry` and the dialects under one name.
//!
//! A program writes through [`Registry`] and reads through [`Read`]. The registry may be a cluster, or
//! [`local::Local`], a state in memory. The feature `dialects` adds the APIs, which work on either.

#[cfg(not(feature = "dialects"))]
mod unused_limits;

pub use spine_registry::{
    AdminCommand, AdminOutcome, Blocking, Consistency, Context, Error, NodeStatus, Read, Registry, Role,
    View, local, read, registry, seal, secrets, upgrade, view,
};
#[doc(hidden)]
pub use spine_registry::{PROBE_HEADER, access, hub};
#[cfg(feature = "dialects")]
#[doc(hidden)]
pub use spine_registry::{excess, gateway, login, mesh, queue, restore, snapshot_file};
#[cfg(feature = "dialects")]
pub use {spine_consul as consul, spine_dns as dns, spine_native as native, spine_ui as ui};

/// Limits on what clients can make the APIs use.
pub mod limits {
    pub use spine_registry::limits::*;
    #[cfg(feature = "dialects")]
    pub use {spine_consul::limits::*, spine_dns::limits::*, spine_native::limits::*, spine_ui::limits::*};

    /// Earlier names of `UI_ROWS_MAX`.
    #[doc(hidden)]
    pub use self::{
        UI_ROWS_MAX as UI_INSTANCES_MAX, UI_ROWS_MAX as UI_SERVICE_INSTANCES_MAX,
        UI_ROWS_MAX as UI_SERVICES_MAX,
    };
    #[cfg(not(feature = "dialects"))]
    #[doc(hidden)]
    pub use crate::unused_limits::*;
}
