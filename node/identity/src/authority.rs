//! Certificate authority (CA) of a cluster. Every server has its private key, and so renews its own
//! certificate without the others.
//!
//! A new CA is also certified by the one before it, and each certificate is shown with that chain:
//!
//! ```text
//!  certificate ◄── CA 3 ◄── CA 2 ◄── CA 1
//! ```
//!
//! So a client that trusts an earlier CA accepts it, and a rotation needs no order among the machines.
//!
//! A certificate names its role and its node in its subject. It has no common name, from which etcd's API
//! would take a user. Only that of a server may be used to accept connections.

use std::{fmt, time::Duration};

use p256::pkcs8::{EncodePrivateKey, LineEnding};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use spine_core::WallTime;
use time::OffsetDateTime;

use crate::{
    Error, Fingerprint, FoundingSecret, Role, checksum, random, recovery::RecoveryFile, sha256, x509,
};

/// A certificate is valid from this long before its creation, because the clocks of machines differ.
const CLOCK_SKEW: Duration = Duration::from_hours(25);
/// The same for a short-lived one. A host of release 0.7.0 presumes this for all, and would renew it without end otherwise.
const SHORT_CLOCK_SKEW: Duration = Duration::from_mins(5);
/// Longest life of a short-lived certificate.
const SHORT_LIFETIME_MAX: Duration = Duration::from_hours(48);
/// CAs in a chain. rustls follows at most six.
const CHAIN_CAS_MAX: usize = 5;
/// Attributes of a subject (RFC 4519): `ou`, `name` and `description`.
const ROLE: [u64; 4] = [2, 5, 4, 11];
const NAME: [u64; 4] = [2, 5, 4, 41];
const POLICIES: [u64; 4] = [2, 5, 4, 13];

/// CA of a cluster, with its private key. Its `Debug` output doesn't contain the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAuthority {
    generation: u32,
    /// This and the following are in PEM form.
    key: String,
    /// Certificate that it has signed itself.
    root: String,
    /// Root of the CA before.
    previous_root: Option<String>,
    /// This CA and the earlier ones, each certified by the next. The first CA has certified itself.
    chain: Vec<String>,
    /// One of these CAs, certified by that of a later founding secret, and the root of that one. Like the next
    /// field, it is left out if empty, because release 0.5.0 computes the checksum without them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    founding_chain: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore: Option<Restore>,
}

/// Restore that has made a CA, or an earlier one of its chain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Restore {
    time_ms: u64,
    /// In hexadecimal.
    vouchers: Vec<String>,
    /// Root of the backup's CA, if hosts may return by its certificates.
    hosts_root: Option<String>,
}

/// Trust that a restored cluster asks for, and gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTerms {
    /// The hosts and operators of the backup follow it.
    KnownHosts,
    /// So do the hosts that have joined since the backup.
    LaterHostsToo,
    /// Nobody follows it, because the original goes on.
    BesideOriginal,
}

/// Stored form of a CA. Without the checksum, a server would spread a damaged generation or chain.
#[derive(Serialize, Deserialize)]
struct StoredAuthority {
    #[serde(flatten)]
    authority: ClusterAuthority,
    checksum: String,
}

/// Content of a host's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostCertificate {
    /// Name of its node.
    pub name: String,
    /// Its public key.
    pub public_key: Vec<u8>,
    /// Ids of the policies that its invitation gave it. With them it gets its token back after a restore.
    pub policies: Vec<String>,
}

impl ClusterAuthority {
    /// Creates the first CA of a cluster from the number that is its private key.
    pub(crate) fn first(secret: [u8; 32]) -> Result<Self, Error> {
        // One number in four billion is too large for the curve.
        let unusable =
            || Error::Malformed("no key follows from this founding secret; make another one".into());
        let key = p256::SecretKey::from_slice(&secret).map_err(|_| unusable())?;
        let key = KeyPair::from_pem(&key.to_pkcs8_pem(LineEnding::LF).map_err(|_| unusable())?)?;
        let root = authority_params(&key).self_signed(&key)?.pem();
        Ok(Self {
            generation: 1,
            key: key.serialize_pem(),
            chain: vec![root.clone()],
            root,
            previous_root: None,
            founding_chain: Vec::new(),
            restore: None,
        })
    }

