//! Certificates of this server and of its peers.

use std::{io, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier, verify_server_name},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, ParsedCertificate, danger::ClientCertVerifier},
    sign::SingleCertAndKey,
    version::TLS13,
};
use spine_net::{ClientTls, certified_key};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::PeerTlsSettings;
use crate::{
    tls::{PemFile, TlsError, Trust, provider},
    world::net::Stream,
};

const CERTIFICATE: &str = "--peer-tls-cert";
/// Protocol within TLS: HTTP/2.
const PROTOCOL: &str = "h2";

/// Certificate of this server, and the CAs of its peers, ready for connections in both directions.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) acceptor: TlsAcceptor,
    pub(super) client: Arc<ClientConfig>,
    /// Name that the certificate of each server carries.
    pub(super) name: ServerName<'static>,
    /// Certificate of this server, followed by its chain towards a root.
    pub(super) chain: Arc<[CertificateDer<'static>]>,
}

impl Certificates {
    /// Reads the files. The certificate must be one that the other servers accept.
    pub(super) fn read(settings: &PeerTlsSettings) -> Result<Self, TlsError> {
        let certificate = PemFile::new(CERTIFICATE, &settings.certificate);
        let key = PemFile::new("--peer-tls-key", &settings.key);
        let chain = certificate.certificates()?;
        let secret = key.guarded_key()?;
        let revocations = settings.crl.as_ref().map(|path| PemFile::new("--peer-tls-crl", path));
        let trust = Trust::read(&PemFile::new("--peer-tls-ca", &settings.ca), revocations)?;
        let refused =
            |problem| TlsError::NoServer { option: CERTIFICATE, path: settings.certificate.clone(), problem };
        let name = ServerName::try_from(settings.name.clone());
        let name = name.map_err(|_| {
            refused(format!("{:?} is not a DNS name; choose another one (--peer-tls-name)", settings.name))
        })?;
        let clients = trust.clients().build();
        let clients = clients.map_err(|error| refused(error.to_string()))?;
        check_own(&chain, &trust.servers(), &*clients, &name).map_err(refused)?;
        let unusable = |source| TlsError::Unusable {
            certificate: certificate.clone(),
            key: key.clone(),
            source: Box::new(source),
        };
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring has the ciphers of TLS 1.3")
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), secret.clone_key())
            .map_err(unusable)?;
        server.alpn_protocols = vec![PROTOCOL.into()];
        // Without resumed sessions, each connection is checked against the present certificates.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let identity = SingleCertAndKey::from(certified_key(chain.clone(), secret).map_err(unusable)?);
        let mut client =
            ClientTls::within_cluster(trust.servers()).showing(Arc::new(identity)).offering(&[PROTOCOL]);
        client.resumption = Resumption::disabled();
        Ok(Self { acceptor: Arc::new(server).into(), client: Arc::new(client), name, chain: chain.into() })
    }

    /// Checks that the other side of an accepted connection is a server. Its certificate is signed by a CA of
    /// the peers, but clients may have such a certificate, too.
    pub(super) fn check_is_server(&self, stream: &TlsStream<Box<dyn Stream>>) -> Result<(), Error> {
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = chain.and_then(<[_]>::first).ok_or(Error::NoCertificatesPresented)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, &self.name)
    }
}

/// Checks this server's certificate as the other servers will do. Returns the cause and the remedy if they
/// would refuse it for ever. A wrong time is only logged, because a clock may still be corrected.
fn check_own(
    chain: &[CertificateDer<'static>],
    servers: &WebPkiServerVerifier,
    clients: &dyn ClientCertVerifier,
    name: &ServerName<'_>,
) -> Result<(), String> {
    let (own, between) = chain.split_first().expect("there is at least one certificate");
    // The TLS library reads the machine's clock for each handshake, so this does as well.
    let now = UnixTime::now();
    let accepted = clients.verify_client_cert(own, between, now).map(drop);
    let accepted = accepted.and_then(|()| servers.verify_server_cert(own, between, name, &[], now).map(drop));
    match accepted {
        Ok(()) => Ok(()),
        Err(Error::InvalidCertificate(problem)) if is_about_time(&problem) => {
            tracing::warn!(
                "{CERTIFICATE}: the other servers refuse this server's certificate: {}",
                describe_certificate(&problem)
            );
            Ok(())
        }
        Err(Error::InvalidCertificate(problem)) => Err(describe_certificate(&problem)),
        Err(error) => Err(error.to_string()),
    }
}

fn is_about_time(problem: &CertificateError) -> bool {
    matches!(
        problem,
        CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }
    )
}

/// Problem of a server's certificate, and the remedy.
fn describe_certificate(problem: &CertificateError) -> String {
    match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it has expired; replace it by a new one".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it isn't valid yet; check the clocks of the machines".to_owned()
        }
        CertificateError::Revoked => "it is revoked (--peer-tls-crl); replace it by a new one".to_owned(),
        CertificateError::UnknownIssuer => {
            "no CA in --peer-tls-ca has signed it; give all servers the same CAs".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "it lacks the name {} and has {}; `spine tls init` makes certificates with that name, and --peer-tls-name sets \
             another one for all servers",
            expected.to_str(),
            if presented.is_empty() { "none".to_owned() } else { presented.join(", ") }
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "it must be valid for servers and for clients (extended key usages serverAuth and clientAuth), because servers \
             connect in both directions"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Reason why there is no TLS connection to a peer, and the remedy.
pub(super) fn describe_failure(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(Error::InvalidCertificate(problem)) => {
            format!("its certificate is refused here: {}", describe_certificate(problem))
        }
        Some(Error::InvalidMessage(_)) => {
            "it speaks no TLS on its port for servers; start it with --peer-tls prefer".to_owned()
        }
        Some(Error::AlertReceived(alert)) if is_about_certificate(*alert) => format!(
            "it refuses this server's certificate ({alert:?}); compare --peer-tls-cert here with --peer-tls-ca there"
        ),
        Some(other) => format!("TLS failed: {other}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it ended the connection during the TLS handshake; check that --peer-tls-name is the same on both"
                .to_owned()
        }
        None => format!("TLS failed: {error}"),
    }
}

fn is_about_certificate(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::CertificateRequired
    )
}
