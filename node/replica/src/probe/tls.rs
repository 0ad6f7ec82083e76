//! TLS connections to the targets of probes.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, ring},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{
    connector::{self, DialError, SystemRoots},
    world::net::Stream,
};

/// TLS configurations. Each is created when the first probe needs it.
#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    verified: Arc<OnceLock<Arc<ClientConfig>>>,
    unverified: Arc<OnceLock<Arc<ClientConfig>>>,
}

/// Settings of a probe's TLS handshake.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handshake<'a> {
    /// Server name to request and verify.
    pub(super) name: &'a str,
    /// Protocol to offer (ALPN).
    pub(super) protocol: &'static [u8],
    /// True if the certificate must be valid for the name, by this machine's root certificates.
    pub(super) verify: bool,
}

impl Tls {
    pub(super) async fn handshake(
        &self,
        stream: Box<dyn Stream>,
        handshake: Handshake<'_>,
    ) -> Result<Box<dyn Stream>, DialError> {
        let name = ServerName::try_from(handshake.name.to_owned()).map_err(|_| {
            DialError::Tls(io::Error::other(format!("{:?} is not a server name", handshake.name)))
        })?;
        let config = if handshake.verify {
            self.verified.get_or_init(verified)
        } else {
            self.unverified.get_or_init(unverified)
        };
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![handshake.protocol.to_vec()];
        connector::secure(stream, name, Arc::new(config)).await
    }
}

fn verified() -> Arc<ClientConfig> {
    let SystemRoots { usable, unusable, errors } = SystemRoots::load();
    if usable.is_empty() || !errors.is_empty() {
        tracing::warn!(
            usable = usable.len(),
            unusable,
            ?errors,
            "some root certificates for TLS probes can't be used"
        );
    }
    connector::trusting(usable)
}

/// TLS that accepts any certificate.
pub fn unverified() -> Arc<ClientConfig> {
    let verifier = Arc::new(AcceptAnyCertificate(ring::default_provider().signature_verification_algorithms));
    let builder = connector::config_builder().dangerous().with_custom_certificate_verifier(verifier);
    Arc::new(builder.with_no_client_auth())
}

/// Verifier that accepts any certificate, for checks with `TLSSkipVerify`. The target still has to prove that
/// it has the certificate's key.
#[derive(Debug)]
struct AcceptAnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