    /// Creates the CA that replaces this one.
    ///
    /// # Errors
    /// Its key or its certificates can't be made.
    pub fn next(&self) -> Result<Self, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certified = self.certify_authority(&key)?;
        Ok(Self {
            generation: self.generation + 1,
            root: authority_params(&key).self_signed(&key)?.pem(),
            previous_root: Some(self.root.clone()),
            chain: [certified].into_iter().chain(self.chain.iter().cloned()).take(CHAIN_CAS_MAX).collect(),
            key: key.serialize_pem(),
            founding_chain: self.founding_chain.clone(),
            restore: self.restore.clone().map(|restore| Restore { hosts_root: None, ..restore }),
        })
    }

    /// Creates the CA of a cluster that is restored from a backup with this one. It trusts no earlier CA.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub fn restored(&self, file: &RecoveryFile, now: WallTime, terms: RestoreTerms) -> Result<Self, Error> {
        let mut next = Self { previous_root: None, ..self.next()? };
        let time = now.max(WallTime(self.restored_at().0 + 1));
        let mut vouchers = file.vouchers(next.fingerprint(), time);
        if terms == RestoreTerms::BesideOriginal {
            next.chain = vec![next.root.clone()];
            vouchers.clear();
        }
        next.restore = Some(Restore {
            time_ms: time.0,
            vouchers: vouchers.iter().map(hex::encode).collect(),
            hosts_root: (terms == RestoreTerms::LaterHostsToo).then(|| self.root.clone()),
        });
        Ok(next)
    }

    /// Lets the servers that have this founding secret recognize the CA, and those of an earlier secret no longer.
    ///
    /// # Errors
    /// The certificate can't be made.
    pub fn with_founding(self, secret: Option<&FoundingSecret>) -> Result<Self, Error> {
        let Some(first) = secret.map(FoundingSecret::authority).transpose()? else {
            return Ok(Self { founding_chain: Vec::new(), ..self });
        };
        let certified = first.certify_authority(&KeyPair::from_pem(&self.key)?)?;
        Ok(Self { founding_chain: vec![certified, first.root], ..self })
    }

    /// Time of the restore from which the cluster comes. 0 if there was none.
    pub fn restored_at(&self) -> WallTime {
        WallTime(self.restore.as_ref().map_or(0, |restore| restore.time_ms))
    }

    /// Statements of the recovery file about that restore.
    pub fn vouchers(&self) -> Vec<Vec<u8>> {
        let texts = self.restore.iter().flat_map(|restore| &restore.vouchers);
        texts.filter_map(|text| hex::decode(text).ok()).collect()
    }

    /// Whether this CA or an earlier one of its cluster has a fingerprint. `None` if the chain is too short to tell.
    pub fn descends_from(&self, fingerprint: Fingerprint) -> Option<bool> {
        let mut keys = self.chain.iter().chain(&self.founding_chain).filter_map(|ca| public_key_of(ca));
        if keys.any(|key| sha256(&key) == fingerprint.0) {
            return Some(true);
        }
        let oldest = CertificateDer::from_pem_slice(self.chain.last()?.as_bytes()).ok()?;
        x509::is_signed_by(&oldest, &x509::public_key(&oldest)?).then_some(false)
    }

    fn certify_authority(&self, key: &KeyPair) -> Result<String, Error> {
        let mut params = authority_params(key);
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer()?)?.pem())
    }

    /// Reads the form that [`expose`](Self::expose) returns.
    ///
    /// # Errors
    /// The bytes are something else. The error doesn't show them.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice::<StoredAuthority>(bytes)
            .ok()
            .filter(|stored| stored.checksum == stored.authority.checksum())
            .map(|stored| stored.authority)
            .filter(|authority| authority.issuer().is_ok() && public_key_of(&authority.root).is_some())
            .ok_or_else(|| Error::Malformed("the cluster's CA is damaged".into()))
    }

    /// Form in which it is stored and sent to a new server. It contains the private key.
    pub fn expose(&self) -> String {
        let stored = StoredAuthority { authority: self.clone(), checksum: self.checksum() };
        serde_json::to_string_pretty(&stored).expect("numbers and texts have a JSON form")
    }

    fn checksum(&self) -> String {
        checksum(&serde_json::to_string(self).expect("numbers and texts have a JSON form"))
    }

    /// Number of this CA: 1 for the first one.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Fingerprint, by which a newcomer recognizes the cluster.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(sha256(&public_key_of(&self.root).expect("the root was made here, or checked when read")))
    }

    /// Roots to trust, in PEM form. While a rotation lasts, the one before is among them.
    pub fn roots(&self, is_rotating: bool) -> String {
        self.trusted(is_rotating).collect()
    }

    /// Creates the certificate of a server, with its chain. Clients reach it under `hosts`.
    ///
    /// # Errors
    /// A host is neither a DNS name nor an address.
    pub fn certify_server(
        &self,
        name: &str,
        public_key: &[u8],
        hosts: Vec<String>,
        now: OffsetDateTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name = subject(Role::Server, name);
        // Servers connect to each other in both directions.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.certify(params, public_key, now, lifetime)
    }

    /// Creates the certificate of a host, with its chain.
    ///
    /// # Errors
    /// It can't be signed.
    pub fn certify_host(
        &self,
        host: &HostCertificate,
        now: OffsetDateTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(Role::Host, &host.name);
        if !host.policies.is_empty() {
            params.distinguished_name.push(DnType::from_oid(&POLICIES), host.policies.join(","));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.certify(params, &host.public_key, now, lifetime)
    }

    /// Reads the certificate of a host, also an expired one. `None` unless a trusted CA has made it for a host.
    pub fn read_host(&self, certificate: &[u8], is_rotating: bool) -> Option<HostCertificate> {
        let certificate = CertificateDer::from(certificate);
        let mut keys = self.trusted(is_rotating).filter_map(public_key_of);
        keys.any(|key| x509::is_signed_by(&certificate, &key)).then(|| host_of(&certificate))?
    }

    /// Reads the certificate of a host that has joined after the backup from which the cluster was restored.
    /// `None` unless the restore admits such hosts, and `chain` leads to the backup's CA.
    pub fn read_later_host(&self, certificate: &[u8], chain: &[&[u8]]) -> Option<HostCertificate> {
        let root = public_key_of(self.restore.as_ref()?.hosts_root.as_ref()?)?;
        let certificate = CertificateDer::from(certificate);
        let mut signed = certificate.clone();
        for issuer in chain.iter().take(CHAIN_CAS_MAX).map(|ca| CertificateDer::from(*ca)) {
            if x509::is_signed_by(&signed, &root) {
                break;
            }
            // Only servers and hosts have a role, and their keys certify nothing.
            let is_ca = x509::subject_attribute(&issuer, &ROLE).is_none();
            if !is_ca || !x509::is_signed_by(&signed, &x509::public_key(&issuer)?) {
                return None;
            }
            signed = issuer;
        }
        x509::is_signed_by(&signed, &root).then(|| host_of(&certificate))?
    }

    /// True if a stored certificate is undamaged, and differs from a new one of this CA only in its dates.
    pub fn is_equivalent(&self, stored: &str, new: &str) -> bool {
        let chain =
            |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
        let (Some(stored), Some(new)) = (chain(stored), chain(new)) else { return false };
        let ([stored, stored_cas @ ..], [new, new_cas @ ..]) = (&stored[..], &new[..]) else { return false };
        stored_cas == new_cas
            && x509::has_same_content(stored, new)
            && public_key_of(&self.root).is_some_and(|key| x509::is_signed_by(stored, &key))
    }

    fn trusted(&self, is_rotating: bool) -> impl Iterator<Item = &str> {
        [self.root.as_str()].into_iter().chain(self.previous_root.as_deref().filter(|_| is_rotating))
    }

    fn certify(
        &self,
        mut params: CertificateParams,
        public_key: &[u8],
        now: OffsetDateTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        params.not_before = now - clock_skew(lifetime);
        params.not_after = now + lifetime;
        params.serial_number = Some(serial_number());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&Point(public_key), &self.issuer()?)?.pem()
            + &self.chain.concat()
            + &self.founding_chain.concat())
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        let key = KeyPair::from_pem(&self.key)?;
        Ok(Issuer::new(authority_params(&key), key))
    }
}

