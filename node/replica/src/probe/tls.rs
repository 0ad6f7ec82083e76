//! TLS connections to the targets of probes.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use rustls::{ClientConfig, pki_types::ServerName};
use spine_net::{Authorities, ClientTls, DialError, Stream, secure};

/// TLS configurations. Each is created when the first probe needs it.
#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    verified: Arc<OnceLock<ClientConfig>>,
    unverified: Arc<OnceLock<ClientConfig>>,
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
            self.verified.get_or_init(|| ClientTls::trusting(Authorities::of_machine()).offering(&[]))
        } else {
            self.unverified.get_or_init(|| ClientTls::trusting_anybody().offering(&[]))
        };
        let mut config = config.clone();
        config.alpn_protocols = vec![handshake.protocol.to_vec()];
        secure(stream, name, Arc::new(config)).await
    }
}
