//! Outgoing connections of probes, logins and the host agent: TCP over a [`Net`], TLS, and one HTTP/1
//! exchange.
//!
//! Nothing here has a timeout, follows a redirect or keeps a connection. Each caller decides that for itself.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, SignatureScheme, WantsVerifier, client::ResolvesClientCert,
    pki_types::ServerName, sign::CertifiedKey,
};
use tokio_rustls::TlsConnector;

use crate::{
    limits::PROBE_HEAD_BYTES_MAX,
    probe::{Denied, Guard},
    tls::{self, PemFile, TlsError},
    world::net::{Net, Stream},
};

/// Error while connecting to a host.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The name can't be resolved.
    #[error("can't resolve {0:?}: {1}")]
    Unresolved(String, io::Error),
    /// The name has no address.
    #[error("{0:?} has no address")]
    NoAddress(String),
    /// The guard allows none of the addresses.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// No address accepts a connection. This one was tried last.
    #[error("{0}: {1}")]
    Connect(SocketAddr, io::Error),
    /// The TLS handshake failed.
    #[error("TLS: {0}")]
    Tls(io::Error),
}

impl DialError {
    /// Returns true if this server may not connect to the target. The error says nothing about the target
    /// then.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, Self::Denied(_))
    }
}

/// Connects to the first address of a host that `guard` allows and that accepts the connection. Only a host
/// that an operator has configured may go without a guard.
///
/// The name is resolved once, and the same addresses are checked and connected to. So a name that later
/// resolves to something else can't bypass the check.
///
/// # Errors
/// [`DialError`].
pub async fn dial(
    net: &dyn Net,
    host: &str,
    port: u16,
    guard: Option<&Guard>,
) -> Result<Box<dyn Stream>, DialError> {
    let mut refused = None;
    let found = net.resolve(host, port).await;
    for address in found.map_err(|error| DialError::Unresolved(host.to_owned(), error))? {
        if let Some(guard) = guard
            && let Err(denied) = guard.check(address)
        {
            refused.get_or_insert(DialError::Denied(denied));
            continue;
        }
        match net.connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => refused = Some(DialError::Connect(address, error)),
        }
    }
    Err(refused.unwrap_or_else(|| DialError::NoAddress(host.to_owned())))
}

/// Makes the TLS handshake with the server `name`.
///
/// # Errors
/// [`DialError::Tls`].
pub async fn secure(
    stream: Box<dyn Stream>,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
) -> Result<Box<dyn Stream>, DialError> {
    let stream = TlsConnector::from(config).connect(name, stream).await;
    Ok(Box::new(stream.map_err(DialError::Tls)?))
}

/// Sends one request, and passes the response to `read`. The connection ends when that returns.
///
/// # Errors
/// The head of the response didn't arrive, is malformed, or is larger than [`PROBE_HEAD_BYTES_MAX`].
pub async fn exchange<F: Future>(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<F::Output, hyper::Error> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(PROBE_HEAD_BYTES_MAX);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    let answer = async {
        let response = sender.send_request(request).await?;
        Ok(read(response).await)
    };
    tokio::pin!(answer, connection);
    // The connection transfers the response, so both are polled here, without a separate task.
    tokio::select! {
        biased;
        answer = &mut answer => return answer,
        // The connection may end when the response has already arrived.
        _ = &mut connection => {}
    }
    answer.await
}

/// TLS settings of a client that trusts `roots` and shows no certificate.
pub fn trusting(roots: impl Into<Arc<RootCertStore>>) -> Arc<ClientConfig> {
    Arc::new(config_builder().with_root_certificates(roots).with_no_client_auth())
}

/// TLS settings of a client that trusts `roots`, and shows a certificate. The files are read for each
/// handshake, so a renewed certificate needs no restart.
///
/// # Errors
/// The files are unusable now.
pub fn identifying(
    roots: impl Into<Arc<RootCertStore>>,
    certificate: PemFile,
    key: PemFile,
) -> Result<Arc<ClientConfig>, TlsError> {
    let last = Mutex::new(identity(&certificate, &key)?);
    let files = Arc::new(IdentityFiles { certificate, key, last });
    Ok(Arc::new(config_builder().with_root_certificates(roots).with_client_cert_resolver(files)))
}

#[derive(Debug)]
struct IdentityFiles {
    certificate: PemFile,
    key: PemFile,
    /// Last usable content. While the files are replaced, they may not belong together.
    last: Mutex<Arc<CertifiedKey>>,
}

impl ResolvesClientCert for IdentityFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock();
        if let Ok(identity) = identity(&self.certificate, &self.key) {
            *last = identity;
        }
        Some(last.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn identity(certificate: &PemFile, key: &PemFile) -> Result<Arc<CertifiedKey>, TlsError> {
    let identity = CertifiedKey::from_der(certificate.certificates()?, key.private_key()?, &tls::provider());
    identity.map(Arc::new).map_err(|source| TlsError::Unusable {
        certificate: certificate.clone(),
        key: key.clone(),
        source: source.into(),
    })
}

pub(crate) fn config_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the ciphers of TLS 1.2 and 1.3")
}

/// Root certificates of this machine.
#[derive(Debug)]
pub struct SystemRoots {
    /// The usable certificates.
    pub usable: RootCertStore,
    /// Number of certificates that can't be parsed.
    pub(crate) unusable: usize,
    /// Errors of the files that can't be read.
    pub(crate) errors: Vec<rustls_native_certs::Error>,
}

impl SystemRoots {
    /// Reads the certificates from the disk.
    pub fn load() -> Self {
        let found = rustls_native_certs::load_native_certs();
        let mut usable = RootCertStore::empty();
        let (_, unusable) = usable.add_parsable_certificates(found.certs);
        Self { usable, unusable, errors: found.errors }
    }
}
