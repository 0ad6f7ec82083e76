//! The interface between Spine's APIs and its replicated state: the trait [`Registry`], the [`View`]s through
//! which every read passes, access control, and the hub that wakes watchers. [`local::Local`] is a registry
//! in memory.
//!
//! The feature `dialects` adds what several APIs share, such as logins, locks and the mesh's CA. A program
//! that embeds a registry doesn't need it.
//!
//! The crate depends on `spine-core` and `spine-grant`. It knows no API, and neither Raft nor a disk.
//!
//! # Source files
//!
//! | file or folder | content |
//! |---|---|
//! | `registry.rs` | `Registry` (`propose`, `renew`, `view`, `hub`, `status`, `ready`, `admin`) and `Context`: who asks, how, until when |
//! | `view.rs` | `View`: the state as the sender of a request may read it. Every query is answered here. `view/` leaves out the secrets of checks and config entries, and events with protected names |
//! | `compiling.rs`, `workers.rs` | threads for requests that compile something, for large requests, and for long responses |
//! | `access.rs`, `access/` | access control: finds the principal of a token or a grant (`holder.rs`), authorizes writes and restricts answers by the rules of `core/src/access/`. `principals.rs` shares the rules of equal tokens; `precheck.rs` refuses before costly work, and grants nothing; `bodies.rs` is the budget for the large requests of strangers; `used.rs` remembers the credentials that this server has seen |
//! | `seal.rs`, `secrets.rs` | sealing: every encryption of secrets and keys; reads and writes of secrets, and new sealing keys |
//! | `mesh/` | the CA, which signs on every server (`ca/`) |
//! | `read.rs` | the choice of a view, blocking queries, and cursors over events, for every dialect |
//! | `cut_off.rs` | native calls fail early at a server that isn't ready. Invariant: a write fails as not applied only after it was withdrawn |
//! | `restore.rs`, `spool.rs`, `snapshot_file.rs` | restoring a snapshot into a running cluster, from a temporary file; the format of snapshot files, and Consul's archive around one |
//! | `history.rs`, `overview.rs`, `shares.rs` | changes as sentences, findings on the cluster, and shares of traffic, for the web page and the native API |
//! | `status.rs`, `status/` | the status of each service, node and instance, with its cause and remedy. Invariant: pages, commands and metrics show it, and compute none |
//! | `reach.rs`, `reach/` | the instances that a proxy's calls reach, for xDS and for the overview; the configured calls, and services whose callers reach no instance. The rule for a split is `proto/src/split.rs`, and `tests/vectors` holds the clients to it |
//! | `memory.rs`, `memory/` | the server's limit of memory, and the budget from which clients take their parts (decision 0023) |
//! | `fair.rs`, `fair/` | names of clients, the queue in which they take turns, turns at threads, and the busiest clients. Invariant: a client that is alone gets all turns |
//! | `feed.rs`, `feed/`, `pace.rs` | the feed: one task keeps the followed lists and their recent changes, and each stream has positions in them (decision 0024); the interval of beats. Invariants: lists and rights are of one state; a beat names a leader only while everything sent covers a recent read index |
//! | `hub.rs`, `hub/` | the published state and everybody who waits for a change |
//! | `filter.rs`, `maintenance.rs`, `transaction.rs`, `execution.rs`, `user_events.rs`, `snapshot_upload.rs` | what Consul's API and the native one both do: threads for filters, maintenance, transactions and the locks that guard them, executing prepared queries, user events, uploaded snapshots |
//! | `queue.rs` | locks and elections, for the native API and etcd's |
//! | `local.rs` | `Registry` in memory |
//! | `objects.rs`, `objects/` | reads and writes of policies, roles, tokens, auth methods, binding rules and prepared queries, for Consul's API and the native one. `tables.rs` sets a row with its index as the guard. Invariant: a secret is shown only to who has sent it, or has just created its token |
//! | `login/`, `grpc_status.rs` | logins with JWTs, Kubernetes and browsers (`browser.rs`, which stores nothing until a login ends); errors as gRPC statuses |

pub mod access;
#[cfg(feature = "dialects")]
pub mod bearer;
#[cfg(feature = "dialects")]
pub mod client_address;
#[cfg(feature = "dialects")]
pub mod compiling;
pub mod cut_off;
#[cfg(feature = "dialects")]
pub mod draw;
#[cfg(feature = "dialects")]
pub mod effects;
#[cfg(feature = "dialects")]
pub mod excess;
#[cfg(feature = "dialects")]
pub mod execution;
pub mod fair;
#[cfg(feature = "dialects")]
pub mod feed;
#[cfg(feature = "dialects")]
pub mod filter;
#[cfg(feature = "dialects")]
pub mod grpc_status;
#[cfg(feature = "dialects")]
pub mod history;
pub mod hub;
#[cfg(feature = "dialects")]
pub mod jwt;
pub mod limits;
#[cfg(feature = "dialects")]
pub mod link;
pub mod local;
#[cfg(feature = "dialects")]
pub mod login;
#[cfg(feature = "dialects")]
pub mod maintenance;
pub mod memory;
#[cfg(feature = "dialects")]
pub mod mesh;
#[cfg(feature = "dialects")]
pub mod objects;
#[cfg(feature = "dialects")]
pub mod overview;
pub mod pace;
#[cfg(feature = "dialects")]
pub mod queue;
#[cfg(feature = "dialects")]
pub mod reach;
pub mod read;
#[cfg(feature = "dialects")]
pub mod registration;
pub mod registry;
#[cfg(feature = "dialects")]
pub mod restore;
#[cfg(feature = "dialects")]
pub mod route;
pub mod seal;
pub mod secret_reads;
pub mod secrets;
#[cfg(feature = "dialects")]
pub mod shares;
#[cfg(feature = "dialects")]
pub mod shell;
#[cfg(feature = "dialects")]
pub mod snapshot_file;
#[cfg(feature = "dialects")]
pub mod snapshot_upload;
pub mod spool;
#[cfg(feature = "dialects")]
pub mod status;
#[cfg(feature = "dialects")]
pub mod transaction;
pub mod upgrade;
#[cfg(feature = "dialects")]
pub mod user_events;
pub mod view;
#[cfg(feature = "dialects")]
pub mod workers;

#[cfg(feature = "dialects")]
pub use spine_model::config_entry::gateway;
pub use spine_model::duration;

pub use self::{
    read::{Blocking, Read},
    registry::{AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, Role},
    view::View,
};

/// Name of the request header that every HTTP probe sends. Servers and agents recognize probes by it.
pub const PROBE_HEADER: &str = "x-spine-probe";
