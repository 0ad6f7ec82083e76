//! Probes: the result of each kind, and the targets that they refuse.

#![expect(clippy::unwrap_used, reason = "a test ends at what it did not expect")]
#![expect(clippy::disallowed_methods, reason = "targets of probes are part of the world outside")]

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::Request;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use spine_core::{
    CheckKind, GrpcProbe, HttpProbe, Pace, Status, TcpProbe, Thresholds, Ttl, health::NO_RESPONSE,
};
use spine_replica::{
    limits::{PROBE_ANSWER_BYTES_MAX, PROBE_HEAD_BYTES_MAX, PROBE_REDIRECTS_MAX},
    probe::{Guard, NetProber, ProbeOptions, ProbeResult, Prober, run_check},
    world::net::OsNet,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tower::Service;

use crate::probe_support::{check, local, register_as};

const PACE: Pace = Pace { interval: Ttl::seconds(10), timeout: Ttl::seconds(5) };

fn prober() -> NetProber {
    NetProber::new(Arc::new(OsNet), Guard::new(None, []))
}

fn http(url: &str) -> HttpProbe {
    HttpProbe {
        url: url.into(),
        method: "".into(),
        header: BTreeMap::new(),
        body: "".into(),
        tls_skip_verify: false,
        tls_server_name: "".into(),
        disable_redirects: false,
        pace: PACE,
    }
}

/// Starts a target that sends `answer` on each connection and closes it. The second value has the requests
/// that it received.
async fn target(answer: &'static [u8]) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let heard = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let request = head(&mut stream).await;
            heard.lock().push(request);
            let _ = stream.write_all(answer).await;
        }
    });
    (address, asked)
}

async fn head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8(head).unwrap()
}

async fn ask(probe: HttpProbe) -> ProbeResult {
    run(&CheckKind::Http(probe)).await
}

async fn run(kind: &CheckKind) -> ProbeResult {
    prober().run(kind, &ProbeOptions::default()).await
}

fn following() -> ProbeOptions {
    ProbeOptions { follow_redirects: true, ..ProbeOptions::default() }
}

/// Probes a URL, and follows redirects.
async fn follow(url: &str) -> ProbeResult {
    prober().run(&CheckKind::Http(http(url)), &following()).await
}

