//! Tests of Consul's API on a registry in memory.

mod bounds;
mod certificates;
mod scripts;
mod strangers;
mod watchers;
