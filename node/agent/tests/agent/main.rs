//! Tests of a host agent in this process.

mod addresses;
mod changes;
mod copy;
mod cut_off;
mod generated;
mod grpc_clients;
mod host_agent;
mod host_state;
mod large;
mod log;
mod mock_cluster;
mod moving;
mod multiplexed;
mod native;
mod ownership;
mod relay;
mod repeats;
mod restarts;
mod rights;
mod sidecars;
mod site;
mod support;
mod unsent;
mod whole;