#[tokio::test]
async fn http_passes_with_2xx_warns_with_429_and_is_critical_with_all_else() {
    for (line, status) in [
        (&b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfine"[..], Status::Passing),
        (b"HTTP/1.1 204 No Content\r\n\r\n", Status::Passing),
        (b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n", Status::Warning),
        (b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", Status::Critical),
        (b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n", Status::Critical),
        (b"not HTTP at all\r\n\r\n", Status::Critical),
        (b"", Status::Critical),
    ] {
        let (address, _) = target(line).await;
        let finding = ask(http(&format!("http://{address}/health"))).await;
        assert_eq!(finding.status, status, "{}", finding.output);
        assert!(
            finding.output.starts_with(&format!("HTTP GET http://{address}/health: ")),
            "{}",
            finding.output
        );
    }
    let (address, _) = target(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfine").await;
    let finding = ask(http(&format!("http://{address}/health"))).await;
    assert_eq!(&*finding.output, format!("HTTP GET http://{address}/health: 200 OK Output: fine"));
}

/// Starts a target that redirects to `location`.
async fn redirecting_to(location: &str) -> SocketAddr {
    let answer = format!("HTTP/1.1 302 Found\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n");
    target(answer.leak().as_bytes()).await.0
}

#[tokio::test]
async fn a_redirect_is_critical_unless_it_is_to_be_followed() {
    let (elsewhere, asked_elsewhere) = target(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let address = redirecting_to(&format!("http://{elsewhere}/there")).await;
    let url = format!("http://{address}/");
    let finding = ask(http(&url)).await;
    assert_eq!(finding.status, Status::Critical);
    assert!(finding.output.contains("302 Found"), "{}", finding.output);
    assert!(asked_elsewhere.lock().is_empty());

    let finding = follow(&url).await;
    assert_eq!(finding.status, Status::Passing, "{}", finding.output);
    assert!(asked_elsewhere.lock()[0].starts_with("GET /there HTTP/1.1\r\n"));
}

/// Starts a target that redirects from `/N` to `N-1`, that is N times, and answers at `/0`. `/loop` redirects
/// to itself. The second value counts the requests.
async fn countdown() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            let request = head(&mut stream).await;
            let path = request.split(' ').nth(1).unwrap().trim_start_matches('/');
            let next = match path.parse::<usize>() {
                Ok(0) => None,
                Ok(left) => Some((left - 1).to_string()),
                Err(_) => Some(path.to_owned()),
            };
            let answer = next.map_or_else(
                || "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned(),
                |next| format!("HTTP/1.1 302 Found\r\nlocation: {next}\r\ncontent-length: 0\r\n\r\n"),
            );
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    (address, asked)
}

#[tokio::test]
async fn so_many_redirects_are_followed_and_no_loop() {
    for (path, status) in [
        (PROBE_REDIRECTS_MAX.to_string(), Status::Passing),
        ((PROBE_REDIRECTS_MAX + 1).to_string(), Status::Critical),
        ("loop".to_owned(), Status::Critical),
    ] {
        let (address, asked) = countdown().await;
        let finding = follow(&format!("http://{address}/{path}")).await;
        assert_eq!(finding.status, status, "{path}: {}", finding.output);
        assert_eq!(asked.load(Ordering::SeqCst), PROBE_REDIRECTS_MAX + 1, "{path}");
        assert_eq!(
            finding.output.contains("more than 10 redirects"),
            status == Status::Critical,
            "{}",
            finding.output
        );
    }
}

#[tokio::test]
async fn no_redirect_leads_where_a_definition_could_not() {
    let (own, asked) = target(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let prober = NetProber::new(Arc::new(OsNet), Guard::new(None, [own.port()]));
    for (location, reason, denied) in [
        ("http://169.254.169.254/latest/meta-data/", "link-local", true),
        ("//[::ffff:169.254.169.254]/", "link-local", true),
        (&*format!("http://localhost:{}/", own.port()), "Spine's own port", true),
        ("file:///etc/passwd", "only http and https", false),
        ("http://:80/", "invalid URL", false),
    ] {
        // The second of two redirects is refused as well.
        let last = redirecting_to(location).await;
        let first = redirecting_to(&format!("http://{last}/")).await;
        let probe = CheckKind::Http(http(&format!("http://{first}/")));
        let finding = prober.run(&probe, &following()).await;
        assert_eq!((finding.status, finding.denied), (Status::Critical, denied), "{location}");
        assert!(
            finding.output.contains("redirected to") && finding.output.contains(reason),
            "{location}: {}",
            finding.output
        );
    }
    assert!(asked.lock().is_empty());
}

#[tokio::test]
async fn what_is_meant_for_one_host_does_not_go_to_another() {
    let (address, asked) = target(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    // Both names are this machine, but they count as different hosts.
    for (host, gets_headers) in [("127.0.0.1", true), ("localhost", false)] {
        let first = redirecting_to(&format!("http://{host}:{}/", address.port())).await;
        let mut probe = http(&format!("http://user:secret@{first}/"));
        probe.header.insert("X-Token".into(), vec!["secret".into()]);
        let finding = prober().run(&CheckKind::Http(probe), &following()).await;
        assert_eq!(finding.status, Status::Passing, "{}", finding.output);
        let request = asked.lock().pop().unwrap().to_lowercase();
        assert_eq!(request.contains("x-token: secret"), gets_headers, "{request}");
        assert!(!request.contains("authorization"), "{request}");
    }
}

#[tokio::test]
async fn the_request_is_as_the_check_says() {
    let (address, asked) = target(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let mut probe = http(&format!("http://user:secret@{address}/a?b=c#d"));
    probe.method = "POST".into();
    probe.body = "hello".into();
    probe.header.insert("X-Two".into(), vec!["1".into(), "2".into()]);
    probe.header.insert("Host".into(), vec!["named.example".into()]);
    let finding = ask(probe).await;
    assert_eq!(finding.status, Status::Passing, "{}", finding.output);
    assert!(!finding.output.contains("secret"), "{}", finding.output);
    let asked = asked.lock().join("").to_lowercase();
    for line in [
        "post /a?b=c http/1.1\r\n",
        "x-two: 1\r\n",
        "x-two: 2\r\n",
        "host: named.example\r\n",
        "content-length: 5\r\n",
        "authorization: basic dxnlcjpzzwnyzxq=\r\n",
        "connection: close\r\n",
    ] {
        assert!(asked.contains(line), "{line} is not in {asked}");
    }
}

#[tokio::test]
async fn of_an_endless_body_a_beginning_is_read() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let sent = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut sent = 0_u64;
        // Ends when the probe closes the connection.
        while stream.write_all(&vec![b'x'; 1 << 16]).await.is_ok() {
            sent += 1 << 16;
        }
        sent
    });
    let finding = ask(http(&format!("http://{address}/"))).await;
    assert_eq!(finding.status, Status::Passing);
    assert_eq!(finding.output.len(), spine_core::limits::OUTPUT_BYTES_MAX);
    // The probe takes what fits into the sockets' buffers, and not much more.
    let sent = tokio::time::timeout(Duration::from_secs(10), sent).await.unwrap().unwrap();
    assert!(sent < 64 << 20, "{sent} bytes were taken");
}

#[tokio::test]
async fn an_endless_head_is_no_answer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\nx: ").await.unwrap();
        while stream.write_all(&vec![b'x'; 1 << 16]).await.is_ok() {}
    });
    let finding = ask(http(&format!("http://{address}/"))).await;
    assert_eq!(finding.status, Status::Critical, "{}", finding.output);
}

#[tokio::test]
async fn a_head_may_have_so_many_bytes() {
    for (bytes, status) in
        [(PROBE_HEAD_BYTES_MAX, Status::Passing), (2 * PROBE_HEAD_BYTES_MAX + 1, Status::Critical)]
    {
        let (before, after) = ("HTTP/1.1 200 OK\r\nx: ", "\r\n\r\n");
        let filling = "x".repeat(bytes - before.len() - after.len());
        let (address, _) = target(format!("{before}{filling}{after}").leak().as_bytes()).await;
        let finding = ask(http(&format!("http://{address}/"))).await;
        assert_eq!(finding.status, status, "{bytes}: {}", finding.output);
    }
}

#[tokio::test]
async fn a_target_that_does_not_answer_in_time_is_critical() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut probe = http(&format!("http://{address}/"));
    probe.pace.timeout = Ttl(50);
    let finding = ask(probe).await;
    assert_eq!(finding.status, Status::Critical);
    assert!(finding.output.contains("no answer within 50ms"), "{}", finding.output);
    assert!(finding.output.starts_with(NO_RESPONSE), "a hold knows silence by this");
}

#[tokio::test]
async fn what_can_not_be_asked_is_critical_with_the_reason() {
    for (url, reason) in [
        ("ftp://127.0.0.1/", "only http and https"),
        ("http//nowhere", "invalid URL"),
        ("http://169.254.169.254/latest/meta-data/", "link-local"),
        ("http://[::ffff:169.254.169.254]/", "link-local"),
        ("http://127.0.0.1:1/", "refused"),
    ] {
        let finding = ask(http(url)).await;
        assert_eq!(finding.status, Status::Critical, "{url}");
        assert!(finding.output.contains(reason), "{url}: {}", finding.output);
        assert!(!finding.output.starts_with(NO_RESPONSE), "{url} would be held");
    }
}

#[tokio::test]
async fn spines_own_port_is_closed_under_every_name() {
    let (address, asked) = target(b"HTTP/1.1 200 OK\r\n\r\n").await;
    let prober = NetProber::new(Arc::new(OsNet), Guard::new(None, [address.port()]));
    for host in ["127.0.0.1", "localhost", "0.0.0.0", "127.1.2.3"] {
        let probe = CheckKind::Http(http(&format!("http://{host}:{}/", address.port())));
        let finding = prober.run(&probe, &ProbeOptions::default()).await;
        assert_eq!(finding.status, Status::Critical, "{host}");
        assert!(finding.output.contains("Spine's own port"), "{host}: {}", finding.output);
    }
    assert!(asked.lock().is_empty());
}

#[tokio::test]
async fn a_check_from_another_machine_reaches_the_loopback_interface_under_no_name() {
    let (address, asked) = target(b"HTTP/1.1 200 OK\r\n\r\n").await;
    let local = local().await;
    for host in ["localhost", "127.1", "2130706433"] {
        let kind = CheckKind::Http(http(&format!("http://{host}:{}/", address.port())));
        register_as(&local, [host.to_owned()], Thresholds::default(), |_| kind.clone()).await;
        let mut check = Arc::unwrap_or_clone(check(&local, host));
        check.details.is_remote = true;
        let refused = run_check(&prober(), &check).await;
        assert!(refused.denied && refused.output.contains("loopback interface"), "{refused:?}");
    }
    assert!(asked.lock().is_empty());
}

#[tokio::test]
async fn a_target_without_a_host_means_localhost_under_the_guard() {
    let (address, asked) = target(b"HTTP/1.1 200 OK\r\n\r\n").await;
    let (port, local) = (address.port(), local().await);
    let guarded = NetProber::new(Arc::new(OsNet), Guard::new(None, [port]));
    let bare: Arc<str> = format!(":{port}").into();
    for (id, kind, said) in [
        ("http", CheckKind::Http(http(&format!("http://:{port}/a?b=@c"))), "200 OK"),
        ("user", CheckKind::Http(http(&format!("http://user:secret@:{port}"))), "200 OK"),
        ("tcp", CheckKind::Tcp(TcpProbe { address: bare.clone(), tls: false, pace: PACE }), "Success"),
        (
            "grpc",
            CheckKind::Grpc(GrpcProbe { address: bare, service: "".into(), tls: false, pace: PACE }),
            "gRPC",
        ),
    ] {
        register_as(&local, [id.to_owned()], Thresholds::default(), |_| kind.clone()).await;
        let check = check(&local, id);
        let own = run_check(&prober(), &check).await.output;
        assert!(own.contains(&format!("localhost:{port}")) && own.contains(said), "{own}");
        assert!(!own.contains("secret"), "{own}");
        let refused = run_check(&guarded, &check).await;
        assert!(refused.denied && refused.output.contains("Spine's own port"), "{refused:?}");
    }
    assert!(asked.lock()[0].starts_with("GET /a?b=@c "));
}

/// TLS target with a self-signed certificate for `localhost`. It records the server names that clients ask
/// for.
struct TlsTarget {
    address: SocketAddr,
    names: Arc<Mutex<Vec<String>>>,
}

impl TlsTarget {
    /// Starts a target that runs `answer` for each client that accepts its certificate.
    async fn start<A: Future<Output = ()> + Send>(
        answer: impl Fn(TlsStream<TcpStream>) -> A + Send + 'static,
    ) -> Self {
        let names = Arc::new(Mutex::new(Vec::new()));
        let acceptor = acceptor(names.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A probe that doesn't trust the certificate closes the connection.
                if let Ok(stream) = acceptor.accept(stream).await {
                    answer(stream).await;
                }
            }
        });
        Self { address, names }
    }

    async fn http() -> Self {
        Self::start(async |mut stream| {
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let _ =
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").await;
            let _ = stream.shutdown().await;
        })
        .await
    }

    async fn grpc() -> Self {
        let (_, service) = tonic_health::server::health_reporter();
        let routes = tonic::service::Routes::new(service).prepare().into_axum_router();
        Self::start(move |stream| {
            let routes = routes.clone();
            async move {
                let answer = service_fn(move |request: Request<_>| {
                    routes.clone().call(request.map(axum::body::Body::new))
                });
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), answer).await;
            }
        })
        .await
    }
}

