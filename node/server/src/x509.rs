//! Fields of certificates that the TLS library doesn't report: the expiry and the common name.

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use yasna::{ASN1Result, BERReader, tags::TAG_UTCTIME};

/// Earliest time at which a certificate of a chain expires. `None` if none of them can be read.
pub(crate) fn expiry(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    chain.iter().filter_map(not_after).min()
}

/// Field `notAfter` of an X.509 certificate of version 3 (RFC 5280, section 4.1).
fn not_after(certificate: &CertificateDer<'_>) -> Option<OffsetDateTime> {
    let signed = field(certificate, 0)?;
    // The fields before it are version, serial number, signature algorithm and issuer.
    let validity = field(&signed, 4)?;
    yasna::parse_der(&field(&validity, 1)?, read_time).ok()
}

/// Last common name (CN) in the subject of a certificate.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
    let mut name = None;
    let mut read_attribute = |attribute: BERReader<'_, '_>| {
        let (kind, value) = attribute
            .read_sequence(|parts| Ok((parts.next().read_oid()?, parts.next().read_tagged_der()?)))?;
        if *kind.components() == COMMON_NAME {
            name = value.as_str().map(str::to_owned);
        }
        Ok(())
    };
    // The subject follows the validity.
    let subject = field(&field(certificate, 0)?, 5)?;
    yasna::parse_der(&subject, |reader| reader.read_sequence_of(|set| set.read_set_of(&mut read_attribute)))
        .ok()?;
    name.filter(|name| !name.is_empty())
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
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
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
