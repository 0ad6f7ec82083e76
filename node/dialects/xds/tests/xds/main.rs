//! Tests of the xDS server on a registry in memory.
//!
//! A stream has no task of its own, so these tests have none either: the server runs while a client polls it,
//! and time passes only when a test says so.

#![cfg(test)]

mod bounds;
mod callers;
mod client;
mod effects;
mod json;
mod outages;
mod permissions;
mod random;
mod scripts;
mod server;
mod splits;
mod suspects;
mod transport;
mod waking;
