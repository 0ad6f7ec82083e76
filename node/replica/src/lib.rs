//! One replica of the registry: Raft, its start, the members of the cluster, the duties of a leader, the
//! forwarding of writes, and health probes. [`Node::start`] puts them together, and [`Node::registry`] is the
//! result.
//!
//! Clock, network, files, random numbers and storage engine come in through [`world`], so that a simulation
//! can replace them and run the same code.
//!
//! The crate depends on `spine-registry`, `spine-storage`, `spine-core`, `spine-net` and `spine-proto`. It
//! knows no API for clients, and no other crate knows openraft.
//!
//! # Source files
//!
//! | file or folder | content |
//! |---|---|
//! | `startup/` | start and identity of a node, until Raft may run; `sequence.rs` has the steps. `bootstrap.rs` (creation of a cluster) and `old_disk.rs` decide and change nothing |
//! | `node.rs`, `tasks.rs` | the parts of a running node; the end of its tasks |
//! | `embedded.rs`, `embedded/` | the main runtime of a node in another program; the wait for a dropped predecessor (`occupancy.rs`); the limit on repeated events (`repeats.rs`). Invariant: no task of an embedded node runs on its program's runtime |
//! | `registry.rs`, `registry/` | the real `Registry`. `submit.rs` is the task that all writes pass: `lead.rs` makes entries of them, `follow.rs` sends them to the leader. `intake.rs` gives each its turn, `gather.rs` lets hosts share entries, and `window.rs` limits the bytes in flight. `admission.rs` validates them on the leader, and `governed.rs` their rights. Also cluster time (`clock.rs`, `outage.rs`), read indexes, readiness |
//! | `forward.rs`, `forward/` | requests on their way to the leader, and what it does with them |
//! | `leader.rs`, `leader/` | duties of a leader: pulses, lost servers (`liveness.rs`), history (`history/clients.rs` says what etcd's clients may need), quota, raising the feature level. They decide; `registry/lead.rs` proposes |
//! | `members.rs`, `members/` | servers that join, get a vote, change their address and leave; `decide.rs` decides and changes nothing |
//! | `raft/` | everything that knows openraft: log, state machine, network, membership, checkpoints, snapshots, recovery. `pace.rs` times heartbeats; `read_index.rs` and `confirm.rs` make read indexes. Invariant: Raft's thread does nothing that may take long, and nothing on another thread is woken by each of its steps |
//! | `peer/` | the port for other servers, the lanes to them, and their addresses. `tls.rs` authenticates them by their certificates |
//! | `condition.rs`, `condition/`, `digests.rs`, `digests/` | speed of each server's disk; comparison of the servers' states |
//! | `probe/` | health checks that this server or the agent of a host runs |
//! | `world/` | clock, network, files, threads and chance, so that the simulation can replace them. Invariant: nothing else touches them without saying why beside the line |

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
mod spool;
pub mod startup;
mod tasks;
pub mod tls;
pub mod trace;
pub mod world;

pub use self::{
    embedded::{MainRuntime, as_part_of_node, occupancy::predecessors_ended},
    malformed::Malformed,
    node::{Node, NodeSettings},
    tasks::Task,
    world::World,
};
