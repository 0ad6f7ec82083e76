//! Other listeners of Consul's API: TLS, and a Unix socket. Options and clients for the modules below.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

mod dns;

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::{ClientConfig, RootCertStore, pki_types::ServerName, version::TLS12};
use spine_fixtures::wait::until_true;
use spine_replica::{World, limits::HANDSHAKE_TIME_MAX};
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff, TlsVersion},
    server::{ServeError, Server, SocketError},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixListener, UnixStream},
    time::Instant,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Time limit for an operation. One that takes longer hangs.
const PATIENCE: Duration = HANDSHAKE_TIME_MAX.saturating_mul(2);

/// Root certificate, and a certificate for `localhost` that it vouches for through an intermediate one, in
/// files.
struct TestCertificates {
    directory: tempfile::TempDir,
    roots: RootCertStore,
}

impl TestCertificates {
    fn new() -> Self {
        let authority = |name: &str| {
            let mut params = rcgen::CertificateParams::new([]).unwrap();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            (params, rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        };
        let (root, root_key) = authority("root");
        let root_certificate = root.self_signed(&root_key).unwrap();
        let root = rcgen::Issuer::new(root, root_key);
        let (between, between_key) = authority("between");
        let between_certificate = between.signed_by(&between_key, &root).unwrap();
        let between = rcgen::Issuer::new(between, between_key);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let own = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let certificate = own.signed_by(&key, &between).unwrap();

        let mut roots = RootCertStore::empty();
        roots.add(root_certificate.der().clone()).unwrap();
        let certified = Self { directory: tempfile::tempdir().unwrap(), roots };
        let chain = certificate.pem() + &between_certificate.pem();
        fs::write(certified.certificate(), chain).unwrap();
        fs::write(certified.key(), key.serialize_pem()).unwrap();
        fs::set_permissions(certified.key(), fs::Permissions::from_mode(0o600)).unwrap();
        certified
    }

    fn certificate(&self) -> PathBuf {
        self.directory.path().join("server.pem")
    }

    fn key(&self) -> PathBuf {
        self.directory.path().join("server.key")
    }

    fn options(&self) -> Options {
        Options {
            https_addr: Some(free()),
            tls_cert: Some(self.certificate()),
            tls_key: Some(self.key()),
            ..options()
        }
    }

    /// Connects as a client that trusts only the root, and offers the protocols in `alpn`.
    async fn connect(&self, server: &Server, alpn: &[&[u8]]) -> io::Result<TlsStream<TcpStream>> {
        let builder = ClientConfig::builder_with_provider(Arc::new(spine_net::crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap();
        let mut config = builder.with_root_certificates(self.roots.clone()).with_no_client_auth();
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
        let stream = TcpStream::connect(server.locations().https.unwrap()).await?;
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    async fn ask(&self, server: &Server, request: &str) -> io::Result<String> {
        let stream = self.connect(server, &[b"http/1.1"]).await?;
        Ok(ask(stream, request).await)
    }
}

fn free() -> OrOff<HostPort> {
    OrOff::On(HostPort::new("127.0.0.1", 0))
}

/// Options of a server without the usual HTTP port.
fn options() -> Options {
    Options {
        name: Some("n1".into()),
        http_addr: Some(OrOff::Off),
        grpc_addr: Some(free()),
        ..Options::default()
    }
}

fn on_socket(path: &Path) -> Options {
    Options { http_socket: Some(path.to_owned()), ..options() }
}

async fn try_start(options: Options) -> Result<Server, ServeError> {
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real()).await
}

async fn start(options: Options) -> Server {
    try_start(options).await.unwrap()
}

async fn refusal(options: Options) -> ServeError {
    let Err(refused) = try_start(options).await else { panic!("it starts") };
    refused
}

/// Sends one request, and returns the whole response.
async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    let request = format!("{request} HTTP/1.1\r\nhost: spine\r\nconnection: close\r\n\r\n");
    let _ = stream.write_all(request.as_bytes()).await;
    String::from_utf8_lossy(&rest(&mut stream).await).into_owned()
}

/// Data until the other side ends the connection, which it must do.
async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut answer = Vec::new();
    let _ = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await.expect("an end");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn https_answers_what_http_answers() {
    let certified = TestCertificates::new();
    let server = start(certified.options()).await;
    assert_eq!(server.locations().http, None);
    for (request, answer) in [
        ("PUT /v1/kv/color?flags=7", "true"),
        ("GET /v1/kv/color", "\"Flags\":7"),
        ("GET /readyz", "HTTP/1.1 200"),
        ("GET /metrics", "spine_connections{port=\"https\"} "),
        ("GET /ui/", "<h1>Overview</h1>"),
    ] {
        let found = certified.ask(&server, request).await.unwrap();
        assert!(found.contains(answer), "{request}: {found}");
    }
    let address = server.locations().https.unwrap();
    server.stop().await.unwrap();
    assert!(TcpStream::connect(address).await.is_err(), "nobody listens any more");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_serves_without_a_restart() {
    let (first, second) = (TestCertificates::new(), TestCertificates::new());
    let config = Config::resolve(Mode::Dev, first.options(), None).unwrap();
    let server = Server::start(config.clone(), World::real()).await.unwrap();
    let kept = first.connect(&server, &[]).await.unwrap();
    fs::write(first.certificate(), "damaged").unwrap();
    let refused = server.reload_certificate(&config).unwrap_err().to_string();
    assert!(refused.starts_with("--tls-cert: "), "{refused}");
    first.ask(&server, "GET /livez").await.expect("the old one stays");

    fs::copy(second.certificate(), first.certificate()).unwrap();
    fs::copy(second.key(), first.key()).unwrap();
    server.reload_certificate(&config).unwrap();
    second.ask(&server, "GET /livez").await.expect("the new one serves");
    assert!(first.ask(&server, "GET /livez").await.is_err());
    assert!(ask(kept, "GET /livez").await.starts_with("HTTP/1.1 200"));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_1_2_is_accepted_unless_the_lowest_version_is_1_3() {
    let certified = TestCertificates::new();
    let builder = ClientConfig::builder_with_provider(Arc::new(spine_net::crypto_provider()));
    let builder = builder.with_protocol_versions(&[&TLS12]).unwrap();
    let old = Arc::new(builder.with_root_certificates(certified.roots.clone()).with_no_client_auth());
    for (tls_min_version, is_accepted) in [(None, true), (Some(TlsVersion::Tls13), false)] {
        let require = Some(OrOff::On(spine_replica::tls::TlsMode::Require));
        let tls = Options { grpc_tls: require, etcd_tls: require, tls_min_version, ..certified.options() };
        let server = start(Options { etcd_addr: Some(free()), ..tls }).await;
        let ports = server.locations();
        for port in [ports.https, ports.grpc, ports.etcd] {
            let stream = TcpStream::connect(port.unwrap()).await.unwrap();
            let name = ServerName::try_from("localhost").unwrap();
            let connected = TlsConnector::from(old.clone()).connect(name, stream).await;
            assert_eq!(connected.is_ok(), is_accepted, "{port:?}: {connected:?}");
        }
        certified.ask(&server, "GET /livez").await.unwrap();
        server.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn https_agrees_on_http_1_1_and_nothing_else() {
    let certified = TestCertificates::new();
    let server = start(certified.options()).await;
    let both = certified.connect(&server, &[b"h2", b"http/1.1"]).await.unwrap();
    assert_eq!(both.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let none = certified.connect(&server, &[]).await.unwrap();
    assert_eq!(none.get_ref().1.alpn_protocol(), None);
    assert!(ask(none, "GET /livez").await.starts_with("HTTP/1.1 200"));
    let refused = certified.connect(&server, &[b"h2"]).await.unwrap_err();
    assert!(refused.to_string().contains("NoApplicationProtocol"), "{refused}");
    drop(both);
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_text_on_the_https_port_ends_that_connection_alone() {
    let certified = TestCertificates::new();
    let server = start(certified.options()).await;
    let kept = certified.connect(&server, &[]).await.unwrap();
    let plain = TcpStream::connect(server.locations().https.unwrap()).await.unwrap();
    let answer = ask(plain, "GET /v1/agent/self").await;
    assert!(!answer.contains("HTTP/1.1"), "{answer}");
    assert!(ask(kept, "GET /livez").await.starts_with("HTTP/1.1 200"));
    assert!(certified.ask(&server, "GET /livez").await.unwrap().starts_with("HTTP/1.1 200"));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_never_ends_the_handshake_counts_as_a_connection_and_is_dropped() {
    let certified = TestCertificates::new();
    let server = start(Options { connections_max: Some(1), ..certified.options() }).await;
    let began = Instant::now();
    let mut silent = TcpStream::connect(server.locations().https.unwrap()).await.unwrap();
    // Beginning of a TLS record with a handshake message of 512 bytes, which never follow.
    silent.write_all(&[22, 3, 1, 2, 0]).await.unwrap();
    assert!(certified.ask(&server, "GET /livez").await.is_err(), "no room beside it");
    rest(&mut silent).await;
    assert!(began.elapsed() >= HANDSHAKE_TIME_MAX, "{:?}", began.elapsed());
    let is_served = async || certified.ask(&server, "GET /livez").await.is_ok();
    until_true("room comes back", PATIENCE, is_served).await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_does_not_wait_for_a_handshake() {
    let certified = TestCertificates::new();
    let server = start(certified.options()).await;
    let mut silent = TcpStream::connect(server.locations().https.unwrap()).await.unwrap();
    silent.write_all(&[22, 3, 1, 2, 0]).await.unwrap();
    // Connections are accepted in order, so the silent one was accepted before.
    certified.ask(&server, "GET /livez").await.unwrap();
    let began = Instant::now();
    server.stop().await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(9), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_does_not_serve_is_said_with_its_file() {
    let certified = TestCertificates::new();
    let other = TestCertificates::new();
    let with = |certificate: PathBuf, key: PathBuf| Options {
        tls_cert: Some(certificate),
        tls_key: Some(key),
        ..certified.options()
    };
    let damaged = certified.directory.path().join("damaged.pem");
    fs::write(&damaged, "-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n").unwrap();
    let not_one = certified.directory.path().join("not-one.pem");
    fs::write(&not_one, "-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n").unwrap();
    let one_line = certified.directory.path().join("one-line.pem");
    fs::write(&one_line, "-----BEGIN PRIVATE KEY-----SECRET!-----END PRIVATE KEY-----").unwrap();
    let encrypted = certified.directory.path().join("encrypted.pem");
    let text = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nSECRET\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(&encrypted, text).unwrap();
    let nowhere = certified.directory.path().join("nowhere.pem");
    for (options, option, file, problem) in [
        (with(nowhere.clone(), certified.key()), "--tls-cert: ", &nowhere, "No such file"),
        (with(certified.certificate(), nowhere.clone()), "--tls-key: ", &nowhere, "No such file"),
        (with(certified.key(), certified.key()), "--tls-cert: ", &certified.key(), "holds no certificate"),
        (
            with(certified.certificate(), certified.certificate()),
            "--tls-key: ",
            &certified.certificate(),
            "holds no private key",
        ),
        (with(damaged.clone(), certified.key()), "--tls-cert: ", &damaged, "is damaged"),
        (with(certified.certificate(), one_line.clone()), "--tls-key: ", &one_line, "is damaged"),
        (with(certified.certificate(), encrypted.clone()), "--tls-key: ", &encrypted, "is encrypted"),
        (with(not_one.clone(), certified.key()), "--tls-cert, --tls-key: ", &not_one, "invalid"),
        (with(certified.certificate(), other.key()), "--tls-cert, --tls-key: ", &other.key(), "KeyMismatch"),
    ] {
        let refused = refusal(options).await.to_string();
        assert!(refused.starts_with(option), "{option} {problem}: {refused}");
        assert!(!refused.contains("SECRET"), "{refused}");
        assert!(
            refused.contains(&file.display().to_string()) && refused.contains(problem),
            "{option} {problem}: {refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unix_socket_answers_what_http_answers_and_goes_with_its_server() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("spine.sock");
    let server = start(on_socket(&path)).await;
    assert_eq!(server.locations().http_socket.as_deref(), Some(&*path));
    let file = fs::symlink_metadata(&path).unwrap();
    assert!(file.file_type().is_socket());
    assert_eq!(file.permissions().mode() & 0o777, 0o660);
    let connect = async || UnixStream::connect(&path).await.unwrap();
    for (request, answer) in [
        ("PUT /v1/kv/color?flags=7", "true"),
        ("GET /v1/kv/color", "\"Flags\":7"),
        ("GET /readyz", "HTTP/1.1 200"),
        ("GET /metrics", "spine_connections{port=\"unix\"} "),
        ("GET /ui/", "<h1>Overview</h1>"),
    ] {
        let found = ask(connect().await, request).await;
        assert!(found.contains(answer), "{request}: {found}");
    }
    let mut kept = connect().await;
    kept.write_all(b"GET /livez HTTP/1.1\r\nhost: spine\r\n\r\n").await.unwrap();
    let mut first = [0; 12];
    kept.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 200");
    server.stop().await.unwrap();
    rest(&mut kept).await;
    assert!(!path.exists(), "its file goes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_socket_left_behind_is_replaced_and_one_in_use_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("spine.sock");
    // A listener that is dropped leaves its file, as a killed process does.
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let server = start(on_socket(&path)).await;

    let refused = refusal(on_socket(&path)).await;
    assert!(matches!(refused, ServeError::Socket(SocketError::InUse { .. })), "{refused}");
    assert!(refused.to_string().contains(&path.display().to_string()), "{refused}");
    let stream = UnixStream::connect(&path).await.unwrap();
    assert!(ask(stream, "GET /livez").await.starts_with("HTTP/1.1 200"), "the first goes on");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_not_a_socket_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("precious");
    fs::write(&path, "data").unwrap();
    let refused = refusal(on_socket(&path)).await;
    assert!(matches!(refused, ServeError::Socket(SocketError::NotASocket { .. })), "{refused}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
    let refused = refusal(on_socket(&directory.path().join("no/such/spine.sock"))).await;
    assert!(matches!(refused, ServeError::Socket(SocketError::Listen { .. })), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_socket_that_another_has_put_there_is_not_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("spine.sock");
    let server = start(on_socket(&path)).await;
    fs::rename(&path, directory.path().join("moved")).unwrap();
    let _another = UnixListener::bind(&path).unwrap();
    server.stop().await.unwrap();
    assert!(path.exists());
}

fn with_http() -> Options {
    Options { http_addr: Some(free()), ..options() }
}

/// Sends a request of the host `web1`. Returns the status, the headers and the body of the response.
async fn ask_as_host(
    server: &Server,
    (method, path): (http::Method, &str),
    agent_token: &str,
    body: Vec<u8>,
) -> (u16, http::HeaderMap, Vec<u8>) {
    let _ = spine_net::crypto_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let request = client.request(method, format!("http://{}{path}", server.locations().http.unwrap()));
    let request = request.header(spine_consul::HOST, "web1").header(spine_consul::AGENT_TOKEN, agent_token);
    let response = request.body(body).send().await.unwrap();
    (response.status().as_u16(), response.headers().clone(), response.bytes().await.unwrap().into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_shows_its_metadata_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let with = |pair: &str| Options {
        node_meta: Some(vec![pair.into()]),
        data_dir: Some(directory.path().into()),
        ..with_http()
    };
    for rack in ["r1", "r2"] {
        let server = start(with(&format!("rack={rack}"))).await;
        for request in ["GET /v1/agent/self", "GET /v1/catalog/nodes"] {
            let is_shown = async || {
                let stream = TcpStream::connect(server.locations().http.unwrap()).await.unwrap();
                ask(stream, request).await.contains(&format!(r#""rack":"{rack}""#))
            };
            until_true(request, PATIENCE, is_shown).await;
        }
        server.stop().await.unwrap();
    }
    for wrong in ["rack", "=r1", "a b=c"] {
        let error = Config::resolve(Mode::Dev, with(wrong), None).unwrap_err();
        assert!(error.to_string().starts_with("--node-meta"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn near_the_agent_is_near_the_asking_host() {
    let server = start(with_http()).await;
    let send = async |method, path: &str, body: &str| {
        let (status, _, answer) = ask_as_host(&server, (method, path), "", body.into()).await;
        assert_eq!(status, 200, "{path}");
        String::from_utf8(answer).unwrap()
    };
    for node in ["web0", "web1", "web2"] {
        let body = format!(r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{{"Service":"logs"}}}}"#);
        send(http::Method::PUT, "/v1/catalog/register", &body).await;
    }
    send(http::Method::POST, "/v1/query", r#"{"Name":"q","Service":{"Service":"logs","Near":"_agent"}}"#)
        .await;
    for path in ["/v1/health/service/logs?near=_agent", "/v1/query/q/execute"].repeat(10) {
        let answer = send(http::Method::GET, path, "").await;
        assert_eq!(answer.find("web"), answer.find("web1"), "{answer}");
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_anonymous_token_sees_the_folders_that_lead_to_its_keys() {
    const TOKEN: &str = "7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11";
    let token = Some(TOKEN.parse().unwrap());
    let server =
        start(Options { governance: Some("all".into()), initial_management_token: token, ..with_http() })
            .await;
    let registry = server.registry();
    let is_bootstrapped = async || registry.hub().newest().governance().bootstrapped().is_some();
    until_true("the first token exists", PATIENCE, is_bootstrapped).await;
    for (path, body) in [
        ("kv/team/blue/x", ""),
        ("kv/team/red/x", ""),
        ("kv/other/x", ""),
        ("acl/policy", r#"{"Name":"k","Rules":"key_prefix \"team/blue/\" { policy = \"read\" }"}"#),
        ("acl/token/00000000-0000-0000-0000-000000000002", r#"{"Policies":[{"Name":"k"}]}"#),
    ] {
        let path = format!("/v1/{path}?token={TOKEN}");
        assert_eq!(ask_as_host(&server, (http::Method::PUT, &path), "", body.into()).await.0, 200, "{path}");
    }
    for (prefix, expected) in [("", r#"["team/"]"#), ("team/", r#"["team/blue/"]"#)] {
        let path = format!("/v1/kv/{prefix}?keys&separator=/&token=anonymous");
        let (_, _, names) = ask_as_host(&server, (http::Method::GET, &path), "", Vec::new()).await;
        assert_eq!(String::from_utf8(names).unwrap().trim(), expected);
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_names_its_port_for_grpc_as_plain_or_with_tls() {
    use spine_replica::tls::TlsMode::{Prefer, Require};
    let certified = TestCertificates::new();
    for (mode, is_plain, has_tls) in
        [(OrOff::Off, true, false), (OrOff::On(Prefer), true, true), (OrOff::On(Require), false, true)]
    {
        let server = start(Options { grpc_tls: Some(mode), ..certified.options() }).await;
        let itself = certified.ask(&server, "GET /v1/agent/self").await.unwrap();
        for (field, is_named) in [("GRPCPort", is_plain), ("GRPCTLSPort", has_tls)] {
            let port = if is_named { i32::from(server.locations().grpc.unwrap().port()) } else { -1 };
            assert!(itself.contains(&format!("\"{field}\":{port}")), "{field}: {itself}");
        }
        server.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_outlasts_a_refusal_that_comes_before_the_body() {
    let server = start(with_http()).await;
    for line in ["POST /v1/operator/keyring", "POST /v1/status/leader", "PUT /v1/kv/a?dc=elsewhere"] {
        let mut stream = TcpStream::connect(server.locations().http.unwrap()).await.unwrap();
        let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // Python's clients send the body in a packet of its own. A server that doesn't wait for it answers here.
        let _ = tokio::time::timeout(Duration::from_millis(300), stream.peek(&mut [0])).await;
        let next = "{}GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(next.as_bytes()).await.unwrap();
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.unwrap();
        assert!(responses.contains("HTTP/1.1 200 OK"), "{line}: {responses}");
    }
    server.stop().await.unwrap();
}
