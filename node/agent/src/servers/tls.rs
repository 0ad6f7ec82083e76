//! TLS towards the servers. Its files are read when they are first needed, and again after a renewal.

use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use spine_net::Authorities;
use spine_replica::{
    connector,
    tls::{PemFile, TlsError},
};

/// Settings of TLS.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsSettings {
    /// File with the CAs of the servers. `None`: those of this machine.
    pub(crate) ca: Option<PathBuf>,
    /// Files with the agent's certificate and its key.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// Name in the certificate of every server. `None`: its address.
    pub(crate) server_name: Option<String>,
}

/// Configuration that all connections share.
#[derive(Default)]
pub(crate) struct ClientTls {
    settings: TlsSettings,
    loaded: Mutex<Option<Arc<ClientConfig>>>,
}

impl ClientTls {
    pub(crate) fn new(settings: TlsSettings) -> Self {
        Self { settings, loaded: Mutex::default() }
    }

    /// Reads the files. Open connections stay, and after an error so does the configuration.
    pub(crate) fn load(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let mut tls = spine_net::ClientTls::trusting(match &self.settings.ca {
            Some(file) => PemFile::new("--tls-ca", file).trusted()?,
            None => Authorities::of_machine(),
        });
        if let Some((certificate, key)) = &self.settings.certificate {
            let certificate = PemFile::new("--client-cert", certificate);
            tls = tls.showing(connector::identity_in(certificate, PemFile::new("--client-key", key))?);
        }
        let config = Arc::new(tls.offering(&[]));
        *self.loaded.lock() = Some(config.clone());
        Ok(config)
    }

    /// Configuration of a new connection. It offers these protocols.
    pub(super) fn config(&self, protocols: &[&str]) -> Result<Arc<ClientConfig>, TlsError> {
        let loaded = self.loaded.lock().clone();
        let mut config = loaded.map_or_else(|| self.load(), Ok)?;
        if !protocols.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols =
                protocols.iter().map(|name| name.as_bytes().into()).collect();
        }
        Ok(config)
    }

    /// Name that the certificate of the server at `host` must have.
    pub(super) fn name_of(&self, host: &str) -> Result<ServerName<'static>, String> {
        let name = self.settings.server_name.as_deref().unwrap_or(host);
        ServerName::try_from(name.to_owned()).map_err(|error| error.to_string())
    }
}
