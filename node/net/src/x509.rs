//! Fields of certificates that the TLS library doesn't report.

use std::ops::Range;

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use yasna::{ASN1Result, BERReader, tags::TAG_UTCTIME};

/// First byte of the field with the version, which a certificate of version 1 lacks.
const VERSION_TAG: u8 = 0xa0;

/// Signed field of a certificate, with its position after the version (RFC 5280, section 4.1).
#[derive(Clone, Copy, Debug)]
pub enum SignedField {
    /// Beginning and end of the time in which it is valid.
    Validity = 3,
    /// Name of its holder.
    Subject = 4,
    /// Public key with its algorithm.
    PublicKeyInfo = 5,
}

impl SignedField {
    /// Encoded form of this field in a certificate.
    pub fn of(self, certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
        let signed = field(certificate, 0)?;
        let has_version = field(&signed, 0)?.first() == Some(&VERSION_TAG);
        field(&signed, self as usize + usize::from(has_version))
    }
}

/// Time in which a certificate is valid.
pub fn validity(certificate: &CertificateDer<'_>) -> Option<Range<OffsetDateTime>> {
    let validity = SignedField::Validity.of(certificate)?;
    let time = |position| yasna::parse_der(&field(&validity, position)?, read_time).ok();
    Some(time(0)?..time(1)?)
}

/// Public key of a certificate, without its algorithm. For P-256 it is an uncompressed point.
pub fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    bits(&field(&SignedField::PublicKeyInfo.of(certificate)?, 1)?)
}

/// Part of a certificate that its issuer has signed, and the signature.
pub fn signed_part(certificate: &CertificateDer<'_>) -> Option<(Vec<u8>, Vec<u8>)> {
    field(certificate, 0).zip(bits(&field(certificate, 2)?))
}

fn bits(encoded: &[u8]) -> Option<Vec<u8>> {
    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method alone has fixed lifetimes")]
    let bits = yasna::parse_der(encoded, |reader| reader.read_bitvec_bytes());
    bits.ok().map(|(bytes, _)| bytes)
}

/// Encoded field of a DER sequence.
fn field(sequence: &[u8], position: usize) -> Option<Vec<u8>> {
    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method alone has fixed lifetimes")]
    let fields = yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|field| field.read_der()));
    fields.ok()?.into_iter().nth(position)
}

/// Reads a time. Years from 2050 on have another encoding.
fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<OffsetDateTime> {
    if reader.lookahead_tag()? == TAG_UTCTIME {
        Ok(*reader.read_utctime()?.datetime())
    } else {
        Ok(*reader.read_generalized_time()?.datetime())
    }
}
