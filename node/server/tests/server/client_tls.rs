//! TLS of the native gRPC port, as the Rust client and the command line use it.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::fs;

use spine_client::{Client, Error, TlsFiles};
use spine_fixtures::certificates::{Certificates, KeyFiles};
use spine_replica::{World, tls::TlsMode};
use spine_server::{
    config::{ClientAuth, Config, HostPort, Mode, Options, OrOff},
    server::Server,
};

/// A server on this machine whose gRPC port uses TLS.
struct TlsServer {
    server: Server,
    config: Config,
}

impl TlsServer {
    async fn start(files: &KeyFiles, mode: TlsMode, change: impl FnOnce(&mut Options)) -> Self {
        let mut options = Options {
            name: Some("n1".into()),
            http_addr: Some(OrOff::Off),
            grpc_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
            grpc_tls: Some(OrOff::On(mode)),
            tls_cert: Some(files.certificate.clone()),
            tls_key: Some(files.key.clone()),
            ..Options::default()
        };
        change(&mut options);
        let config = Config::resolve(Mode::Dev, options, None).unwrap();
        let server = Server::start(config.clone(), World::real()).await.unwrap();
        Self { server, config }
    }

    /// New client that uses these files.
    fn client(&self, tls: &TlsFiles) -> Client {
        let address = self.server.locations().grpc.unwrap().to_string();
        let builder = Client::builder(&address).wait_for_server(false);
        builder.tls_files(tls).unwrap().build().unwrap()
    }

    /// Result of a write by a new client.
    async fn write(&self, tls: &TlsFiles) -> Result<(), Error> {
        self.client(tls).kv.put("color", "blue").await.map(drop)
    }
}

fn trusting(certificates: &Certificates) -> TlsFiles {
    TlsFiles { ca: Some(certificates.ca()), ..TlsFiles::default() }
}

fn showing(certificates: &Certificates, shown: KeyFiles) -> TlsFiles {
    TlsFiles { certificate: Some(shown.certificate), key: Some(shown.key), ..trusting(certificates) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_requires_tls_says_so_and_one_that_prefers_it_takes_both() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let requires = TlsServer::start(&certificates.server(), TlsMode::Require, |_| {}).await;
    requires.write(&trusting(&certificates)).await.unwrap();
    for (files, problem) in [
        (TlsFiles::default(), "accepts only TLS"),
        (trusting(&others), "unknown CA"),
        (
            TlsFiles { server_name: Some("server.dc2.spine".to_owned()), ..trusting(&certificates) },
            "no certificate for server.dc2.spine",
        ),
    ] {
        let error = requires.write(&files).await.unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
    requires.server.stop().await.unwrap();

    let prefers = TlsServer::start(&certificates.server(), TlsMode::Prefer, |_| {}).await;
    prefers.write(&trusting(&certificates)).await.unwrap();
    prefers.write(&TlsFiles::default()).await.unwrap();
    prefers.server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_clients_are_checked_where_they_are_shown_and_may_be_required() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    for (auth, without) in
        [(Some(ClientAuth::Optional), true), (Some(ClientAuth::Require), false), (None, false)]
    {
        let server = TlsServer::start(&certificates.server(), TlsMode::Require, |options| {
            options.tls_client_ca = Some(certificates.ca());
            options.tls_client_auth = auth;
        })
        .await;
        server.write(&showing(&certificates, certificates.client())).await.unwrap();
        let forged = server.write(&showing(&certificates, others.client())).await;
        assert!(forged.is_err(), "{auth:?}");
        // In TLS 1.3, a client hears of a missing certificate after it has sent the request. The text of the
        // error depends on what it notices first.
        let answer = server.write(&trusting(&certificates)).await;
        assert_eq!(answer.is_ok(), without, "{auth:?}: {answer:?}");
        server.server.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_certificate_is_used_without_a_restart() {
    let (old, new) = (Certificates::new(), Certificates::new());
    let files = old.server();
    let server = TlsServer::start(&files, TlsMode::Require, |_| {}).await;
    let before = server.client(&trusting(&old));
    before.kv.put("color", "blue").await.unwrap();

    let replacement = new.server();
    fs::copy(&replacement.certificate, &files.certificate).unwrap();
    fs::copy(&replacement.key, &files.key).unwrap();
    assert!(server.write(&trusting(&new)).await.is_err(), "it is not read yet");
    server.server.reload_certificate(&server.config).unwrap();
    server.write(&trusting(&new)).await.unwrap();
    assert!(server.write(&trusting(&old)).await.is_err());
    before.kv.put("color", "red").await.expect("an open connection stays");

    // A file that is damaged changes nothing.
    fs::write(&files.certificate, "").unwrap();
    let error = server.server.reload_certificate(&server.config).unwrap_err().to_string();
    assert!(error.starts_with("--tls-cert: "), "{error}");
    server.write(&trusting(&new)).await.unwrap();
    server.server.stop().await.unwrap();
}
