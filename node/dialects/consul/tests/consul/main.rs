//! Tests of Consul's API on a registry in memory.

mod any_server;
mod bounds;
mod certificates;
mod memory;
mod partial_writes;
mod scripts;
mod snapshots;
mod strangers;
mod watchers;
