//! Changes of the members: servers join a running cluster, become voters, change their addresses, and leave.
//!
//! ```text
//!  an empty server ── Join ──► any member ── Join ──► the leader: decide::join ───────► a learner, by a log entry
//!                                                     the leader: decide::Steward ────► a voter, once it has caught up
//!  spine members remove ─────► any member ── Remove ─► the leader: decide::removal ───► no longer a member
//! ```
//!
//! [`decide`] makes the decisions and has no side effects. [`steward`] is the task of the leader, [`replace`]
//! that of a server that replaces another one. [`health`] tells which members are healthy. [`changes`]
//! carries out requests of servers and operators. [`service`] answers the other servers, [`link`] sends
//! requests to them. All changes go through
//! [`Consensus::change_members`](crate::raft::Consensus::change_members), which makes one at a time.

pub mod changes;
pub mod decide;
pub mod health;
pub mod link;
pub mod replace;
mod report;
pub mod service;
pub mod steward;
mod transfer;
