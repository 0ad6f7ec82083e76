//! Integration tests of the node. They are a single program, because every further one would be linked again after each
//! change.

// The simulator's disk. It belongs to `spine-tests`, which depends on this crate.
#[path = "../../../tests/src/disk.rs"]
#[allow(unreachable_pub, dead_code)]
mod disk;
mod probe_support;
mod support;

mod agent_unsent;
mod audit;
mod backup;
mod backup_schedule;
mod bootstrap_crash;
mod cli;
mod client_tls;
mod cluster;
mod config;
mod digests;
mod distance;
mod fair_use;
mod forward;
mod governance;
mod grants;
mod grpc_port;
mod host_agent;
mod listeners;
mod members;
mod node;
mod node_end;
mod operate;
mod peer_port;
mod peer_tls;
mod plain_text;
mod probe;
mod probe_opinion;
mod probe_schedule;
mod process;
mod recovery;
mod registry;
mod root_key;
mod sealing;
mod server;
mod snapshot;
mod stalls;
mod storage_checkpoint;
mod storage_crash;
mod storage_format;
mod storage_log;
mod storage_sled_log;
