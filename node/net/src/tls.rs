//! TLS of outgoing connections. Each purpose has its own trust, and all accept the same forms of certificates.

mod explain;
#[cfg(test)]
mod tests;
mod verify;

use std::sync::Arc;

use rustls::{
    ClientConfig, DEFAULT_VERSIONS, InconsistentKeys, SupportedProtocolVersion,
    client::{ResolvesClientCert, danger::ServerCertVerifier},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};

use self::verify::AnyCertificate;
pub use self::{explain::explain_tls, verify::Authorities};
use crate::x509;

/// Cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange; node/decisions/0008-dependencies.md says why it stays"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

static ONLY_TLS13: [&SupportedProtocolVersion; 1] = [&TLS13];

/// Settings of a TLS client. They need no default crypto provider, which belongs to the program that embeds a server.
pub struct ClientTls {
    verifier: Arc<dyn ServerCertVerifier>,
    versions: &'static [&'static SupportedProtocolVersion],
    identity: Option<Arc<dyn ResolvesClientCert>>,
}

/// Error in a text with certificates or a key. It never shows the text.
#[derive(Debug, thiserror::Error)]
pub enum UnusablePem {
    /// A section is missing or damaged.
    #[error("it isn't valid PEM")]
    Malformed,
    /// The key is of an unsupported kind, or isn't that of the certificate.
    #[error("{0}")]
    Key(#[from] rustls::Error),
}

impl ClientTls {
    /// Accepts a server whose certificate has its name, and is signed by one of these CAs or is itself one of them.
    pub fn trusting(authorities: Authorities) -> Self {
        Self { verifier: Arc::new(authorities), versions: DEFAULT_VERSIONS, identity: None }
    }

    /// Accepts any certificate, as `TLSSkipVerify` asks.
    pub fn trusting_anybody() -> Self {
        Self { verifier: Arc::new(AnyCertificate), versions: DEFAULT_VERSIONS, identity: None }
    }

    /// Accepts the servers of Spine that a verifier recognizes. They all speak TLS 1.3.
    pub fn within_cluster(verifier: Arc<dyn ServerCertVerifier>) -> Self {
        Self { verifier, versions: &ONLY_TLS13, identity: None }
    }

    /// Shows a certificate to a server that asks for one.
    pub fn showing(self, identity: Arc<dyn ResolvesClientCert>) -> Self {
        Self { identity: Some(identity), ..self }
    }

    /// Shows the client certificate in a text, which also has its key.
    pub fn showing_pem(self, pem: &[u8]) -> Result<Self, UnusablePem> {
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| UnusablePem::Malformed)?;
        let identity = certified_key(certificates(pem)?, key)?;
        Ok(self.showing(Arc::new(SingleCertAndKey::from(identity))))
    }

    /// Makes the configuration of a client that offers these protocols (ALPN).
    pub fn offering(self, protocols: &[&str]) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(self.versions)
            .expect("ring has the ciphers of TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(self.verifier);
        let mut config = match self.identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().into()).collect();
        config
    }
}

/// Joins a client's certificates with its key. Unlike rustls it takes X.509 version 1, which is for the server to judge.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let key = crypto_provider().key_provider.load_private_key(key)?;
    let certified = chain.first().and_then(x509::public_key_info);
    let certified = certified.ok_or(rustls::CertificateError::BadEncoding)?;
    if key.public_key().is_some_and(|own| *own != *certified) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Certificates in a text, of which there is at least one.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, UnusablePem> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or(UnusablePem::Malformed)
}
