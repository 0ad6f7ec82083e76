//! Warnings about TLS handshakes that a port refuses. Clients mostly see only a closed connection, so the log
//! is the one place with the reason.

use std::{collections::BTreeMap, io, time::Duration};

use parking_lot::Mutex;
use rustls::{CertificateError, Error};

use super::listen::ClientAddress;
use crate::limits;

/// Refusals of one port. Each reason has its own pause, so a flood of one doesn't hide another.
pub(super) struct RefusalLog {
    port: &'static str,
    /// There are no more rows than texts in this file.
    warned: Mutex<BTreeMap<&'static str, LastWarning>>,
}

struct LastWarning {
    at: Duration,
    /// Refusals since then.
    unlogged: u64,
}

impl RefusalLog {
    pub(super) fn new(port: &'static str) -> Self {
        Self { port, warned: Mutex::default() }
    }

    /// Warns about a failed handshake, if this side has refused it. `now` is a monotonic time.
    pub(super) fn record(&self, peer: ClientAddress, error: &io::Error, now: Duration) {
        if let Some(reason) = error.get_ref().and_then(|inner| inner.downcast_ref()).and_then(reason)
            && let Some(unlogged) = self.admit(reason, now)
        {
            tracing::warn!(port = self.port, %peer, unlogged, "refused a client: {reason}");
        }
    }

    /// Number of refusals since the last warning with this reason. `None` during the pause.
    fn admit(&self, reason: &'static str, now: Duration) -> Option<u64> {
        let mut warned = self.warned.lock();
        if let Some(last) = warned.get_mut(reason)
            && now < last.at + limits::REFUSAL_WARNING_PAUSE_MIN
        {
            last.unlogged += 1;
            return None;
        }
        let last = warned.insert(reason, LastWarning { at: now, unlogged: 0 });
        Some(last.map_or(0, |last| last.unlogged))
    }
}

/// Cause and remedy. The texts are fixed, so a client can't write into the log.
fn reason(error: &Error) -> Option<&'static str> {
    match error {
        Error::InvalidCertificate(problem) => Some(of_certificate(problem)),
        Error::NoCertificatesPresented => Some(
            "it showed no certificate (--tls-client-auth require); a client also leaves out one that no CA in \
             --tls-client-ca has signed, or one with a P-521 key",
        ),
        Error::PeerIncompatible(_) => {
            Some("it offers no version of TLS or no cipher that this port accepts (--tls-min-version)")
        }
        _ => None,
    }
}

fn of_certificate(problem: &CertificateError) -> &'static str {
    use CertificateError as Problem;

    // rustls passes some errors of its verifier on without a variant of its own.
    let is_named = |name| matches!(problem, Problem::Other(other) if other.to_string().contains(name));
    match problem {
        Problem::Expired | Problem::ExpiredContext { .. } => "its certificate has expired; replace it",
        Problem::NotValidYet | Problem::NotValidYetContext { .. } => {
            "its certificate isn't valid yet; check the clocks of the machines"
        }
        Problem::Revoked => "its certificate is revoked (--tls-crl)",
        Problem::UnknownIssuer => "no CA in --tls-client-ca has signed its certificate",
        Problem::BadSignature => {
            "a signature of its certificate or its key is wrong; another CA of the same name may have signed it, or \
             an RSA key has fewer than 2048 bits"
        }
        Problem::InvalidPurpose | Problem::InvalidPurposeContext { .. } => {
            "its certificate isn't for clients; issue it with the extended key usage clientAuth"
        }
        Problem::UnsupportedSignatureAlgorithmContext { .. }
        | Problem::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its certificate has an unsupported algorithm, such as SHA-1 or P-521; issue it with another one"
        }
        _ if is_named("UnsupportedCertVersion") => {
            "its certificate is of X.509 version 1; issue it with an extension, such as extendedKeyUsage=clientAuth"
        }
        _ if is_named("CaUsedAsEndEntity") => {
            "its certificate is that of a CA (CA:TRUE); let the CA sign one for the client"
        }
        _ if is_named("UnsupportedCriticalExtension") => {
            "its certificate has an unknown extension that is marked critical; issue it without that mark"
        }
        _ => "its certificate is unusable; --log-level debug shows the error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_within_the_pause_and_the_rest_is_counted() {
        let log = RefusalLog::new("etcd");
        let pause = limits::REFUSAL_WARNING_PAUSE_MIN;
        assert_eq!(log.admit("expired", Duration::ZERO), Some(0));
        assert_eq!(log.admit("expired", Duration::ZERO), None);
        assert_eq!(log.admit("revoked", pause / 2), Some(0));
        assert_eq!(log.admit("expired", pause / 2), None);
        assert_eq!(log.admit("expired", pause), Some(2));
        assert_eq!(log.admit("revoked", pause), None);
        assert_eq!(log.admit("expired", 2 * pause), Some(0));
    }
}
