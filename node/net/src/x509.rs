//! Fields of certificates that the TLS library doesn't report.

use std::ops::Range;

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::{
    certificate::{X509Certificate, X509CertificateParser},
    nom::Parser,
};

/// Parses a certificate of any version, and verifies nothing. The content of its extensions stays unread.
pub fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
    let (rest, parsed) = parser.parse(certificate.as_ref()).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Time in which a certificate is valid.
pub fn validity(certificate: &CertificateDer<'_>) -> Option<Range<OffsetDateTime>> {
    let validity = parse(certificate)?.tbs_certificate.validity;
    Some(validity.not_before.to_datetime()..validity.not_after.to_datetime())
}

/// Public key of a certificate, without its algorithm. For P-256 it is an uncompressed point.
pub fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(parse(certificate)?.subject_pki.subject_public_key.data.to_vec())
}

/// Public key of a certificate with its algorithm, in encoded form.
pub(crate) fn public_key_info<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
    Some(parse(certificate)?.subject_pki.raw)
}
