//! Files and options of servers with TLS and access control.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use spine_tests::spine_process::binary;
use tokio_rustls::TlsConnector;

use crate::{BenchResult, server::output_of};

/// Secret of the first management token.
pub(crate) const ROOT_TOKEN: &str = "5ec2e700-0000-4000-8000-000000000003";

/// Directory with a CA (`ca.pem`), a certificate for all servers (`server.pem`, `server.key`), the root
/// authority of grants (`root.key`, `root.pub`), and the management token.
pub(crate) struct Keys(String);

impl Keys {
    pub(crate) fn create(directory: &Path) -> BenchResult<Self> {
        let keys = Self(directory.to_str().ok_or("a path isn't UTF-8")?.into());
        spine(&["tls", "init", "--dir", &keys.0])?;
        spine(&["governance", "init", "--out", &keys.0])?;
        let token = keys.path("root.token");
        fs::write(&token, ROOT_TOKEN)?;
        fs::set_permissions(token, Permissions::from_mode(0o600))?;
        Ok(keys)
    }

    pub(crate) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.0)
    }

    /// TLS of a client that trusts the CA, and asks for this protocol.
    pub(crate) fn connector(&self, protocol: &str) -> BenchResult<TlsConnector> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem"))?)?;
        let mut config = ClientConfig::builder_with_provider(Arc::new(spine_net::crypto_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        Ok(Arc::new(config).into())
    }

    /// Options of `spine serve` for all these files, and for TLS between the servers. The caller chooses the
    /// ports on which clients use TLS.
    pub(crate) fn server_options(&self) -> Vec<String> {
        let mut options = self.options(&[
            ("--tls-cert", "server.pem"),
            ("--tls-key", "server.key"),
            ("--peer-tls-cert", "server.pem"),
            ("--peer-tls-key", "server.key"),
            ("--peer-tls-ca", "ca.pem"),
            ("--governance-root", "root.pub"),
            ("--initial-management-token-file", "root.token"),
        ]);
        options.extend(["--peer-tls".into(), "require".into()]);
        options
    }

    /// Each of these options, followed by the path of its file.
    pub(crate) fn options(&self, files: &[(&str, &str)]) -> Vec<String> {
        files.iter().flat_map(|&(option, file)| [option.into(), self.path(file)]).collect()
    }
}

/// Runs a command of the measured binary, and returns its output.
pub(crate) fn spine(arguments: &[&str]) -> BenchResult<String> {
    output_of(Command::new(binary()).args(arguments))
}
