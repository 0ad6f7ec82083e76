//! Tests of a host agent in this process.

mod host_agent;
mod ownership;
mod support;
mod unsent;
