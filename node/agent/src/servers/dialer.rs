//! Opens connections to servers, and explains their failures.

use std::{error::Error, io, iter, pin::pin, sync::Arc, time::Duration};

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use spine_consul::host::MULTIPLEXED;
use spine_net::{DialError, Net, Stream};
use spine_replica::preface::Prefaced;
use tokio_rustls::client::TlsStream;

use super::{ClientTls, FailureCause, ServerAddress, timeout::fair_timeout};

/// Opens connections to servers. Its errors name the server.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) tls: Arc<ClientTls>,
}

impl Dialer {
    pub(crate) fn new(net: Arc<dyn Net>, tls: Arc<ClientTls>) -> Self {
        Self { net, tls }
    }

    /// Connects, and offers these protocols if the address has TLS.
    pub(super) async fn dial(
        &self,
        address: &ServerAddress,
        protocols: &[&str],
        time: Duration,
    ) -> Result<Box<dyn Stream>, FailureCause> {
        let dial = async {
            let stream = self.connect(address).await?;
            Ok(if address.tls { Box::new(self.handshake(address, protocols, stream).await?) } else { stream })
        };
        within(time, address, pin!(dial)).await
    }

    /// Connects without a handshake.
    pub(super) async fn reach(
        &self,
        address: &ServerAddress,
        time: Duration,
    ) -> Result<Box<dyn Stream>, FailureCause> {
        within(time, address, pin!(self.connect(address))).await
    }

    /// Makes a connection a multiplexed one. `None` if the other end declines, as a proxy does.
    pub(super) async fn negotiate(
        &self,
        address: &ServerAddress,
        stream: Box<dyn Stream>,
        time: Duration,
    ) -> Result<Option<Prefaced>, FailureCause> {
        let handshake = async {
            let stream = self.handshake(address, &[MULTIPLEXED, "http/1.1"], stream).await?;
            if stream.get_ref().1.alpn_protocol() != Some(MULTIPLEXED.as_bytes()) {
                return Ok(None);
            }
            // With TLS 1.3, only the first read shows whether the server accepts the agent's certificate.
            Prefaced::begun(Box::new(stream)).await.map(Some).map_err(of_handshake)
        };
        within(time, address, pin!(handshake)).await
    }

    async fn connect(&self, address: &ServerAddress) -> Result<Box<dyn Stream>, FailureCause> {
        let stream = spine_net::dial(&*self.net, &address.at.host, address.at.port, None).await;
        // Without the server's address, which the caller adds.
        stream.map_err(|error| match error {
            DialError::Unresolved(_, error) | DialError::Connect(_, error) => error.to_string().into(),
            DialError::NoAddress(_) => "the name has no address".into(),
            DialError::Tls(_) | DialError::Denied(_) => error.to_string().into(),
        })
    }

    async fn handshake(
        &self,
        address: &ServerAddress,
        protocols: &[&str],
        stream: Box<dyn Stream>,
    ) -> Result<TlsStream<Box<dyn Stream>>, FailureCause> {
        let config = self.tls.config(protocols);
        let config =
            config.map_err(|error| FailureCause { text: error.to_string(), concerns_certificate: true })?;
        spine_net::handshake(stream, self.tls.name_of(&address.at.host)?, config).await.map_err(of_handshake)
    }
}

/// Limits the time of a step towards a connection, and adds the server to its error.
async fn within<T>(
    time: Duration,
    address: &ServerAddress,
    step: impl Future<Output = Result<T, FailureCause>> + Unpin,
) -> Result<T, FailureCause> {
    let outcome = fair_timeout(time, step).await.unwrap_or_else(|| Err("no connection".into()));
    outcome.map_err(|cause| FailureCause { text: format!("{address}: {cause}"), ..cause })
}

fn of_handshake(error: io::Error) -> FailureCause {
    let tls = tls_error(&error).cloned();
    explained(DialError::Tls(error).to_string(), tls.as_ref())
}

/// Cause of a request's failure. With TLS 1.3, only its first request shows that a server refuses the agent.
pub(super) fn of_request(address: &ServerAddress, error: &hyper::Error) -> FailureCause {
    let text = match error.source() {
        Some(source) => format!("{error}: {source}"),
        None if error.is_parse() => {
            "this port is for gRPC or for other servers, or it needs https://".to_owned()
        }
        None => error.to_string(),
    };
    let cause = explained(text, tls_error(error));
    FailureCause { text: format!("{address}: {cause}"), ..cause }
}

/// Adds the remedy for an error of TLS.
fn explained(text: String, tls: Option<&rustls::Error>) -> FailureCause {
    use AlertDescription as Alert;
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage as Invalid};

    let text = match tls {
        Some(AlertReceived(Alert::CertificateRequired)) => {
            "it demands a certificate; give --client-cert".to_owned()
        }
        Some(InvalidCertificate(CertificateError::UnknownIssuer)) => {
            format!("{text}; join with an invitation of its cluster, or name its CA with --tls-ca")
        }
        Some(Invalid(InvalidMessage::InvalidContentType)) => {
            format!("{text}; this port has no TLS: name the server's HTTPS port, or leave out https://")
        }
        _ => text,
    };
    let concerns_certificate = matches!(
        tls,
        Some(
            InvalidCertificate(_)
                | AlertReceived(
                    Alert::BadCertificate
                        | Alert::CertificateExpired
                        | Alert::CertificateRequired
                        | Alert::CertificateRevoked
                        | Alert::CertificateUnknown
                        | Alert::UnknownCA
                        | Alert::UnsupportedCertificate
                )
        )
    );
    FailureCause { text, concerns_certificate }
}

/// Error of TLS among the causes of an error. An `io::Error` doesn't name the one that it wraps as its source.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut causes = iter::successors(Some(error), |error| (*error).source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handshake_with_a_plain_port_says_what_to_do() {
        let cause =
            of_handshake(io::Error::other(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)));
        assert!(cause.text.ends_with("name the server's HTTPS port, or leave out https://"), "{cause}");
        assert!(!cause.concerns_certificate);
    }

    #[test]
    fn a_refused_certificate_is_told_by_its_type() {
        let refusal = rustls::Error::AlertReceived(AlertDescription::UnknownCA);
        assert!(of_handshake(io::Error::other(refusal)).concerns_certificate);
        assert!(!of_handshake(io::Error::other("no route to certificates.example")).concerns_certificate);
    }
}
