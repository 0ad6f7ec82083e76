//! Code that only Spine's own crates use. It is no part of the promise to programs.

pub mod execution;
pub mod filter;
pub mod link;
pub mod maintenance;
pub mod registration;
pub mod route;
pub mod shell;
pub mod snapshot_upload;
pub mod transaction;
pub mod user_events;
