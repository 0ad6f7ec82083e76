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

// The scripts' runner uses the crate under this name, as in the integration tests.
#[cfg(test)]
extern crate self as spine_core;

pub mod access;
pub mod audit;
#[cfg(test)]
mod bounds;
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
    rules::RULES_KNOWN,
    secret::{DataKey, Secret, SecretVersion},
    state::{Batch, ExtensionBatch, ExtensionCursor, Hold, Restoration, State, StateMemory},
    stored::{ConfigEntry, ConfigKind, DiscoveryChain, PreparedQuery, StoredDone, StoredItem, StoredRow},
    time::{Time, Ttl, WallTime, span},
    timeline::{CountSeries, InstanceCounts},
};
