//! Connections to a server that must prove that it belongs to the cluster, before it is sent anything.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use rustls::{
    CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use spine_net::{ClientTls, OsNet, Stream, dial_address};
use spine_proto::v1::enrollment_client::EnrollmentClient;
use tonic::transport::{Channel, Endpoint};

use crate::{Error, Fingerprint, sha256, x509};

/// Time limit for a connection with its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for a call. It is longer than a server waits for a leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// CAs of which one must have certified a server.
#[derive(Clone, Debug)]
pub(crate) enum Trust {
    /// The CA with this fingerprint. The server shows its certificate.
    Pinned(Fingerprint),
    Roots(Vec<CertificateDer<'static>>),
    /// Any. Such a server is only asked who it is.
    Unverified,
}

impl Trust {
    pub(crate) fn roots(pem: &str) -> Self {
        Self::Roots(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect())
    }

    /// Checks a server's certificate, but not its names: a newcomer doesn't know them, and the CA lets only
    /// servers accept connections.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let mut roots = RootCertStore::empty();
        match self {
            Self::Unverified => return Ok(()),
            Self::Pinned(Fingerprint(pinned)) => {
                let is_pinned = |ca: &&CertificateDer<'_>| {
                    x509::public_key(ca).is_some_and(|key| sha256(&key) == *pinned)
                };
                roots.add_parsable_certificates(chain.iter().filter(is_pinned).cloned())
            }
            Self::Roots(known) => roots.add_parsable_certificates(known.iter().cloned()),
        };
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, chain, now, algorithms().all)
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(certificate, chain, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    spine_net::crypto_provider().signature_verification_algorithms
}

/// Connects to the native API of a server at `HOST:PORT`.
pub(crate) async fn connect(address: &str, trust: &Trust) -> Result<EnrollmentClient<Channel>, Error> {
    channel(address, trust).await.map(EnrollmentClient::new)
}

/// The same for any service.
pub(crate) async fn channel(address: &str, trust: &Trust) -> Result<Channel, Error> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, handshake(address, trust)).await;
    let stream = connected
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer")))
        .map_err(|error| explained(address, &error))?;
    // The channel gets the one connection that was checked, and can't open another.
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset)))
    });
    let endpoint = Endpoint::from_static("http://spine").timeout(CALL_TIMEOUT);
    let channel = endpoint.connect_with_connector(connector).await;
    channel.map_err(|error| Error::Unreachable(format!("{address}: {error}")))
}

async fn handshake(address: &str, trust: &Trust) -> io::Result<impl Stream + use<>> {
    let config = ClientTls::within_cluster(Arc::new(trust.clone())).offering(&["h2"]);
    let stream = dial_address(&OsNet, address).await?;
    // The verifier reads no name, and none is sent for an IP address.
    spine_net::handshake(stream, Ipv4Addr::UNSPECIFIED.into(), Arc::new(config)).await
}

fn explained(address: &str, error: &io::Error) -> Error {
    use CertificateError as Problem;
    let problem = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            Problem::Expired
            | Problem::ExpiredContext { .. }
            | Problem::NotValidYet
            | Problem::NotValidYetContext { .. },
        )) => "its certificate isn't valid now; compare the clocks of both machines".to_owned(),
        Some(rustls::Error::InvalidCertificate(_)) => {
            return Error::OtherCluster(format!(
                "the server at {address} has the certificate of another CA, so it belongs to another cluster and was \
                 sent nothing; check the address, or get an invitation of that cluster"
            ));
        }
        Some(rustls::Error::InvalidMessage(_)) => return Error::PlainText(address.to_owned()),
        Some(rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol)) => {
            "this is its HTTPS port; give its gRPC port, which is 8502 by default".to_owned()
        }
        _ => error.to_string(),
    };
    Error::Unreachable(format!("{address}: {problem}"))
}
