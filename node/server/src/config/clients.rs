//! Limits for each client of a server.

use super::{ConfigError, Options, invalid};

/// Limits for each client of a server. `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientLimits {
    /// Requests in a second.
    pub rate: Option<u32>,
    /// Requests in progress, with blocking queries, watches and other streams.
    pub requests: Option<u32>,
    /// Open connections from one network address.
    pub connections: Option<u32>,
}

impl ClientLimits {
    pub(super) fn of(options: &Options) -> Result<Self, ConfigError> {
        let limit = |option, given| match given {
            Some(0) => Err(invalid(option, "must be at least 1; leave it out for no limit")),
            given => Ok(given),
        };
        Ok(Self {
            rate: limit("--client-rate", options.client_rate)?,
            requests: limit("--client-requests-max", options.client_requests_max)?,
            connections: limit("--client-connections-max", options.client_connections_max)?,
        })
    }
}
