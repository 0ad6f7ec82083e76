//! What a client needs to be let in: the CA of a cluster with TLS, and a credential.

use std::{
    fmt, fs, io,
    net::SocketAddr,
    path::{self, Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use spine_client::{Builder, Client};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use crate::{client::http_builder, http};

/// CA and credential of a client. The default has neither, and speaks plain text.
#[derive(Clone, Default)]
pub struct Access {
    ca: Option<Arc<Authority>>,
    secret: Option<Arc<str>>,
}

/// A cluster's CA, in the forms that the different clients take.
struct Authority {
    file: PathBuf,
    pem: Vec<u8>,
    tls: Arc<ClientConfig>,
}

impl Access {
    /// Access over TLS to servers whose certificates the CA in this file has signed.
    ///
    /// # Errors
    /// The file can't be read, or has no certificate.
    pub fn trusting(file: &Path) -> io::Result<Self> {
        let pem = fs::read(file)?;
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(&pem).map_err(io::Error::other)?;
        roots.add(root).map_err(io::Error::other)?;
        let tls = ClientConfig::builder_with_provider(crate::client::crypto_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let ca = Authority { file: path::absolute(file)?, pem, tls: tls.into() };
        Ok(Self { ca: Some(ca.into()), secret: None })
    }

    /// The same access with another credential.
    pub fn with_secret(&self, secret: &str) -> Self {
        Self { ca: self.ca.clone(), secret: Some(secret.into()) }
    }

    /// The same access without a credential.
    pub fn anonymous(&self) -> Self {
        Self { ca: self.ca.clone(), secret: None }
    }

    /// Returns the credential.
    pub fn secret(&self) -> Option<&str> {
        self.secret.as_deref()
    }

    /// Returns the file of the CA, if the servers speak TLS.
    pub fn ca_file(&self) -> Option<&Path> {
        self.ca.as_ref().map(|ca| ca.file.as_path())
    }

    /// Returns an address with the scheme `http` or `https`.
    pub fn url(&self, address: SocketAddr) -> String {
        self.with_scheme(&address.to_string())
    }

    /// The same for one address, or several with commas between them. Clients send a credential in plain text only
    /// after `http://`.
    pub fn with_scheme(&self, addresses: &str) -> String {
        format!("{}://{addresses}", if self.ca.is_some() { "https" } else { "http" })
    }

    /// Returns the builder of a native client for one address, or several with commas between them.
    pub fn native(&self, addresses: &str) -> Builder {
        let mut builder = Client::builder(&self.with_scheme(addresses));
        if let Some(ca) = &self.ca {
            builder = builder.ca_certificates(ca.pem.clone());
        }
        match self.secret() {
            Some(secret) => builder.token(secret),
            None => builder,
        }
    }

    /// Returns the settings of a gRPC connection. Its requests must add the credential themselves.
    pub fn grpc(&self, address: SocketAddr) -> Endpoint {
        let endpoint = Endpoint::from_shared(self.url(address)).expect("a socket address is valid in a URI");
        let Some(ca) = &self.ca else { return endpoint };
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&ca.pem));
        endpoint.tls_config(tls).expect("the CA was read before")
    }

    /// Returns the builder of a client for Consul's API.
    pub fn consul(&self) -> reqwest::ClientBuilder {
        let token = self.secret().map(|secret| {
            let name = reqwest::header::HeaderName::from_static("x-consul-token");
            (name, secret.parse().expect("credentials are ASCII"))
        });
        let builder = http_builder().default_headers(token.into_iter().collect());
        match &self.ca {
            Some(ca) => builder.tls_backend_preconfigured(ClientConfig::clone(&ca.tls)),
            None => builder,
        }
    }

    /// Gives CA and credential to a command of `spine`, in place of those of the user's context.
    pub fn apply_to(&self, command: &mut Command) {
        command.env("SPINE_CONTEXT", "none");
        command.envs(self.ca_file().map(|file| ("SPINE_CA_FILE", file)));
        command.envs(self.secret().map(|secret| ("SPINE_TOKEN", secret)));
    }

    /// Sends one HTTP request on a new connection, and blocks until it has the response.
    ///
    /// # Errors
    /// The errors of [`http::get`], or the handshake fails.
    pub fn send(
        &self,
        server: SocketAddr,
        method: &str,
        path: &str,
        body: &[u8],
        timeout: Duration,
    ) -> io::Result<http::Response> {
        let request = http::Request { server, method, path, token: self.secret(), body };
        let stream = http::connect(server, timeout)?;
        let Some(ca) = &self.ca else { return request.send(stream) };
        let tls = ClientConnection::new(Arc::clone(&ca.tls), server.ip().into()).map_err(io::Error::other)?;
        request.send(StreamOwned::new(tls, stream))
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("ca", &self.ca_file()).finish_non_exhaustive()
    }
}
