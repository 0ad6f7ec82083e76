//! Tests of a host agent in this process.

mod changes;
mod host_agent;
mod multiplexed;
mod ownership;
mod restarts;
mod support;
mod unsent;
