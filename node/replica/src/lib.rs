//! One replica of the registry: Raft, its start, the members of the cluster, the duties of a leader, the
//! forwarding of writes, and health probes. [`Node::start`] puts them together, and [`Node::registry`] is the
//! result.
//!
//! Clock, network, files, random numbers and storage engine come in through [`world`], so that a simulation
//! can replace them and run the same code.
//!
//! The crate depends on `spine-registry`, `spine-storage`, `spine-core` and `spine-proto`. It knows no API
//! for clients, and no other crate knows openraft.

pub mod condition;
pub mod connector;
pub mod digests;
mod embedded;
pub mod forward;
pub mod leader;
pub mod limits;
pub mod log_directory;
mod malformed;
pub mod members;
pub mod metrics_sink;
pub mod node;
pub mod owner_only;
pub mod peer;
pub mod preface;
pub mod probe;
pub mod raft;
pub mod registry;
mod renamed;
mod spool;
pub mod startup;
mod tasks;
pub mod tls;
pub mod trace;
pub mod world;

/// Parts that serve Spine's own crates, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::embedded::{MainRuntime, as_part_of_node, occupancy::predecessors_ended};
}

use self::renamed::renamed;
pub use self::{
    malformed::Malformed,
    node::{Node, NodeSettings},
    tasks::Task,
    world::World,
};
