//! Tests of a host agent in this process.

mod changes;
mod cut_off;
mod host_agent;
mod multiplexed;
mod ownership;
mod restarts;
mod rights;
mod support;
mod unsent;
