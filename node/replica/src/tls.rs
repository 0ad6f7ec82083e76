//! Certificates and private keys, read from PEM files for the ports of a server.
//!
//! An error names the option and the file, and never shows the content, because it may be a key.

mod pem;

use std::{
    io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use rustls::{
    RootCertStore,
    client::WebPkiServerVerifier,
    crypto::CryptoProvider,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
        pem::{Error as PemError, PemObject},
    },
    server::{ClientCertVerifierBuilder, WebPkiClientVerifier},
};
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_net::Authorities;

use self::pem::{is_encrypted, with_line_ends};
use crate::{
    Malformed,
    owner_only::{self, ReadableByOthers},
};

const CERTIFICATE: &str = "certificate";
const PRIVATE_KEY: &str = "private key";
const REVOCATIONS: &str = "list of revoked certificates (of version 2)";

/// Use of TLS on a port that can speak plain text as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// The port accepts TLS and plain text.
    Prefer,
    /// The port accepts only TLS.
    Require,
}

impl TlsMode {
    /// Name of the mode, as an option has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Prefer => "prefer",
            Self::Require => "require",
        }
    }
}

impl FromStr for TlsMode {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match text {
            "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            _ => Err(Malformed::new(text, "off, prefer or require")),
        }
    }
}

/// Name that the certificates of all servers of a datacenter carry, and those of clients don't.
pub fn server_name(datacenter: &str) -> String {
    format!("server.{datacenter}.spine")
}

/// Error in a certificate, a private key or a list of CAs.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file can't be read.
    #[error("{option}: can't read {}: {source}", .path.display())]
    Unreadable {
        /// Option that names the file.
        option: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Underlying error.
        source: io::Error,
    },
    /// A file has no section of the expected kind.
    #[error("{option}: {} holds no {wanted} in PEM form", .path.display())]
    Missing {
        /// Option that names the file.
        option: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Expected content: "certificate" or "private key".
        wanted: &'static str,
    },
    /// The data between the PEM markers is damaged. The error doesn't show it, because it may be a key.
    #[error("{option}: the {wanted} in {} is damaged; copy the file again", .path.display())]
    Malformed {
        /// Option that names the file.
        option: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Expected content: "certificate" or "private key".
        wanted: &'static str,
    },
    /// The key is encrypted with a password, which a server can't ask for.
    #[error(
        "{option}: the private key in {path} is encrypted; write it without a password: openssl pkey -in {path} -out FILE",
        path = .path.display()
    )]
    Encrypted {
        /// Option that names the file.
        option: &'static str,
        /// Path of the file.
        path: PathBuf,
    },
    /// Other users than the owner may read a private key.
    #[error("{option}: the private key {file}")]
    Exposed {
        /// Option that names the file.
        option: &'static str,
        /// The file.
        file: ReadableByOthers,
    },
    /// The certificate or the key is unusable, or they don't belong together.
    #[error(
        "{}, {}: can't use the certificate {} with the key {}: {source}",
        .certificate.option, .key.option, .certificate.path.display(), .key.path.display()
    )]
    Unusable {
        /// File with the certificate.
        certificate: PemFile,
        /// File with the key.
        key: PemFile,
        /// Underlying error.
        source: Box<rustls::Error>,
    },
    /// The other servers would refuse the certificate.
    #[error("{option}: the other servers would refuse the certificate {}: {problem}", .path.display())]
    NoServer {
        /// Option that names the file.
        option: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Cause and remedy.
        problem: String,
    },
}

/// CAs, and the certificates that they have revoked. A CA without a list has revoked none.
pub struct Trust {
    roots: Arc<RootCertStore>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
}

impl Trust {
    /// Reads both files. The second one may also hold a single list in DER form.
    pub fn read(authorities: &PemFile, revocations: Option<PemFile>) -> Result<Self, TlsError> {
        let mut trust = Self { roots: authorities.authorities()?, revoked: Vec::new() };
        let Some(file) = revocations else { return Ok(trust) };
        let bytes = file.bytes()?;
        let lists = CertificateRevocationListDer::pem_slice_iter(&bytes).collect::<Result<_, _>>();
        trust.revoked = lists.map_err(|_| file.malformed(REVOCATIONS))?;
        if trust.revoked.is_empty() {
            trust.revoked.push(bytes.into());
        }
        trust.clients().build().map_err(|_| file.missing(REVOCATIONS))?;
        Ok(trust)
    }

