//! Tests that need neither network nor privilege. They are a single program, because every further one would
//! be linked again after each change.

mod archives;
mod client;
mod client_lock_returns;
mod client_locks;
mod cluster_start;
mod dialect_rows;
mod lock_command;
mod memory_limit;
mod node_crash;
mod operations;
mod quota;
mod recover;
mod traces;
mod web_page;
