//! Verifiers of a server's certificate. The validation of chains is that of rustls.

use std::{collections::BTreeSet, sync::LazyLock};

use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use super::{UnusablePem, certificates};
use crate::x509;

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| super::crypto_provider().signature_verification_algorithms);

/// CAs that a client trusts.
#[derive(Clone, Debug)]
pub struct Authorities {
    roots: RootCertStore,
    /// Digests of their certificates. A server may show one of these itself: `openssl req -x509` makes that of a CA.
    digests: BTreeSet<Vec<u8>>,
}

impl Authorities {
    /// No CA, for a client of plain text on a machine that may have none.
    pub fn none() -> Self {
        RootCertStore::empty().into()
    }

    /// Reads the CAs of this machine, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
    pub fn of_machine() -> Self {
        let found = rustls_native_certs::load_native_certs();
        let authorities = Self::none().with(found.certs);
        if authorities.is_empty() || !found.errors.is_empty() {
            let (usable, errors) = (authorities.roots.len(), found.errors);
            tracing::warn!(usable, ?errors, "some root certificates of this machine can't be used");
        }
        authorities
    }

    /// Adds CAs. A certificate that can't be parsed is left out.
    pub fn with(mut self, certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        for certificate in certificates {
            self.digests.insert(digest_of(&certificate));
            self.roots.add_parsable_certificates([certificate]);
        }
        self
    }

    /// Adds the CAs in a text, of which at least one must be usable.
    pub fn with_pem(self, pem: &[u8]) -> Result<Self, UnusablePem> {
        let before = self.roots.len();
        let all = self.with(certificates(pem)?);
        if all.roots.len() > before { Ok(all) } else { Err(UnusablePem::Malformed) }
    }

    /// True if no server can be trusted.
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }
}

impl From<RootCertStore> for Authorities {
    fn from(roots: RootCertStore) -> Self {
        Self { roots, digests: BTreeSet::new() }
    }
}

impl From<Authorities> for RootCertStore {
    fn from(authorities: Authorities) -> Self {
        authorities.roots
    }
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.digests.contains(&digest_of(certificate)) {
            verify_dates(certificate, now)?;
        } else {
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, ALGORITHMS.all)?;
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

fn digest_of(certificate: &CertificateDer<'_>) -> Vec<u8> {
    digest(&SHA256, certificate).as_ref().into()
}

fn verify_dates(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let validity = x509::validity(certificate).ok_or(CertificateError::BadEncoding)?;
    match now.as_secs().cast_signed() {
        now if now < validity.start.unix_timestamp() => Err(CertificateError::NotValidYet),
        now if now > validity.end.unix_timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Accepts any certificate, of which it reads only the key. The server must still prove that it has that key.
#[derive(Debug)]
pub(super) struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    // The function of rustls parses the whole certificate, and refuses version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = x509::public_key(certificate).ok_or(CertificateError::BadEncoding)?;
        let of_scheme = ALGORITHMS.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|algorithm| algorithm.verify_signature(&key, message, signed.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = x509::public_key_info(certificate).ok_or(CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
