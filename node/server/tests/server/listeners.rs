//! Other listeners of Consul's API: TLS, and a Unix socket. DNS.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::{ClientConfig, RootCertStore, crypto::ring, pki_types::ServerName, version::TLS12};
use spine_fixtures::wait::until_true;
use spine_replica::{World, limits::HANDSHAKE_TIME_MAX};
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff, TlsVersion},
    server::{ServeError, Server, SocketError},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UdpSocket, UnixListener, UnixStream},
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
            (params, rcgen::KeyPair::generate().unwrap())
        };
        let (root, root_key) = authority("root");
        let root_certificate = root.self_signed(&root_key).unwrap();
        let root = rcgen::Issuer::new(root, root_key);
        let (between, between_key) = authority("between");
        let between_certificate = between.signed_by(&between_key, &root).unwrap();
        let between = rcgen::Issuer::new(between, between_key);
        let key = rcgen::KeyPair::generate().unwrap();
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
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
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
        ("GET /ui/", "<h1>Services</h1>"),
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
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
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
        ("GET /ui/", "<h1>Services</h1>"),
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

/// DNS question for the addresses of a name.
fn question(id: u16, name: &str) -> Vec<u8> {
    let mut question = id.to_be_bytes().to_vec();
    question.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        question.push(label.len().try_into().unwrap());
        question.extend(label.as_bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    question
}

/// Id and code of a DNS answer.
fn id_and_code(answer: &[u8]) -> (u16, u8) {
    assert!(answer.len() >= 12 && answer[2] & 0x80 != 0, "{answer:?}");
    (u16::from_be_bytes([answer[0], answer[1]]), answer[3] & 0x0f)
}

const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

fn with_http() -> Options {
    Options { http_addr: Some(free()), ..options() }
}

async fn with_dns(recursors: &[&UdpSocket]) -> (Server, UdpSocket) {
    let addresses = recursors.iter().map(|recursor| recursor.local_addr().unwrap().to_string());
    let recursors: Vec<_> = addresses.map(|address| address.parse().unwrap()).collect();
    let server = start(Options {
        dns_addr: Some(free()),
        dns_recursors: (!recursors.is_empty()).then_some(recursors),
        ..with_http()
    })
    .await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(server.locations().dns.unwrap()).await.unwrap();
    (server, client)
}

async fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut buffer = vec![0; 4_096];
    let length = tokio::time::timeout(PATIENCE, socket.recv(&mut buffer)).await;
    buffer.truncate(length.expect("an answer in time").unwrap());
    buffer
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_answers_datagrams_and_connections() {
    let (server, client) = with_dns(&[]).await;
    client.send(b"\0\x01").await.unwrap();
    client.send(&question(7, "none.service.consul")).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));

    let mut stream = TcpStream::connect(server.locations().dns.unwrap()).await.unwrap();
    for id in [8, 9] {
        let question = question(id, "none.service.consul");
        stream.write_u16(question.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&question).await.unwrap();
        let mut answer = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(id_and_code(&answer), (id, NO_SUCH_NAME));
    }
    let idle = Instant::now();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "an idle connection is closed");
    assert!(idle.elapsed() >= spine_dns::limits::DNS_IDLE_MAX.mul_f32(0.9));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn recursors_answer_questions_about_other_names() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let recursor = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent, &recursor]).await;
    let began = Instant::now();
    client.send(&question(7, "example.com")).await.unwrap();
    let mut buffer = vec![0; 4_096];
    let (length, server_address) = recursor.recv_from(&mut buffer).await.unwrap();
    assert!(
        began.elapsed() >= spine_dns::limits::DNS_RECURSION_TIME_MAX.mul_f32(0.9),
        "the first one is waited for"
    );
    let mut answer = buffer[..length].to_vec();
    assert_eq!(answer[2..], question(7, "example.com")[2..], "only the id differs");
    answer[2] |= 0x80;
    answer[3] |= NO_SUCH_NAME;
    let mut forged = answer.clone();
    forged[0] ^= 1;
    forged[3] = 0;
    recursor.send_to(&forged, server_address).await.unwrap();
    recursor.send_to(&answer, server_address).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_that_no_recursor_answers_fail() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let also_silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent, &also_silent]).await;
    let one_too_many = u16::try_from(spine_dns::limits::DNS_RECURSIONS_MAX).unwrap();
    let began = Instant::now();
    // One at a time: all at once would overflow the buffer of the server's socket.
    for id in 0..one_too_many {
        client.send(&question(id, "example.com")).await.unwrap();
        receive(&silent).await;
    }
    client.send(&question(one_too_many, "example.com")).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (one_too_many, SERVER_FAILURE), "too many wait already");
    assert_eq!(id_and_code(&receive(&client).await).1, SERVER_FAILURE);
    assert!(
        began.elapsed() >= 2 * spine_dns::limits::DNS_RECURSION_TIME_MAX,
        "the others wait for both recursors"
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_recursor_is_asked_after_a_failure_or_a_refusal() {
    let mut recursors = Vec::new();
    for code in [SERVER_FAILURE, 5, NO_SUCH_NAME] {
        recursors.push((UdpSocket::bind("127.0.0.1:0").await.unwrap(), code));
    }
    let (server, client) = with_dns(&recursors.iter().map(|(socket, _)| socket).collect::<Vec<_>>()).await;
    client.send(&question(7, "example.com")).await.unwrap();
    for (recursor, code) in &recursors {
        let mut message = vec![0; 512];
        let received = tokio::time::timeout(PATIENCE, recursor.recv_from(&mut message)).await;
        let (length, from) = received.expect("it is asked").unwrap();
        message[2] |= 0x80;
        message[3] |= code;
        recursor.send_to(&message[..length], from).await.unwrap();
    }
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_on_all_addresses_answers_from_the_one_that_was_asked() {
    let all = OrOff::On(HostPort::new("0.0.0.0", 0));
    let server = start(Options { dns_addr: Some(all), ..with_http() }).await;
    for asked in ["127.0.0.1", "127.0.0.3"] {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect((asked, server.locations().dns.unwrap().port())).await.unwrap();
        client.send(&question(7, "none.service.consul")).await.unwrap();
        assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_answers_on_each_of_its_addresses() {
    let server = start(Options { dns_addrs: Some(vec![free(), free()]), ..options() }).await;
    let [("--dns-addr", second)] = server.locations().further[..] else { panic!("one further address") };
    for address in [server.locations().dns.unwrap(), second] {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&question(7, "none.service.consul"), address).await.unwrap();
        assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
        TcpStream::connect(address).await.unwrap();
    }
    server.stop().await.unwrap();
}

/// Sends a request of the host `web1`. Returns the status, the headers and the body of the response.
async fn ask_as_host(
    server: &Server,
    (method, path): (http::Method, &str),
    agent_token: &str,
    body: Vec<u8>,
) -> (u16, http::HeaderMap, Vec<u8>) {
    let _ = ring::default_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let request = client.request(method, format!("http://{}{path}", server.locations().http.unwrap()));
    let request = request.header(spine_consul::HOST, "web1").header(spine_consul::AGENT_TOKEN, agent_token);
    let response = request.body(body).send().await.unwrap();
    (response.status().as_u16(), response.headers().clone(), response.bytes().await.unwrap().into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proven_agent_gets_dns_over_http_without_a_port_for_dns() {
    const TOKEN: &str = "7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11";
    let server = start(Options {
        dns_addr: Some(OrOff::Off),
        dns_domain: Some(vec!["sd".into()]),
        governance: Some("writes".into()),
        initial_management_token: Some(TOKEN.parse().unwrap()),
        ..with_http()
    })
    .await;
    let registry = server.registry();
    let is_bootstrapped = async || registry.hub().newest().governance().bootstrapped().is_some();
    until_true("the first token exists", PATIENCE, is_bootstrapped).await;
    let post = async |transport: &str, token, body| {
        let path = format!("/v1/spine/host/dns?transport={transport}");
        ask_as_host(&server, (http::Method::POST, &path), token, body).await
    };
    let good = || question(7, "none.service.sd");
    for transport in ["udp", "tcp"] {
        let (status, _, answer) = post(transport, TOKEN, good()).await;
        assert_eq!((status, id_and_code(&answer)), (200, (7, NO_SUCH_NAME)));
    }
    assert_eq!(post("udp", "", good()).await.0, 403);
    assert_eq!(post("quic", TOKEN, good()).await.0, 400);
    assert_eq!(post("udp", TOKEN, vec![1]).await.0, 400);
    // A large body needs a credential of its own to be looked at.
    let own = format!("tcp&token={TOKEN}");
    assert_eq!(post(&own, TOKEN, vec![0; spine_consul::limits::HOST_DNS_BYTES_MAX + 1]).await.0, 413);

    let (status, headers, _) =
        ask_as_host(&server, (http::Method::GET, "/v1/agent/self"), "", Vec::new()).await;
    assert_eq!(
        (status, headers[spine_consul::HOST].as_bytes()),
        (403, &b"web1"[..]),
        "a sidecar needs the name"
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn places_do_not_wait_long_for_the_addresses_of_their_targets() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent]).await;
    let body = r#"{"Node":"out","Address":"db.example.com","Service":{"Service":"db"}}"#;
    assert_eq!(
        ask_as_host(&server, (http::Method::PUT, "/v1/catalog/register"), "", body.into()).await.0,
        200
    );
    let mut places = question(7, "db.service.consul");
    let kind = places.len() - 3;
    places[kind] = 33;
    let began = Instant::now();
    client.send(&places).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, 0));
    let bounds = spine_dns::limits::DNS_TARGET_TIME_MAX..spine_dns::limits::DNS_RECURSION_TIME_MAX;
    assert!(bounds.contains(&began.elapsed()), "{:?}", began.elapsed());
    server.stop().await.unwrap();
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