/// The same certificate for every client, and the names that clients asked for.
#[derive(Debug)]
struct Certificate {
    key: Arc<CertifiedKey>,
    names: Arc<Mutex<Vec<String>>>,
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.names.lock().push(hello.server_name().unwrap_or_default().to_owned());
        Some(self.key.clone())
    }
}

fn acceptor(names: Arc<Mutex<Vec<String>>>) -> TlsAcceptor {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let provider = Arc::new(spine_net::crypto_provider());
    let key = provider.key_provider.load_private_key(key).unwrap();
    let key = Arc::new(CertifiedKey::new(vec![made.cert.der().clone()], key));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Certificate { key, names }));
    TlsAcceptor::from(Arc::new(config))
}

#[tokio::test]
async fn a_certificate_is_verified_for_the_name_that_the_options_say_or_not_at_all() {
    let (web, grpc) = (TlsTarget::http().await, TlsTarget::grpc().await);
    let at = |target: &TlsTarget| format!("localhost:{}", target.address.port());
    let kinds = [
        (CheckKind::Http(http(&format!("https://{}/", at(&web)))), &web),
        (CheckKind::Tcp(TcpProbe { address: at(&web).into(), tls: true, pace: PACE }), &web),
        (
            CheckKind::Grpc(GrpcProbe {
                address: at(&grpc).into(),
                service: "".into(),
                tls: true,
                pace: PACE,
            }),
            &grpc,
        ),
    ];
    for (kind, target) in kinds {
        let finding = run(&kind).await;
        assert_eq!(finding.status, Status::Critical, "{}", finding.output);
        assert!(finding.output.contains("certificate"), "{}", finding.output);
        for (tls_server_name, asked) in [("", "localhost"), ("named.example", "named.example")] {
            let options = ProbeOptions {
                tls_skip_verify: true,
                tls_server_name: tls_server_name.into(),
                ..ProbeOptions::default()
            };
            let finding = prober().run(&kind, &options).await;
            assert_eq!(finding.status, Status::Passing, "{}", finding.output);
            assert_eq!(target.names.lock().pop().as_deref(), Some(asked));
        }
    }
}

