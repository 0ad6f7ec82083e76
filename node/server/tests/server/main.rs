//! Tests of a server in this process: its settings, its ports and its backups.

mod addresses;
mod backup;
mod backup_schedule;
mod client_tls;
mod config;
mod consul_agent;
mod definition_files;
mod definitions;
mod fair_use;
mod grpc_port;
mod listeners;
mod server;
mod stalls;
