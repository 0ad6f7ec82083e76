//! TLS of the ports for clients. Certificates and keys are read at the start, and again on SIGHUP.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    version::{TLS12, TLS13},
};
use spine_identity::x509;
use spine_replica::{
    owner_only::ReadableByOthers,
    tls::{PemFile, TlsError, Trust, provider},
};
use time::OffsetDateTime;
use tokio_rustls::TlsAcceptor;

use crate::config::{ClientAuth, ClientCertificates, PortTls, TlsVersion};

/// TLS acceptor with the newest certificates that were read. Clones share it.
#[derive(Clone)]
pub(super) struct Acceptor {
    current: Arc<RwLock<LoadedCertificates>>,
    /// Protocols within TLS. A client that offers only others fails in the handshake.
    protocols: &'static [&'static str],
    /// File with the CA of the cluster's hosts. It is trusted beside the configured ones.
    cluster_ca: Option<PathBuf>,
}

/// Certificates of a port, ready for handshakes.
struct LoadedCertificates {
    acceptor: TlsAcceptor,
    expiry: Option<OffsetDateTime>,
}

impl Acceptor {
    /// Reads the certificates for a port that speaks `protocols`.
    pub(super) fn new(
        tls: &PortTls,
        protocols: &'static [&'static str],
        cluster_ca: Option<PathBuf>,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            current: Arc::new(RwLock::new(load(tls, protocols, cluster_ca.as_deref())?)),
            protocols,
            cluster_ca,
        })
    }

    /// Reads them again. If they are unusable, the old ones stay. Open connections aren't affected.
    pub(super) fn reload(&self, tls: &PortTls) -> Result<(), TlsError> {
        *self.current.write() = load(tls, self.protocols, self.cluster_ca.as_deref())?;
        Ok(())
    }

    /// Acceptor for a new handshake.
    pub(super) fn current(&self) -> TlsAcceptor {
        self.current.read().acceptor.clone()
    }

    /// Time at which the port's certificate, or one in its chain, expires.
    pub(super) fn expiry(&self) -> Option<OffsetDateTime> {
        self.current.read().expiry
    }
}

fn load(
    tls: &PortTls,
    protocols: &[&str],
    cluster_ca: Option<&Path>,
) -> Result<LoadedCertificates, TlsError> {
    let certificate = PemFile::new("--tls-cert", &tls.certificate);
    let key = PemFile::new("--tls-key", &tls.key);
    let chain = certificate.certificates()?;
    let expiry = x509::expiry(&chain);
    let secret = key.private_key()?;
    warn_of_readers(&key);
    let clients = match &tls.clients {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(clients) => client_verifier(clients, cluster_ca)?,
    };
    let versions: &[_] = match tls.min_version {
        TlsVersion::Tls12 => &[&TLS13, &TLS12],
        TlsVersion::Tls13 => &[&TLS13],
    };
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .expect("ring has the ciphers of TLS 1.2 and 1.3")
        .with_client_cert_verifier(clients);
    let mut config = builder.with_single_cert(chain, secret).map_err(|source| TlsError::Unusable {
        certificate,
        key,
        source: Box::new(source),
    })?;
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().into()).collect();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    Ok(LoadedCertificates { acceptor, expiry })
}

fn client_verifier(
    clients: &ClientCertificates,
    cluster_ca: Option<&Path>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let revocations = clients.crl.as_ref().map(|path| PemFile::new("--tls-crl", path));
    let mut trust = Trust::read(&PemFile::new("--tls-client-ca", &clients.ca), revocations)?;
    if let Some(file) = cluster_ca {
        trust = trust.and(&PemFile::new("--data-dir", file))?;
    }
    let builder = trust.clients();
    let builder = match clients.auth {
        ClientAuth::Optional => builder.allow_unauthenticated(),
        ClientAuth::Require => builder,
    };
    Ok(builder.build().expect("there is at least one CA"))
}

/// Warns if every user of the machine can read the key. This is no error: a container may only get a copy of
/// the file with this mode, and a group for keys is a sound setup.
fn warn_of_readers(key: &PemFile) {
    if let Err(ReadableByOthers { mode, .. }) = key.check_readers()
        && mode & 0o007 != 0
    {
        tracing::warn!(
            option = key.option,
            mode = format_args!("{mode:03o}"),
            "every user of this machine can read the TLS key; restrict its mode"
        );
    }
}
