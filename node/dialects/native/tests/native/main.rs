//! The native API over a loopback connection, on a registry in memory with one server, `n1`.
#![expect(clippy::disallowed_methods, reason = "a test lives in the real world")]
#![expect(clippy::unwrap_used, reason = "all of this is tests")]

mod admin;
mod audit;
mod autopilot;
mod both_apis;
mod bounds;
mod calls;
mod catalog;
mod cut_off;
mod effects;
mod events;
mod feed;
mod filters;
mod first_token;
mod keys;
mod lease;
mod lock;
mod lock_failures;
mod lock_repeats;
mod maintenance;
mod mesh;
mod numbered;
mod overview;
mod past_revisions;
mod queries;
mod resolver;
mod restore;
mod secrets;
mod served;
mod statuses;
mod transactions;
mod txn;
mod unread;
mod waits;
mod watch;
mod watch_topics;
mod workers;
