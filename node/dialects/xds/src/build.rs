//! Builders: pure functions from registrations and config entries to resources.
//!
//! [`upstream`] builds the clusters, endpoints and routes for calling one service, which all its callers
//! share. [`sidecar`], [`gateway`] and [`proxyless`] build the listeners of one client around those.

mod cluster;
mod common;
pub(crate) mod gateway;
mod intentions;
mod listener;
pub(crate) mod proxyless;
mod route;
pub(crate) mod sidecar;
pub(crate) mod tls;
pub(crate) mod upstream;
