//! Programs that teams run on Consul, unmodified, against the binary `spine`. Run by `cargo x compat`.
//!
//! Each test installs its programs by name. Then it runs them in namespaces that have only a loopback device,
//! so they use the default ports and reach nothing else. That needs root.

mod ansible;
mod consul;
mod coredns;
mod nomad;
mod opentofu;
mod place;
mod spring;
mod traefik;
