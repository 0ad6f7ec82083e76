//! Certificates of the mesh: roots, cross certificates and leaves. All keys are ECDSA P-256.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use sha2::{Digest, Sha256};
use spine_core::{
    CaRoot, Ttl, WallTime,
    mesh::{RootRotation, RotatedRoot},
};
use time::OffsetDateTime;

use super::{Leaf, LeafTerm};

/// Lifetime of a root: ten years, because every proxy has to be updated when a root is replaced.
const ROOT_LIFETIME: time::Duration = time::Duration::days(3652);
/// A certificate is valid from a minute before its creation, because the clocks of machines differ.
const CLOCK_SKEW: time::Duration = time::Duration::minutes(1);

/// Active root with its private key.
pub(super) struct Signer {
    root: Arc<CaRoot>,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    pub(super) fn new(
        root: Arc<CaRoot>,
        rotated: Option<&RotatedRoot>,
        key: &[u8],
    ) -> Result<Self, rcgen::Error> {
        let key = KeyPair::try_from(key)?;
        let name = rotated.map_or_else(|| first_name(&root.trust_domain), |rotated| rotated.name.to_string());
        let params = root_params(&root.trust_domain, &name, &key, root.not_before)?;
        Ok(Self { root, issuer: Issuer::new(params, key) })
    }

    /// Makes a key and a certificate for a service. Its only name is the SPIFFE id `uri`.
    pub(super) fn leaf(
        &self,
        uri: String,
        hosts: &[String],
        now: WallTime,
        ttl: Ttl,
        term: LeafTerm,
    ) -> Result<Leaf, rcgen::Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = params(&uri, &key, now)?;
        for host in hosts {
            params.subject_alt_names.push(SanType::DnsName(host.as_str().try_into()?));
        }
        params.not_after = moment(WallTime(now.0.saturating_add(ttl.0)));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(Leaf {
            chain_pem: params.signed_by(&key, &self.issuer)?.pem(),
            key_pem: key.serialize_pem(),
            uri,
            serial: colons(&serial(&key).to_be_bytes()),
            not_before: wall(params.not_before),
            not_after: wall(params.not_after),
            term,
        })
    }

    /// Makes the next root, and signs its key. `seal` is as for [`first_root`].
    pub(super) fn successor(
        &self,
        now: WallTime,
        seal: impl FnOnce(&str, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<RootRotation, rcgen::Error> {
        let trust_domain = &self.root.trust_domain;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut link = RotatedRoot::default();
        // Verifiers find an issuer by its name, so each root has another one.
        link.name = format!("{} {:016x}", first_name(trust_domain), serial(&key)).into();
        link.replaced = self.root.id.clone();
        let mut params = root_params(trust_domain, &link.name, &key, now)?;
        // A root that isn't valid yet would spoil the leaves of all servers, and this server's clock may be
        // ahead. An earlier start does no harm.
        params.not_before = params.not_before.min(moment(self.root.not_before));
        let root = self_signed(trust_domain, &params, &key, seal)?;
        params.use_authority_key_identifier_extension = true;
        link.cross_certificate_pem = params.signed_by(&key, &self.issuer)?.pem().into();
        Ok(RootRotation { root, link })
    }
}

/// Makes the first root of a cluster. `seal` gets the id of the root and its private key, and returns the
/// sealed form.
pub fn first_root(
    cluster_id: &str,
    now: WallTime,
    seal: impl FnOnce(&str, &[u8]) -> Option<Vec<u8>>,
) -> Result<CaRoot, rcgen::Error> {
    // Consul's form, which the tests of its clients expect. SPIFFE accepts any name.
    let trust_domain = format!("{cluster_id}.consul");
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let params = root_params(&trust_domain, &first_name(&trust_domain), &key, now)?;
    self_signed(&trust_domain, &params, &key, seal)
}

/// Common name of a cluster's first root. It isn't stored, so it must stay as release 0.3.0 wrote it.
fn first_name(trust_domain: &str) -> String {
    let cluster_id = trust_domain.strip_suffix(".consul").unwrap_or(trust_domain);
    format!("Spine CA {}", cluster_id.get(..8).unwrap_or(cluster_id))
}

fn self_signed(
    trust_domain: &str,
    params: &CertificateParams,
    key: &KeyPair,
    seal: impl FnOnce(&str, &[u8]) -> Option<Vec<u8>>,
) -> Result<CaRoot, rcgen::Error> {
    let certificate = params.self_signed(key)?;
    let id = hex::encode(Sha256::digest(certificate.der()));
    Ok(CaRoot {
        sealed_key: seal(&id, key.serialized_der()).map(Into::into),
        trust_domain: trust_domain.into(),
        certificate_pem: certificate.pem().into(),
        serial: serial(key).to_string().into(),
        key_id: colons(&params.key_identifier(key)).into(),
        key_type: "ec".into(),
        key_bits: 256,
        not_before: wall(params.not_before),
        not_after: wall(params.not_after),
        id: id.into(),
    })
}

fn root_params(
    trust_domain: &str,
    name: &str,
    key: &KeyPair,
    now: WallTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(&format!("spiffe://{trust_domain}"), key, now)?;
    params.not_after = moment(now) + ROOT_LIFETIME;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Parameters that all certificates share.
fn params(uri: &str, key: &KeyPair, now: WallTime) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.not_before = moment(now) - CLOCK_SKEW;
    params.serial_number = Some(serial(key).into());
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

/// Serial number of the certificate for a new key. It is positive as a signed 64-bit number, because Consul's
/// clients parse it as one.
fn serial(key: &KeyPair) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key.public_key_raw()) >> 1
}

fn moment(WallTime(ms): WallTime) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Converts a certificate's time, which has whole seconds.
fn wall(moment: OffsetDateTime) -> WallTime {
    WallTime(u64::try_from(moment.unix_timestamp()).unwrap_or(0) * 1_000)
}

/// Formats bytes as `ab:cd:…`, the usual form of key ids.
fn colons(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
}
