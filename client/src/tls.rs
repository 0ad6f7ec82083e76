//! TLS between a client and its servers.
//!
//! tonic uses the crypto provider that the program has installed as the default of rustls, and otherwise ring,
//! whichever other providers are enabled. It installs none. `ClientConfig::builder` of rustls must not be used here: it
//! installs one, or panics if two are enabled. Certificates of given CAs are always verified with ring.

#[cfg(feature = "tls")]
mod verify;

#[cfg(feature = "tls")]
use std::{error::Error as StdError, io, sync::Arc, time::Duration};

#[cfg(feature = "tls")]
use rustls::{AlertDescription, CertificateError, Error as TlsError};
#[cfg(feature = "tls")]
use tonic::transport::{self, Endpoint, Identity};

#[cfg(feature = "tls")]
use self::verify::GivenAuthorities;
#[cfg(feature = "tls")]
use crate::address::PORT;
use crate::error::{Error, Result};

/// TLS configuration of the connections to servers.
#[cfg(feature = "tls")]
#[derive(Debug)]
pub(crate) struct ClientTlsConfig {
    config: transport::ClientTlsConfig,
    /// `None`: those of the machine.
    authorities: Option<Arc<GivenAuthorities>>,
}

#[cfg(feature = "tls")]
impl ClientTlsConfig {
    /// Makes an endpoint use TLS.
    pub(crate) fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, transport::Error> {
        match &self.authorities {
            Some(authorities) => endpoint.tls_config_with_verifier(self.config.clone(), authorities.clone()),
            None => endpoint.tls_config(self.config.clone().with_native_roots()),
        }
    }
}

/// Has no values, because a client without the feature never gets a configuration.
#[cfg(not(feature = "tls"))]
#[derive(Debug)]
pub(crate) enum ClientTlsConfig {}

/// Timeout of a handshake. Without one, the connection to a hung server would outlive its client.
#[cfg(feature = "tls")]
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// TLS settings of a client. Files are given by their content, in PEM form.
#[derive(Clone, Default)]
pub(crate) struct Tls {
    /// CAs whose signature makes a server's certificate valid. `None`: those of the machine.
    pub(crate) authorities: Option<Vec<u8>>,
    /// Certificate that the client shows, and its private key.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Name that a server's certificate must carry. `None`: the host in its address.
    pub(crate) server_name: Option<String>,
}

impl Tls {
    /// TLS configuration for these addresses; `None` if they use plain text. A scheme in one address holds
    /// for all servers, and for those that the client learns from the cluster. Without a scheme, the client
    /// uses TLS if it has CAs or a certificate.
    pub(crate) fn config_for(&self, addresses: &[String]) -> Result<Option<ClientTlsConfig>> {
        let any = |schemes: &[&str]| {
            let is_one = |address: &String| schemes.iter().any(|scheme| address.starts_with(scheme));
            addresses.iter().any(is_one)
        };
        let is_wanted = match (any(SECURE), any(PLAIN)) {
            (true, true) => {
                return Err(Error::Config(
                    "some addresses begin with https:// and some with http://; use one of them for all"
                        .into(),
                ));
            }
            (false, false) => self.authorities.is_some() || self.identity.is_some(),
            (is_secure, _) => is_secure,
        };
        is_wanted.then(|| self.config()).transpose()
    }

    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unused_self, reason = "the same signature as with the feature")]
    fn config(&self) -> Result<ClientTlsConfig> {
        Err(Error::Config(
            "an https:// address or a certificate needs TLS; enable the Cargo feature `tls` of spine-client"
                .into(),
        ))
    }

    #[cfg(feature = "tls")]
    fn config(&self) -> Result<ClientTlsConfig> {
        const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
        let has = |pem: &[u8], wanted: &str| pem.windows(wanted.len()).any(|part| part == wanted.as_bytes());
        let wrong = |what: &str| Err(Error::Config(format!("{what}, in PEM form")));
        let authorities = match self.authorities.as_deref().map(GivenAuthorities::from_pem) {
            Some(None) => return wrong("the CA file holds no certificate"),
            given => given.flatten().map(Arc::new),
        };
        let mut config = transport::ClientTlsConfig::new();
        if let Some((certificate, key)) = &self.identity {
            if !has(certificate, CERTIFICATE) {
                return wrong("the client's certificate file holds no certificate");
            }
            if !has(key, "PRIVATE KEY-----") {
                return wrong("the client's key file holds no private key");
            }
            config = config.identity(Identity::from_pem(certificate, key));
        }
        if let Some(name) = &self.server_name {
            config = config.domain_name(name);
        }
        Ok(ClientTlsConfig { config: config.timeout(HANDSHAKE_TIMEOUT), authorities })
    }
}