#[tokio::test]
async fn tcp_passes_when_a_connection_is_made() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: Arc<str> = listener.local_addr().unwrap().to_string().into();
    let probe = CheckKind::Tcp(TcpProbe { address: address.clone(), tls: false, pace: PACE });
    let finding = run(&probe).await;
    assert_eq!(
        (finding.status, &*finding.output),
        (Status::Passing, &*format!("TCP connect {address}: Success"))
    );
    drop(listener);
    assert_eq!(run(&probe).await.status, Status::Critical);
}

#[tokio::test]
async fn grpc_asks_the_health_service() {
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("photo", tonic_health::ServingStatus::Serving).await;
    reporter.set_service_status("mail", tonic_health::ServingStatus::NotServing).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: Arc<str> = listener.local_addr().unwrap().to_string().into();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming));
    for (service, status, said) in [
        ("", Status::Passing, "success"),
        ("photo", Status::Passing, "success"),
        ("mail", Status::Critical, "NOT_SERVING"),
        ("unknown", Status::Critical, "not found"),
    ] {
        let probe = GrpcProbe { address: address.clone(), service: service.into(), tls: false, pace: PACE };
        let finding = run(&CheckKind::Grpc(probe)).await;
        assert_eq!(finding.status, status, "{service}: {}", finding.output);
        assert!(
            finding.output.to_lowercase().contains(&said.to_lowercase()),
            "{service}: {}",
            finding.output
        );
    }
    let nobody = GrpcProbe { address: "127.0.0.1:1".into(), service: "".into(), tls: false, pace: PACE };
    assert_eq!(run(&CheckKind::Grpc(nobody)).await.status, Status::Critical);
}

#[tokio::test]
async fn an_answer_larger_than_any_of_the_health_service_is_critical() {
    let large = u32::try_from(PROBE_ANSWER_BYTES_MAX + 1).unwrap();
    let answer = move || async move {
        let mut body = vec![0];
        body.extend_from_slice(&large.to_be_bytes());
        body.resize(body.len() + large as usize, 0);
        ([("content-type", "application/grpc")], body)
    };
    let routes = tonic::service::Routes::from(axum::Router::new().fallback(answer));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: Arc<str> = listener.local_addr().unwrap().to_string().into();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_routes(routes).serve_with_incoming(incoming));
    let probe = GrpcProbe { address, service: "".into(), tls: false, pace: PACE };
    let finding = run(&CheckKind::Grpc(probe)).await;
    assert_eq!(finding.status, Status::Critical);
    assert!(finding.output.contains("too large"), "{}", finding.output);
}
