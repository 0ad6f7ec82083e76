//! Builders: pure functions from registrations and config entries to resources.
//!
//! [`upstream`] builds the clusters, endpoints and routes for calling one service, which all its callers
//! share. [`sidecar`], [`gateway`] and [`proxyless`] build the listeners of one client around those.

pub(crate) mod cluster;
pub(crate) mod common;
pub(crate) mod gateway;
mod http;
pub(crate) mod intentions;
pub(crate) mod listener;
mod permissions;
pub(crate) mod proxyless;
mod readings;
mod route;
pub(crate) mod sidecar;
pub(crate) mod tls;
pub(crate) mod upstream;
mod web_socket;
