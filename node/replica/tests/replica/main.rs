//! Tests of nodes and clusters in this process, without ports for clients.

mod apply;
mod audit;
mod bootstrap_crash;
mod cluster;
mod digests;
mod distance;
mod forward;
mod governance;
mod grants;
mod history;
mod members;
mod node;
mod node_end;
mod peer_port;
mod peer_tls;
mod probe;
mod probe_held;
mod probe_opinion;
mod probe_schedule;
mod probe_support;
mod reads;
mod recovery;
mod registry;
mod root_key;
mod snapshot;
mod wall_clocks;
