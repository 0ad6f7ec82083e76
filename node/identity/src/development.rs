//! Certificate authority for development: signs the certificates of servers and of clients.
//!
//! Its key is all that it needs. Its name follows from the key, so a certificate that is made later has the
//! same issuer.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use spine_core::WallTime;
use time::{Duration, OffsetDateTime};

/// Lifetime of the CA: ten years.
const AUTHORITY_LIFETIME: Duration = Duration::days(3652);
/// A certificate is valid from a minute before its creation, because the clocks of machines differ.
const CLOCK_SKEW: Duration = Duration::minutes(1);

/// Certificate authority with its private key.
pub struct Authority {
    params: CertificateParams,
    issuer: Issuer<'static, KeyPair>,
    now: OffsetDateTime,
}

/// A certificate and its private key, both in PEM form.
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

impl Authority {
    /// Creates an authority with a new key. Its certificates are valid from `now` on.
    ///
    /// # Errors
    /// The key can't be created.
    pub fn create(now: WallTime) -> Result<Self, Error> {
        Ok(Self::with_key(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, now))
    }

    /// Reads an authority from its private key in PEM form.
    ///
    /// # Errors
    /// The text isn't such a key. The error doesn't show it.
    pub fn read(key: &str, now: WallTime) -> Result<Self, Error> {
        Ok(Self::with_key(KeyPair::from_pem(key)?, now))
    }

    fn with_key(key: KeyPair, now: WallTime) -> Self {
        let now = OffsetDateTime::from_unix_timestamp_nanos(i128::from(now.0) * 1_000_000);
        let now = now.unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let mut params = CertificateParams::default();
        params.not_before = now - CLOCK_SKEW;
        params.not_after = now + AUTHORITY_LIFETIME;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let id = hex::encode(params.key_identifier(&key));
        params.distinguished_name = name(&format!("Spine development CA {}", &id[..8]));
        Self { issuer: Issuer::new(params.clone(), key), params, now }
    }

    /// Certificate and private key of the authority.
    ///
    /// # Errors
    /// The certificate can't be signed.
    pub fn own(&self) -> Result<IssuedCertificate, Error> {
        let key = self.issuer.key();
        Ok(IssuedCertificate { certificate: self.params.self_signed(key)?.pem(), key: key.serialize_pem() })
    }

    /// Creates a certificate for a server that clients reach under these host names and addresses.
    /// `server_name` makes it one of the servers.
    ///
    /// # Errors
    /// A name isn't a DNS name or an address.
    pub fn server(&self, server_name: &str, hosts: &[String], days: u32) -> Result<IssuedCertificate, Error> {
        let names = [server_name.to_owned()].into_iter().chain(hosts.iter().cloned());
        let mut params = CertificateParams::new(names.collect::<Vec<_>>())?;
        params.distinguished_name = name(server_name);
        // Servers connect to each other in both directions.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, days)
    }

    /// Creates a certificate for a client. It carries no DNS name, so it is never that of a server.
    ///
    /// # Errors
    /// The certificate can't be signed.
    pub fn client(&self, client: &str, days: u32) -> Result<IssuedCertificate, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = name(client);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, days)
    }

    fn sign(&self, mut params: CertificateParams, days: u32) -> Result<IssuedCertificate, Error> {
        params.not_before = self.now - CLOCK_SKEW;
        params.not_after = self.now + Duration::days(days.into());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(IssuedCertificate {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
        })
    }
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}
