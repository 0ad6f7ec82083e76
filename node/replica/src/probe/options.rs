//! Options of a probe, besides its target.

use std::sync::Arc;

use spine_core::{Check, CheckKind};

use super::tls::Handshake;

/// Options of a probe. The default applies to a definition without any options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeOptions {
    /// Accept any certificate.
    pub tls_skip_verify: bool,
    /// Server name to request and verify. Empty: the host of the target.
    pub tls_server_name: Arc<str>,
    /// Follow redirects. Only for HTTP.
    pub follow_redirects: bool,
    /// Connect to no loopback address, whatever a name or a redirect leads to.
    pub avoid_loopback: bool,
}

impl ProbeOptions {
    /// Returns the options of a check. No other code reads them from the check's row.
    pub fn of(check: &Check) -> Self {
        let avoid_loopback = check.details.is_remote;
        match &check.definition.kind {
            CheckKind::Http(probe) => Self {
                tls_skip_verify: probe.tls_skip_verify,
                tls_server_name: probe.tls_server_name.clone(),
                follow_redirects: check.details.follow_redirects,
                avoid_loopback,
            },
            CheckKind::Tcp(_) | CheckKind::Grpc(_) => Self {
                tls_skip_verify: check.details.tls_skip_verify,
                tls_server_name: check.details.tls_server_name.clone(),
                follow_redirects: false,
                avoid_loopback,
            },
            CheckKind::External | CheckKind::Ttl(_) => Self::default(),
        }
    }

    /// Settings of the TLS handshake with `host`.
    pub(super) fn handshake<'a>(&'a self, host: &'a str, protocol: &'static [u8]) -> Handshake<'a> {
        let name = match &*self.tls_server_name {
            "" => host,
            name => name,
        };
        Handshake { name, protocol, verify: !self.tls_skip_verify }
    }
}
