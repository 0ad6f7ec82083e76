//! Unmodified clients of Consul against the binary `spine`. Run by `cargo x compat`.
//!
//! The clients are installed by name, with the versions locked in `tests/compat/clients/`, or as packages of
//! the system.

mod consul_template;
mod curl;
mod examples;
mod libraries;
mod prometheus;
