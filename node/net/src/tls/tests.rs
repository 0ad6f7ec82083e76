use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::secure;

struct SelfSigned {
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl SelfSigned {
    /// Certificate of a CA for the name `db.test`, as `openssl req -x509` makes it.
    fn valid(from_year: i32, until_year: i32) -> Self {
        let mut params = CertificateParams::new(["db.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(from_year, 1, 1);
        params.not_after = date_time_ymd(until_year, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self {
            certificate: params.self_signed(&key).unwrap().into(),
            key: key.serialize_der().try_into().unwrap(),
        }
    }

    /// The same without its version and its extensions. Its signature no longer fits.
    fn of_version_1(self) -> Self {
        let fields = |sequence: &[u8]| {
            #[expect(
                clippy::redundant_closure_for_method_calls,
                reason = "the method alone has fixed lifetimes"
            )]
            let fields =
                yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|field| field.read_der()));
            fields.unwrap()
        };
        let sequence = |fields: &[Vec<u8>]| {
            yasna::construct_der(|writer| {
                writer.write_sequence(|writer| {
                    for field in fields {
                        writer.next().write_der(field);
                    }
                });
            })
        };
        let mut outer = fields(&self.certificate);
        outer[0] = sequence(&fields(&outer[0])[1..7]);
        Self { certificate: sequence(&outer).into(), ..self }
    }

    fn as_authority(&self) -> ClientTls {
        ClientTls::trusting(Authorities::none().with([self.certificate.clone()]))
    }

    /// Results of the handshakes with a server that shows this certificate, and signs with `key`.
    async fn handshakes(&self, key: &PrivateKeyDer<'static>, name: &str, client: ClientTls) -> Vec<String> {
        let client = Arc::new(client.offering(&[]));
        let key = crypto_provider().key_provider.load_private_key(key.clone_key()).unwrap();
        let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![self.certificate.clone()], key)));
        let mut results = Vec::new();
        for version in DEFAULT_VERSIONS {
            let server = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
            let server = server.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
            let acceptor = TlsAcceptor::from(Arc::new(server.with_cert_resolver(shown.clone())));
            let (near, far) = tokio::io::duplex(1 << 16);
            let connecting = secure(Box::new(near), name.to_owned().try_into().unwrap(), client.clone());
            let (connected, _) = tokio::join!(connecting, acceptor.accept(far));
            results.push(connected.map_or_else(|error| error.to_string(), |_| "connected".to_owned()));
        }
        results
    }

    async fn expect(&self, name: &str, client: ClientTls, expected: &str) {
        for result in self.handshakes(&self.key, name, client).await {
            assert!(result.contains(expected), "{result:?} instead of {expected:?}");
        }
    }
}

#[tokio::test]
async fn a_certificate_that_is_given_as_the_ca_is_matched_exactly_with_its_name_and_dates() {
    let own = SelfSigned::valid(2020, 2200);
    own.expect("db.test", own.as_authority(), "connected").await;
    own.expect("other.test", own.as_authority(), "not valid for name").await;
    own.expect(
        "db.test",
        SelfSigned::valid(2020, 2200).as_authority(),
        "give this very certificate as the CA",
    )
    .await;
    for (server, expected) in
        [(SelfSigned::valid(2020, 2021), "Expired"), (SelfSigned::valid(2199, 2200), "NotValidYet")]
    {
        server.expect("db.test", server.as_authority(), expected).await;
    }
}

#[tokio::test]
async fn version_1_works_without_verification_and_is_explained_with_it() {
    let old = SelfSigned::valid(2020, 2200).of_version_1();
    old.expect("other.test", ClientTls::trusting_anybody(), "connected").await;
    old.expect("db.test", old.as_authority(), "X.509 version 1, which has no names").await;
}

#[tokio::test]
async fn a_server_must_have_the_key_of_its_certificate() {
    let (own, other) = (SelfSigned::valid(2020, 2200), SelfSigned::valid(2020, 2200));
    for client in [own.as_authority(), ClientTls::trusting_anybody()] {
        for result in own.handshakes(&other.key, "db.test", client).await {
            assert!(result.contains("a signature of the server doesn't verify"), "{result}");
        }
    }
}

#[test]
fn a_client_may_show_version_1_but_only_with_its_own_key() {
    let (old, other) = (SelfSigned::valid(2020, 2200).of_version_1(), SelfSigned::valid(2020, 2200));
    assert!(certified_key(vec![old.certificate.clone()], old.key).is_ok());
    let mismatch = certified_key(vec![old.certificate], other.key).unwrap_err();
    assert_eq!(mismatch, InconsistentKeys::KeyMismatch.into());
}

#[test]
fn a_damaged_ca_is_refused_when_it_is_read() {
    let damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    assert!(matches!(Authorities::none().with_pem(damaged), Err(UnusablePem::Malformed)));
}
