//! The sync: copies the Services of a Kubernetes cluster into Spine's catalog, as instances of one node.
//!
//! ```text
//!  Kubernetes ──► api ──► lists ──┐
//!                                 ├──► plan ──► batches ──► writer ──► Spine
//!  Spine ───────────────► rows ───┘
//!  run:     holds the lock, and plans again after each change of either side
//!  status:  the report that `spine sync status` and `spine doctor` read
//! ```
//!
//! The sync is a client of both sides, and stores nothing itself. `plan` decides without I/O, from complete lists
//! and the present rows. So the process may be killed at any time, and a restart changes no row.
//!
//! Invariants:
//! - No row is written unless all three lists are complete and followed. A refused list is an outage.
//! - Each transaction checks the lock, so a replica that was paused can't write after its successor.
//! - The sync writes only to its own node, and removes only instances that it has made.

mod api;
mod batches;
mod error;
pub mod limits;
mod lists;
mod objects;
mod plan;
mod rows;
mod run;
mod settings;
mod status;
mod writer;

pub use self::{
    api::Location,
    error::{Error, Result},
    run::{Preview, preview, run},
    settings::{AllowedName, Settings, SyncName, parse_namespace},
    status::{Problem, Report, Status, remove, statuses},
};