impl fmt::Debug for ClusterAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterAuthority").field("generation", &self.generation).finish_non_exhaustive()
    }
}

/// Time at which half of a certificate's life is over. `None` if the PEM text has no certificate.
pub fn renewal_time(certificate: &str) -> Option<OffsetDateTime> {
    let validity = x509::validity(&CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?)?;
    let length = Duration::try_from(validity.end - validity.start).ok()?;
    let made = validity.start + clock_skew(length.saturating_sub(CLOCK_SKEW));
    Some(made + (validity.end - made) / 2)
}

fn clock_skew(lifetime: Duration) -> Duration {
    if lifetime > SHORT_LIFETIME_MAX { CLOCK_SKEW } else { SHORT_CLOCK_SKEW }
}

/// Content of a CA's certificate. It follows from the key, so that all servers name the same issuer.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    // A CA ends by a rotation, and never by a date that somebody has to remember.
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2120, 1, 1);
    params.serial_number = Some(serial_number());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let id = hex::encode(&sha256(key.public_key_raw())[..4]);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("{} {id}", crate::CA_NAME));
    params
}

/// rcgen would take it from the key, which a renewal keeps. Browsers refuse a number that is used twice.
fn serial_number() -> SerialNumber {
    SerialNumber::from_slice(&random::<16>())
}

