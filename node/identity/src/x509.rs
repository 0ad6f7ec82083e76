//! Fields of certificates that the TLS library doesn't report: validity, subject, public key and signature.

use std::ops::Range;

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use yasna::{ASN1Result, BERReader, tags::TAG_UTCTIME};

use crate::key::verifies;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
/// Positions among the signed fields of an X.509 certificate of version 3 (RFC 5280, section 4.1).
const VALIDITY: usize = 4;
const SUBJECT: usize = 5;
const PUBLIC_KEY: usize = 6;

/// Earliest time at which a certificate of a chain expires. `None` if none of them can be read.
pub fn expiry(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    chain.iter().filter_map(not_after).min()
}

fn not_after(certificate: &CertificateDer<'_>) -> Option<OffsetDateTime> {
    validity(certificate).map(|validity| validity.end)
}

/// Time in which a certificate is valid.
pub(crate) fn validity(certificate: &CertificateDer<'_>) -> Option<Range<OffsetDateTime>> {
    let validity = signed_field(certificate, VALIDITY)?;
    let time = |position| yasna::parse_der(&field(&validity, position)?, read_time).ok();
    Some(time(0)?..time(1)?)
}

/// Last common name (CN) in the subject of a certificate.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    subject_attribute(certificate, &COMMON_NAME)
}

/// Last attribute of one type in the subject of a certificate.
pub(crate) fn subject_attribute(certificate: &CertificateDer<'_>, wanted: &[u64]) -> Option<String> {
    let mut found = None;
    let mut read_attribute = |attribute: BERReader<'_, '_>| {
        let (kind, value) = attribute
            .read_sequence(|parts| Ok((parts.next().read_oid()?, parts.next().read_tagged_der()?)))?;
        if kind.components() == wanted {
            found = value.as_str().map(str::to_owned);
        }
        Ok(())
    };
    let subject = signed_field(certificate, SUBJECT)?;
    yasna::parse_der(&subject, |reader| reader.read_sequence_of(|set| set.read_set_of(&mut read_attribute)))
        .ok()?;
    found.filter(|text| !text.is_empty())
}

/// Public key of a certificate, without its algorithm. For P-256 it is an uncompressed point.
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    bits(&field(&signed_field(certificate, PUBLIC_KEY)?, 1)?)
}

/// Returns true if the holder of this P-256 key has signed the certificate, whether it has expired or not.
pub(crate) fn is_signed_by(certificate: &CertificateDer<'_>, key: &[u8]) -> bool {
    let signature = field(certificate, 2).and_then(|signature| bits(&signature));
    field(certificate, 0).zip(signature).is_some_and(|(signed, signature)| verifies(key, &signed, &signature))
}

fn bits(encoded: &[u8]) -> Option<Vec<u8>> {
    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method alone has fixed lifetimes")]
    let bits = yasna::parse_der(encoded, |reader| reader.read_bitvec_bytes());
    bits.ok().map(|(bytes, _)| bytes)
}

fn signed_field(certificate: &CertificateDer<'_>, position: usize) -> Option<Vec<u8>> {
    field(&field(certificate, 0)?, position)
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn valid_until(not_after: OffsetDateTime) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_after = not_after;
        params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().into()
    }

    #[test]
    fn a_chain_expires_with_its_earliest_certificate() {
        let (early, late) = (date_time_ymd(2049, 12, 31), date_time_ymd(2050, 1, 1));
        assert_eq!(expiry(&[valid_until(late)]), Some(late));
        assert_eq!(expiry(&[valid_until(late), valid_until(early)]), Some(early));
    }

    #[test]
    fn a_damaged_certificate_has_no_expiry() {
        let whole = valid_until(date_time_ymd(2030, 1, 1));
        assert_eq!(expiry(&[whole[..whole.len() - 1].into()]), None);
    }
}
