//! Tests of a host agent in this process.

mod changes;
mod host_agent;
mod multiplexed;
mod ownership;
mod support;
mod unsent;
