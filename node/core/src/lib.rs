//! Core of Spine: the replicated state machine of the registry, without network, disk or clock.
//!
//! A [`State`] holds the service catalog, the key/value store, health checks, leases and the members of the
//! cluster. [`State::apply`] applies an [`Entry`] of the replicated log and returns the result of each
//! request in it. A [`Query`] reads the state. This crate does no I/O, reads no clock, draws no random
//! numbers and doesn't depend on the order of hash maps. So the same entries always give the same state on
//! every node.
//!
//! There are two counters. [`Index`] is raised by 1 for each applied request and stored in each row that the
//! request changed. Blocking queries and watches wait for it. [`Revision`] is etcd's counter for keys. Time
//! is data: entries carry *cluster time*, and all deadlines use it.
//!
//! ```
//! use spine_core::{Command, Entry, GetKey, Guard, Put, Query, Repeat, Request, State, Time, Topic, WallTime};
//!
//! let mut state = State::new();
//! let put = Command::Put(Put {
//!     key: "greeting".into(),
//!     value: "hello".into(),
//!     flags: 0,
//!     lease: None,
//!     guard: Guard::Absent,
//!     repeat: Repeat::Skip,
//! });
//! let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(put)] };
//! let batch = state.apply(&entry);
//! assert!(batch.applied[0].result.is_ok());
//!
//! let answer = GetKey("greeting".into()).ask(&state);
//! assert_eq!(answer.value.unwrap().value, "hello");
//! // The event wakes all watchers of this key.
//! assert!(answer.interest.iter().any(|topic| batch.events[0].change.touches(topic)));
//! # let _: &Topic = &answer.interest[0];
//! ```
//!
//! # Source files
//!
//! | file or folder | content |
//! |---|---|
//! | `command.rs`, `command/` | every change of the state; `row.rs` holds a row of properties for each command, `details.rs` holds what a registration may say since level 3, and `partial.rs` what it keeps by not saying it |
//! | `outcome.rs` | results, and every `Rejection` with its row for the documentation |
//! | `state.rs`, `state/` | the `match` over all commands; the list of all tables (`tables.rs`); commands that change several tables, such as registrations, transactions and ends of leases |
//! | `kv/`, `catalog/`, `health/`, `lease/` | the tables and their rules; they don't know each other. A version of a key is one packed record (`kv/record.rs`), which table, history and change log share |
//! | `etcd/` | nested transactions, announced members and alarms; `state/nested_txn.rs` and `state/etcd.rs` apply them |
//! | `member.rs` | servers, and which of them are lost |
//! | `query.rs`, `query/`, `event.rs`, `touched.rs`, `change_log.rs` | queries; events, their topics, and the newest of them. Lists of services (`query/summaries.rs`) read groups of like instances and the failing checks, not each instance |
//! | `feature.rs`, `rules.rs`, `replay.rs` | the features that wait for a final upgrade; raising the level; the older features, which only the replay of old entries asks for |
//! | `access/` | who may access what: needs of commands, owners, rules, the authorizer, the tables of credentials, the check at apply |
//! | `access/team.rs`, `state/team_use.rs`, `state/team_quota.rs` | teams and their names; what each uses; the refusal beyond its quota |
//! | `identity/` | invitations, identities, the cluster's sealed CA, and rotations (`keys.rs`); `state/identity.rs` applies their changes |
//! | `audit/` | the audit trail: records of the requests that changed something, and their hash chain |
//! | `stored/` | prepared queries, config entries, user events, and the discovery chains that follow from config entries |
//! | `mesh/` | proxies, intentions, and the rotation of the CA's root. `query/sidecar.rs` completes a sidecar, and `state/sidecar.rs` keeps it with its instance |
//! | `link/` | links, their copies, and what an export has; `state/link.rs` applies their changes, and `query/links.rs` reads a copy. Invariant: an incomplete copy is an error, never a short list |
//! | `mirror.rs` | which side owns which keys during a move, the refusal of writes to the other side's, and the mirror's safeguards |
//! | `state/skip.rs`, `state/etcd_import.rs` | skipping the numbers of a mirrored registry; building a state from the rows of an etcd |
//! | `secret.rs` | secrets for services and data keys, encrypted before they are proposed |
//! | `dedup.rs` | request sessions, by which a repeated request is applied once. `state/session.rs` says who may use them |
//! | `work.rs`, `state/work.rs`, `regex_bounds.rs` | the work of commands, counted before it is done; clients' regular expressions, compiled within bounds |
//! | `timeline.rs`, `timeline/` | recent changes of services, times of indexes, and numbers of instances; `state/timeline.rs` derives them from events. Changes of keys are read from their tables instead (`query/recent_keys.rs`). Invariant: the timeline is in no digest, checkpoint or snapshot, and no rule reads it |
//! | `state/memory.rs` | estimate of the memory that a state takes. Invariant: no entry's result depends on it |
//! | `state/restore_plan/` | restore into a running cluster: what a file has, whether it fits, and the steps. Invariant: what shrinks the state runs first |
//! | `snapshot.rs`, `codec.rs`, `codec/` | the state in chunks; the only place that knows bincode; the formats of entries |
//! | `table.rs`, `tree.rs`, `deadline.rs` | tables, the persistent maps under them, and the index of everything that expires |
//! | `limits.rs`, `validate.rs` | every bound, and where it is checked |

// The scripts' runner uses the crate under this name, as in the integration tests.
#[cfg(test)]
extern crate self as spine_core;

pub mod access;
pub mod audit;
#[cfg(test)]
mod bounds;
mod byte_size;
pub mod catalog;
pub mod change_log;
pub mod codec;
pub mod command;
pub mod deadline;
pub mod dedup;
mod detailed_row;
pub mod etcd;
pub mod event;
mod feature;
pub mod health;
pub mod id;
pub mod identity;
pub mod kv;
pub mod lease;
pub mod limits;
pub mod link;
pub mod member;
pub mod mesh;
pub mod mirror;
pub mod outcome;
pub mod query;
pub mod regex_bounds;
mod replay;
pub mod rules;
pub mod secret;
mod sharing;
pub mod snapshot;
pub mod state;
pub mod stored;
pub mod table;
mod tagged;
pub mod time;
pub mod timeline;
pub mod touched;
pub mod tree;
mod validate;
pub mod work;
mod writer;

pub use self::{
    byte_size::ByteSize,
    catalog::{Instance, Node},
    command::*,
    event::{Change, Delta, Event, Interest, RowId, Topic},
    feature::Feature,
    health::Check,
    id::{
        CheckId, CheckKey, Index, InstanceId, InstanceKey, Key, LeaseId, NameError, NodeName, Revision,
        ServiceName, SessionId,
    },
    kv::{DeletedKeys, KeyRange, KvRow, Page},
    lease::Lease,
    member::Liveness,
    outcome::{
        Applied, CatalogDone, CatalogOpUnmet, CatalogUnmet, GovernanceDone, OpDone, OpUnmet, Outcome,
        Rejection, RejectionRow, Renewed, SecretDone, Unmet,
    },
    query::*,
    rules::{RULES_KNOWN, RULES_MIN},
    secret::{DataKey, Secret, SecretVersion},
    state::{
        Batch, ExtensionBatch, ExtensionCursor, Hold, LapsedHeartbeat, PortAttempts, PortState, State,
        StateMemory, UsePart,
    },
    stored::{ConfigEntry, ConfigKind, DiscoveryChain, PreparedQuery, StoredDone, StoredItem, StoredRow},
    time::{Time, Ttl, WallTime, span},
    timeline::{CountSeries, InstanceCounts},
};