    /// Trusts the CAs in another file as well.
    pub fn and(mut self, authorities: &PemFile) -> Result<Self, TlsError> {
        Arc::make_mut(&mut self.roots).roots.extend(authorities.authorities()?.roots.iter().cloned());
        Ok(self)
    }

    /// Builder of a verifier for the side that connects. Building it can't fail.
    pub fn clients(&self) -> ClientCertVerifierBuilder {
        WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider())
            .with_crls(self.revoked.clone())
            .allow_unknown_revocation_status()
    }

    /// Verifier for the side that accepts.
    pub(crate) fn servers(&self) -> Arc<WebPkiServerVerifier> {
        let builder = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), provider());
        let builder = builder.with_crls(self.revoked.clone()).allow_unknown_revocation_status();
        builder.build().expect("CAs and lists were checked when they were read")
    }
}

/// PEM file, and the option that names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PemFile {
    /// Option that names the file.
    pub option: &'static str,
    /// Path of the file.
    pub path: PathBuf,
}

impl PemFile {
    /// File at `path`, which `option` names.
    pub fn new(option: &'static str, path: &Path) -> Self {
        let path = path.to_owned();
        Self { option, path }
    }

    /// All certificates in the file: that of a server followed by its chain towards a root, or several CAs.
    ///
    /// # Errors
    /// [`TlsError`]. There is at least one certificate.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let text = with_line_ends(&self.text()?);
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        match chain {
            Ok(chain) if chain.is_empty() => Err(self.missing(CERTIFICATE)),
            Ok(chain) => Ok(chain),
            Err(_) => Err(self.malformed(CERTIFICATE)),
        }
    }

    /// CAs whose signature makes a certificate valid.
    ///
    /// # Errors
    /// The same as for [`certificates`](Self::certificates).
    pub fn authorities(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|_| self.malformed(CERTIFICATE))?;
        }
        Ok(Arc::new(roots))
    }

    /// CAs in the file for an outgoing connection, whose server may show one of these certificates itself.
    pub fn trusted(&self) -> Result<Authorities, TlsError> {
        self.authorities()?;
        Ok(Authorities::none().with(self.certificates()?))
    }

    /// Private key in the file.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let text = self.text()?;
        if is_encrypted(&text) {
            return Err(TlsError::Encrypted { option: self.option, path: self.path.clone() });
        }
        let mended = with_line_ends(&text);
        PrivateKeyDer::from_pem_slice(mended.as_bytes()).map_err(|error| match error {
            PemError::NoItemsFound => self.missing(PRIVATE_KEY),
            _ => self.malformed(PRIVATE_KEY),
        })
    }

    /// Private key in a file that only its owner may read.
    ///
    /// # Errors
    /// [`TlsError::Exposed`], and the same as for [`private_key`](Self::private_key).
    pub(crate) fn guarded_key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let key = self.private_key()?;
        self.check_readers().map_err(|file| TlsError::Exposed { option: self.option, file })?;
        Ok(key)
    }

    /// Checks that only the owner may read the file. A file whose mode can't be read counts as such.
    pub fn check_readers(&self) -> Result<(), ReadableByOthers> {
        owner_only::check(&self.path).unwrap_or(Ok(()))
    }

    /// Text of the file. Invalid UTF-8 is replaced, because it can't be part of PEM data.
    fn text(&self) -> Result<String, TlsError> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into_owned())
    }

    fn bytes(&self) -> Result<Vec<u8>, TlsError> {
        spine_file::read(&self.path, DOCUMENT_BYTES_MAX).map_err(|source| TlsError::Unreadable {
            option: self.option,
            path: self.path.clone(),
            source,
        })
    }

    fn missing(&self, wanted: &'static str) -> TlsError {
        let option = self.option;
        let path = self.path.clone();
        TlsError::Missing { option, path, wanted }
    }

    fn malformed(&self, wanted: &'static str) -> TlsError {
        let option = self.option;
        let path = self.path.clone();
        TlsError::Malformed { option, path, wanted }
    }
}

/// Cryptography of all TLS connections.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(spine_net::crypto_provider())
}