/// Schemes of addresses with TLS.
pub(crate) const SECURE: &[&str] = &["https://", "grpcs://"];
/// Schemes of addresses with plain text.
pub(crate) const PLAIN: &[&str] = &["http://", "grpc://"];

/// Problem of a TLS connection and the remedy, if `cause` is one.
#[cfg(feature = "tls")]
pub(crate) fn describe(cause: &(dyn StdError + 'static)) -> Option<String> {
    let inner = cause.downcast_ref::<io::Error>()?.get_ref()?;
    Some(match inner.downcast_ref::<TlsError>()? {
        TlsError::InvalidMessage(_) => {
            "it speaks no TLS there; begin the address with http://, or name the port with TLS".to_owned()
        }
        TlsError::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "it has a certificate of an unknown CA; name the file with that CA's certificate".to_owned()
        }
        error if verify::is_of_a_ca(error) => {
            "it has a self-signed certificate; name the file with that certificate as the CA".to_owned()
        }
        TlsError::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }) => {
            format!(
                "it has no certificate for {}, but for {}; use such a name in the address, or as the server name for TLS",
                expected.to_str(),
                presented.join(", ")
            )
        }
        TlsError::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "it has a certificate that has expired; the server needs a new one".to_owned()
        }
        TlsError::AlertReceived(AlertDescription::CertificateRequired) => {
            "it wants a certificate of the client".to_owned()
        }
        TlsError::AlertReceived(AlertDescription::NoApplicationProtocol) => format!(
            "it speaks HTTPS and no gRPC; name the port of the native API, {PORT} unless it was set otherwise"
        ),
        other => format!("TLS failed: {other}"),
    })
}

#[cfg(not(feature = "tls"))]
pub(crate) fn describe(_: &(dyn std::error::Error + 'static)) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(not(feature = "tls"))]
    fn a_client_without_the_feature_never_falls_back_to_plain_text() {
        let builder = crate::Client::builder;
        let (ca, certificate) =
            (builder("a:1").ca_certificates("x"), builder("a:1").client_certificate("x", "y"));
        for builder in [builder("https://a:1"), builder("a:1,grpcs://b:1"), ca, certificate] {
            assert!(matches!(builder.build(), Err(Error::Config(why)) if why.contains("feature `tls`")));
        }
        assert!(builder("a:1").build().is_ok());
    }

    #[test]
    fn a_token_leaves_the_machine_in_plain_text_only_after_http() {
        let built = |addresses| crate::Client::builder(addresses).token("secret").build();
        for addresses in ["127.0.0.7", "localhost:1,[::1]:1", "0.0.0.0", "http://a", "a,grpc://10.0.0.1"] {
            assert!(built(addresses).is_ok(), "{addresses}");
        }
        for addresses in ["a", "10.0.0.1:1", "localhost,fd00::1", "localhost.example"] {
            assert!(
                matches!(built(addresses), Err(Error::Config(why)) if why.contains("http://")),
                "{addresses}"
            );
        }
        let (local, plain) = (built("localhost").unwrap(), built("http://localhost").unwrap());
        assert!(local.may_use("127.0.0.2:1") && !local.may_use("10.0.0.1:1") && plain.may_use("10.0.0.1:1"));
        assert!(crate::Client::connect("localhost").unwrap().may_use("10.0.0.1:1"));
    }

    #[test]
    #[cfg(feature = "tls")]
    fn a_scheme_or_a_ca_decides_whether_tls_is_used() {
        let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let with_ca = Tls { authorities: Some(ca.into()), ..Tls::default() };
        let used = |tls: &Tls, addresses: &str| {
            let addresses: Vec<_> = addresses.split(',').map(str::to_owned).collect();
            tls.config_for(&addresses).map(|config| config.is_some()).ok()
        };
        for (addresses, without, with) in [
            ("a:1,b:1", Some(false), Some(true)),
            ("https://a:1,b:1", Some(true), Some(true)),
            ("http://a:1,b:1", Some(false), Some(false)),
            ("http://a:1,https://b:1", None, None),
        ] {
            assert_eq!(used(&Tls::default(), addresses), without, "{addresses}");
            assert_eq!(used(&with_ca, addresses), with, "{addresses} with a CA");
        }
        let no_certificate = Tls { authorities: Some(b"key".to_vec()), ..Tls::default() };
        assert_eq!(used(&no_certificate, "a:1"), None);
    }
}