fn subject(role: Role, name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::from_oid(&ROLE), role.as_str());
    subject.push(DnType::from_oid(&NAME), name);
    subject
}

/// Content of a certificate. `None` if it isn't that of a host.
fn host_of(certificate: &CertificateDer<'_>) -> Option<HostCertificate> {
    let attribute = |kind| x509::subject_attribute(certificate, kind);
    attribute(&ROLE).filter(|role| role == Role::Host.as_str())?;
    Some(HostCertificate {
        name: attribute(&NAME)?,
        public_key: x509::public_key(certificate)?,
        policies: attribute(&POLICIES).iter().flat_map(|ids| ids.split(',')).map(str::to_owned).collect(),
    })
}

fn public_key_of(certificate: &str) -> Option<Vec<u8>> {
    x509::public_key(&CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?)
}

/// Public P-256 key, as an uncompressed point.
struct Point<'a>(&'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::{IdentityKey, connection::Trust};

    const HOUR: Duration = Duration::from_hours(1);

    fn now() -> OffsetDateTime {
        date_time_ymd(2030, 1, 1)
    }

    fn chain(pem: &str) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect()
    }

    fn server(authority: &ClusterAuthority) -> String {
        let key = IdentityKey::generate().unwrap();
        authority.certify_server("n1", key.public(), vec!["10.0.0.1".into()], now(), HOUR).unwrap()
    }

    fn host() -> HostCertificate {
        let public_key = IdentityKey::generate().unwrap().public().to_vec();
        HostCertificate { name: "web7".into(), public_key, policies: vec!["a".into(), "b".into()] }
    }

    fn is_server(trust: &Trust, pem: &str) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now().unix_timestamp().try_into().unwrap()));
        let chain = chain(pem);
        trust.verify(&chain[0], &chain[1..], now).is_ok()
    }

    #[test]
    fn a_client_of_an_earlier_ca_accepts_the_servers_of_a_later_one_but_not_the_other_way_round() {
        let mut authorities = vec![ClusterAuthority::first([1; 32]).unwrap()];
        for _ in 1..CHAIN_CAS_MAX {
            authorities.push(authorities.last().unwrap().next().unwrap());
        }
        for trusted in &authorities {
            for trust in [Trust::Pinned(trusted.fingerprint()), Trust::roots(&trusted.roots(false))] {
                for signer in &authorities {
                    assert_eq!(is_server(&trust, &server(signer)), signer.generation >= trusted.generation);
                }
            }
        }
        assert!(is_server(&Trust::roots(&authorities[1].roots(true)), &server(&authorities[0])));
    }

    #[test]
    fn neither_a_host_nor_a_stranger_who_shows_the_right_ca_passes_for_a_server() {
        let [ours, other] = [1, 2].map(|byte| ClusterAuthority::first([byte; 32]).unwrap());
        let trust = Trust::Pinned(ours.fingerprint());
        let of_host = ours.certify_host(&host(), now(), HOUR).unwrap();
        assert!(!is_server(&trust, &of_host));
        assert!(!is_server(&trust, &(server(&other) + &ours.root)));
        assert_eq!(x509::common_name(&chain(&of_host)[0]), None);
    }

    #[test]
    fn a_host_is_recognized_after_its_certificate_has_expired_and_only_by_a_trusted_ca() {
        let (first, host) = (ClusterAuthority::first([1; 32]).unwrap(), host());
        let made = date_time_ymd(2021, 1, 1);
        let certificate = first.certify_host(&host, made, HOUR).unwrap();
        assert_eq!(renewal_time(&certificate), Some(made + HOUR / 2));
        let certificate = &chain(&certificate)[0];
        assert_eq!(first.read_host(certificate, false).as_ref(), Some(&host));
        let second = first.next().unwrap();
        assert_eq!(second.read_host(certificate, true).as_ref(), Some(&host));
        assert_eq!(second.read_host(certificate, false), None);
        assert_eq!(first.read_host(&chain(&server(&first))[0], false), None);
    }

    #[test]
    fn a_clock_that_is_a_day_behind_accepts_a_new_certificate() {
        let authority = ClusterAuthority::first([1; 32]).unwrap();
        let (key, tomorrow) = (host().public_key, now() + 24 * HOUR);
        let certificate = authority.certify_server("n1", &key, Vec::new(), tomorrow, 720 * HOUR).unwrap();
        assert!(is_server(&Trust::Pinned(authority.fingerprint()), &certificate));
    }

    #[test]
    fn a_certificate_of_any_lifetime_is_renewed_after_half_of_it() {
        let authority = ClusterAuthority::first([1; 32]).unwrap();
        for lifetime in [1, 24, 48, 49, 74, 720].map(|hours| hours * HOUR) {
            let certificate = authority.certify_host(&host(), now(), lifetime).unwrap();
            assert_eq!(renewal_time(&certificate), Some(now() + lifetime / 2), "{lifetime:?}");
        }
    }

    #[test]
    fn a_stored_certificate_is_equivalent_if_only_its_dates_differ() {
        let (first, key) = (ClusterAuthority::first([1; 32]).unwrap(), host().public_key);
        let certify = |by: &ClusterAuthority, name, key: &[u8], address: &str, lifetime| {
            by.certify_server(name, key, vec![address.into()], now(), lifetime).unwrap()
        };
        let new = first.certify_server("n1", &key, vec!["10.0.0.1".into()], now() + HOUR, HOUR).unwrap();
        let stored = certify(&first, "n1", &key, "10.0.0.1", HOUR);
        assert!(first.is_equivalent(&stored, &new));
        for other in [
            certify(&first.next().unwrap(), "n1", &key, "10.0.0.1", HOUR),
            certify(&first, "n2", &key, "10.0.0.1", HOUR),
            certify(&first, "n1", &host().public_key, "10.0.0.1", HOUR),
            certify(&first, "n1", &key, "10.0.0.2", HOUR),
            certify(&first, "n1", &key, "10.0.0.1", 2 * HOUR),
            stored.replace(&first.root, ""),
            stored[..stored.len() / 4].to_owned(),
            String::new(),
        ] {
            assert!(!first.is_equivalent(&other, &new), "{other}");
        }
    }
}
