//! Start and identity of a node: from an unopened data directory to the point where Raft may run.
//!
//! ```text
//!  1  bind the port for peers                                        sequence
//!  2  lock and open the data directory: node id, boot number,        data_directory
//!     checkpoint, log
//!  3  empty directory ─┬─ create a cluster with the other founders   bootstrap, cluster_formation
//!                      └─ or join the cluster of a given server      cluster_formation
//!     known directory ─── read the members from its disk             sequence
//!  4  another voter confirms that the disk is no old copy            old_disk, reporter
//!     old data waits until a majority runs this release              migration
//!  5  a restored state gets its place in the log                     restored_state
//!  ── Raft starts: Node::start ──────────────────────────────────────────────────────────────────
//!  6  the node announces itself in the replicated state,             announcement
//!     records since when it runs its release,                        release_start
//!     keeps reporting to the other servers,                          reporter
//!     and refuses plain text once all of them speak TLS              tls_transition
//! ```
//!
//! `sequence` runs steps 1 to 5. Once the directory is open, the service [`Hello`](hello) answers other
//! servers: they need the [`Introduction`](introduction::Introduction) for their own steps 3 and 4. A server
//! without other voters has nothing to do in these two steps.
//!
//! Decisions are functions without I/O: [`bootstrap::next_step`], [`old_disk::check_disk`]. The other modules
//! ask, wait, read and write.
//!
//! # Files in the data directory
//! Each is small and is replaced atomically. Log and checkpoints contain the [`Identity`](identity::Identity)
//! as well.
//!
//! | file | content | module |
//! |---|---|---|
//! | `founding` | node id, and the cluster that the server created with others or joined | `cluster_record` |
//! | `boot`, `starts` | number of starts, and a random value for each | [`boot_history`] |
//! | `peers` | last report of each other server | [`peer_reports`] |
//! | `lineage` | earlier clusters, if the cluster was recovered | [`lineage`] |
//! | `peer-tls` | empty; exists once plain text between servers is refused | `tls_transition` |
//!
//! # Invariants
//! - A node id belongs to one directory for ever. Whoever loses the directory comes back with another node
//!   id.
//! - Each decision is durable before another server learns of it, so a crash at any moment is harmless.
//! - No vote and no election campaign before step 4 is done.

pub(crate) mod announcement;
pub mod boot_history;
pub mod bootstrap;
pub mod cluster_formation;
mod cluster_record;
pub mod data_directory;
mod error;
pub mod founders;
pub mod hello;
pub mod identity;
pub mod introduction;
pub mod lineage;
mod migration;
pub mod old_disk;
pub mod peer_reports;
mod refusal;
pub mod release;
pub(crate) mod release_start;
pub mod reporter;
mod restored_state;
pub(crate) mod sequence;
pub(crate) mod tls_transition;
mod wait_status;
mod wire;

pub use self::{
    error::StartError, refusal::StartRefusal, tls_transition::MemberTls, wait_status::WaitStatus,
};
