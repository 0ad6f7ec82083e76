//! Expiry, subject and signature of certificates, which the TLS library doesn't report.

use rustls::pki_types::CertificateDer;
use spine_net::x509::parse;
pub(crate) use spine_net::x509::{public_key, validity};
use time::OffsetDateTime;

use crate::key::verifies;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Earliest time at which a certificate of a chain expires. `None` if none of them can be read.
pub fn expiry(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    chain.iter().filter_map(not_after).min()
}

fn not_after(certificate: &CertificateDer<'_>) -> Option<OffsetDateTime> {
    validity(certificate).map(|validity| validity.end)
}

/// Last common name (CN) in the subject of a certificate.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    subject_attribute(certificate, &COMMON_NAME)
}

/// Last attribute of one type in the subject of a certificate.
pub(crate) fn subject_attribute(certificate: &CertificateDer<'_>, wanted: &[u64]) -> Option<String> {
    let parsed = parse(certificate)?;
    let attributes = parsed.subject.iter_attributes();
    let of_type =
        attributes.filter(|it| it.attr_type().iter().is_some_and(|arcs| arcs.eq(wanted.iter().copied())));
    of_type.last()?.as_str().ok().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Returns true if the holder of this P-256 key has signed the certificate, whether it has expired or not.
pub(crate) fn is_signed_by(certificate: &CertificateDer<'_>, key: &[u8]) -> bool {
    parse(certificate).is_some_and(|it| verifies(key, it.tbs_certificate.as_ref(), &it.signature_value.data))
}

/// Returns true if two certificates have the same subject, key, extensions and length of validity.
pub(crate) fn has_same_content(one: &CertificateDer<'_>, other: &CertificateDer<'_>) -> bool {
    let length = |certificate| validity(certificate).map(|validity| validity.end - validity.start);
    length(one) == length(other)
        && parse(one).zip(parse(other)).is_some_and(|(one, other)| {
            one.subject.as_raw() == other.subject.as_raw()
                && one.subject_pki.raw == other.subject_pki.raw
                && one.extensions().iter().map(|it| it.value).eq(other.extensions().iter().map(|it| it.value))
        })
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
