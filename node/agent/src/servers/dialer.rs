//! Opens connections to servers, and knows how long to wait for them.

use std::{io, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, InvalidMessage};
use spine_consul::host::MULTIPLEXED;
use spine_net::{DialError, Net, Stream};
use spine_replica::preface::Prefaced;
use tokio::time::Instant;

use super::{
    ClientTls, ServerAddress,
    patience::{Patience, beat_max, fair_timeout},
};

/// Time for which a request waits for a connection, with its TLS handshake.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// Time for the handshake of a multiplexed connection. A server gets thousands at once when another one is
/// lost. If each agent began anew after a second, it would finish none.
pub(super) const HANDSHAKE_TIME: Duration = Duration::from_secs(5);
/// Reason why a server that demands a client certificate can't be used.
pub(super) const NEEDS_CERTIFICATE: &str = "it demands a certificate; give --client-cert";

/// Opens connections to servers.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) tls: Arc<ClientTls>,
    /// True if the connections lead to the ports for gRPC.
    is_grpc: bool,
    patience: Arc<Mutex<Patience>>,
    /// Time to live of the host's lease.
    pub(super) lease: Duration,
}

impl Dialer {
    /// Dialer of a host with this lease.
    pub(crate) fn new(net: Arc<dyn Net>, tls: Arc<ClientTls>, lease: Duration) -> Self {
        Self {
            net,
            tls,
            is_grpc: false,
            patience: Arc::new(Patience::new(lease, Instant::now()).into()),
            lease,
        }
    }

    pub(super) fn for_grpc(&self) -> Self {
        Self { is_grpc: true, ..self.clone() }
    }

    /// Present length of a timeout: the usual one, or more while the servers are slow.
    pub(super) fn allowed(&self, usual: Duration) -> Duration {
        usual.mul_f64(self.patience.lock().factor(Instant::now()))
    }

    /// Longest interval of beats that this host accepts.
    pub(crate) fn beat_max(&self) -> Duration {
        beat_max(self.lease)
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.patience.lock().factor(Instant::now()) > 1.0
    }

    pub(super) fn record_delay(&self, delay: Duration) {
        self.patience.lock().record(delay, Instant::now());
    }

    /// Backs off as far as the lease allows.
    pub(super) fn back_off(&self) {
        self.record_delay(self.lease);
    }

    /// The error names the server.
    pub(crate) async fn dial(&self, address: &ServerAddress) -> Result<Box<dyn Stream>, String> {
        let host = address.at.host.as_str();
        let dial = async {
            let stream = self.connect(address).await?;
            if !address.tls {
                return Ok(stream);
            }
            let protocols: &[_] = if self.is_grpc { &["h2"] } else { &[] };
            let config = self.tls.config(protocols).map_err(|error| error.to_string())?;
            spine_net::secure(stream, self.tls.name_of(host)?, config).await.map_err(reason)
        };
        within(self.allowed(CONNECT_TIME_MAX), address, pin!(dial)).await
    }

    /// Connects without a handshake. The error names the server.
    pub(super) async fn reach(&self, address: &ServerAddress) -> Result<Box<dyn Stream>, String> {
        within(self.allowed(CONNECT_TIME_MAX), address, pin!(self.connect(address))).await
    }

    /// Makes a connection a multiplexed one. `None` if the server declines: it is of release 0.4.0, or a proxy. The
    /// error names the server.
    pub(super) async fn negotiate(
        &self,
        address: &ServerAddress,
        stream: Box<dyn Stream>,
    ) -> Result<Option<Prefaced>, String> {
        let handshake = async {
            let config = self.tls.config(&[MULTIPLEXED, "http/1.1"]).map_err(|error| error.to_string())?;
            let stream = spine_net::handshake(stream, self.tls.name_of(&address.at.host)?, config);
            let stream = stream.await.map_err(tls_reason)?;
            if stream.get_ref().1.alpn_protocol() != Some(MULTIPLEXED.as_bytes()) {
                return Ok(None);
            }
            // With TLS 1.3, only the first read shows whether the server accepts the agent's certificate.
            Prefaced::begun(Box::new(stream)).await.map(Some).map_err(tls_reason)
        };
        within(self.allowed(HANDSHAKE_TIME), address, pin!(handshake)).await
    }

    async fn connect(&self, address: &ServerAddress) -> Result<Box<dyn Stream>, String> {
        spine_net::dial(&*self.net, &address.at.host, address.at.port, None).await.map_err(reason)
    }
}

/// Limits the time of a step towards a connection, and adds the server to its error.
async fn within<T>(
    time: Duration,
    address: &ServerAddress,
    step: impl Future<Output = Result<T, String>> + Unpin,
) -> Result<T, String> {
    let outcome = fair_timeout(time, step).await.unwrap_or_else(|| Err("no connection".to_owned()));
    outcome.map_err(|reason| format!("{address}: {reason}"))
}

fn tls_reason(error: io::Error) -> String {
    if matches!(of_tls(&error), Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired))) {
        return NEEDS_CERTIFICATE.to_owned();
    }
    reason(DialError::Tls(error))
}

/// Text of an error without the server's address, which the caller adds.
fn reason(error: DialError) -> String {
    match error {
        DialError::Unresolved(_, error) | DialError::Connect(_, error) => error.to_string(),
        DialError::NoAddress(_) => "the name has no address".to_owned(),
        DialError::Tls(ref cause) => match of_tls(cause) {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                format!("{error}; join with an invitation of its cluster, or name its CA with --tls-ca")
            }
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
                format!("{error}; this port has no TLS: name the server's HTTPS port, or leave out https://")
            }
            _ => error.to_string(),
        },
        DialError::Denied(_) => error.to_string(),
    }
}

fn of_tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

#[cfg(test)]
mod tests {
    use rustls::Error;

    use super::*;

    #[test]
    fn a_handshake_with_a_plain_port_says_what_to_do() {
        let reason = tls_reason(io::Error::other(Error::InvalidMessage(InvalidMessage::InvalidContentType)));
        assert!(reason.ends_with("name the server's HTTPS port, or leave out https://"), "{reason}");
    }
}
