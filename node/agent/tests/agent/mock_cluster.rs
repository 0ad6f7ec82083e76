//! An agent before three mock servers. The network is in memory, so that time can be paused.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    collections::BTreeSet,
    future::pending,
    io::{self, Read},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use flate2::{Compression, read::GzEncoder};
use futures::{StreamExt, stream};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::ServerConfig;
use spine_agent::Agent;
use spine_consul::host::{BEAT_INTERVAL, FOLLOW, MULTIPLEXED, path};
use spine_fixtures::certificates::Certificates;
use spine_replica::{
    World,
    tls::{PemFile, provider},
    world::net::{Listener, Net, Stream},
};
use tempfile::TempDir;
use tokio::{
    io::{DuplexStream, duplex},
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

pub(crate) const MIB: usize = 1 << 20;
/// Time for which a server holds a put of a key.
pub(crate) const PUT_TIME: Duration = Duration::from_secs(4);
const SOCKET_BYTES: usize = 16 << 10;
const PIECE_BYTES: usize = 16 << 10;
const LIST: &str = "{\"IsReady\": true, \"Servers\": []}\n";

/// Agent with its servers.
pub(crate) struct MockCluster {
    servers: Arc<MockServers>,
    port: mpsc::Sender<DuplexStream>,
    _agent: Agent,
    _files: (TempDir, Certificates),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Plain,
    Multiplexed,
}

/// Counts of all servers together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) connections: usize,
    pub(crate) renewals: usize,
    pub(crate) sent_bytes: usize,
    pub(crate) received_bytes: usize,
}

#[derive(Debug)]
struct MockServers {
    tls: Option<Arc<ServerConfig>>,
    counts: Mutex<Counts>,
    /// Ports of the servers that have died.
    dead: watch::Sender<BTreeSet<u16>>,
}

#[derive(Clone, Debug)]
struct MemoryNet {
    servers: Arc<MockServers>,
    programs: Arc<tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>>,
}

impl MockCluster {
    pub(crate) async fn start(transport: Transport) -> Self {
        let (data, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
        let tls = (transport == Transport::Multiplexed).then(|| tls_config(&certificates));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let servers = Arc::new(MockServers { tls, counts: Mutex::default(), dead: watch::Sender::default() });
        let (port, programs) = mpsc::channel(1);
        let net = MemoryNet { servers: servers.clone(), programs: Arc::new(programs.into()) };

        let [first, second, third] = [1, 2, 3].map(|port| format!("{scheme}://127.0.0.1:{port}"));
        let ca = certificates.ca().display().to_string();
        let mut line = vec!["agent", "--name", "web7", "--advertise-addr", "127.0.0.1", "--dns-addr", "off"];
        line.extend(["--grpc-addr", "off", "--data-dir", data.path().to_str().unwrap()]);
        line.extend(["--join", &first, "--join", &second, "--join", &third]);
        if transport == Transport::Multiplexed {
            line.extend(["--tls-ca", &ca]);
        }
        let command = <spine_agent::Options as clap::Args>::augment_args(clap::Command::new("agent"));
        let options: spine_agent::Options =
            clap::FromArgMatches::from_arg_matches(&command.get_matches_from(line)).unwrap();
        let world = World { net: Arc::new(net), ..World::real() };
        let agent = Agent::start(options.resolve().unwrap(), world).await.unwrap();
        Self { servers, port, _agent: agent, _files: (data, certificates) }
    }

    /// Sends a program's request on a connection of its own, and returns once the head has arrived.
    pub(crate) async fn send(&self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        let (near, far) = duplex(SOCKET_BYTES);
        self.port.send(far).await.unwrap();
        let mut builder = hyper::client::conn::http1::Builder::new();
        let handshake = builder.max_buf_size(SOCKET_BYTES).handshake(TokioIo::new(near));
        let (mut sender, connection) = handshake.await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    }

    /// Reads a value of so many bytes. See [`MockServers::value`] for the parameters.
    pub(crate) async fn get(&self, bytes: usize, parameters: &str) -> hyper::Result<Response<Incoming>> {
        self.send(Request::get(format!("/v1/kv/{bytes}?{parameters}")).body(Body::empty()).unwrap()).await
    }

    pub(crate) fn counts(&self) -> Counts {
        *self.servers.counts.lock()
    }

    pub(crate) fn dead_servers(&self) -> usize {
        self.servers.dead.borrow().len()
    }

    /// Kills the server in use.
    pub(crate) async fn kill_one(&self) {
        self.send(Request::put("/v1/kv/0?deadly").body(Body::empty()).unwrap()).await.unwrap();
    }

    pub(crate) fn kill_all(&self) {
        self.servers.dead.send_replace([1, 2, 3].into());
    }
}

impl MockServers {
    async fn serve(self: Arc<Self>, port: u16, stream: DuplexStream) -> Option<()> {
        let service = service_fn(|request| self.clone().respond(port, request));
        let Some(tls) = self.tls.clone() else {
            return http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
        };
        let stream = TlsAcceptor::from(tls).accept(stream).await.ok()?;
        if stream.get_ref().1.alpn_protocol().is_none() {
            return http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_send_buf_size(PIECE_BYTES).serve_connection(TokioIo::new(stream), service).await.ok()
    }

    async fn respond(self: Arc<Self>, port: u16, request: Request<Incoming>) -> http::Result<Response<Body>> {
        let (head, mut body) = request.into_parts();
        let query = head.uri.query().unwrap_or_default();
        if query.contains("deadly") {
            self.dead.send_modify(|dead| _ = dead.insert(port));
            return pending().await;
        }
        while let Some(Ok(frame)) = body.frame().await {
            self.counts.lock().received_bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        match (head.uri.path(), head.uri.path().strip_prefix("/v1/kv/")) {
            (_, Some(bytes)) if head.method == Method::GET => {
                if query.contains("index=") && !query.contains("wait=1ms") {
                    let_pass(Duration::from_secs(10)).await;
                }
                return self.value(bytes.parse().unwrap(), query);
            }
            (_, Some(_)) => let_pass(PUT_TIME).await,
            (path::SERVERS, _) if head.headers.contains_key(FOLLOW) => {
                let beats = stream::repeat("\n").then(async |beat| {
                    let_pass(BEAT_INTERVAL).await;
                    beat
                });
                let lines = stream::iter([LIST]).chain(beats).map(io::Result::Ok);
                return Ok(Response::new(Body::from_stream(lines)));
            }
            (path::SERVERS, _) => return Ok(Response::new(LIST.into())),
            (path::LEASE, _) => self.counts.lock().renewals += 1,
            // The lease outlasts this.
            (path::STATE, _) => return Response::builder().status(429).body(Body::empty()),
            _ => {}
        }
        Ok(Response::new(Body::empty()))
    }

    /// Response with [`content`]. The query may ask that it is `chunked`, in `gzip`, and that it lacks its last
    /// byte: then it is `cut`, `hangs` or just `ends`.
    fn value(self: Arc<Self>, bytes: usize, query: &str) -> http::Result<Response<Body>> {
        let mut response = Response::builder().header("x-consul-index", 7);
        let mut body = content(bytes);
        if query.contains("gzip") {
            let mut packed = Vec::new();
            GzEncoder::new(&*body, Compression::fast()).read_to_end(&mut packed).unwrap();
            (response, body) = (response.header("content-encoding", "gzip"), packed.into());
        }
        if !query.contains("chunked") {
            response = response.header("content-length", body.len());
        }
        let is_short = ["cut", "hangs", "ends"].iter().any(|word| query.contains(word));
        body.truncate(body.len() - usize::from(is_short));
        let pieces = stream::iter((0..body.len()).step_by(PIECE_BYTES)).map(move |at| {
            let piece = body.slice(at..body.len().min(at + PIECE_BYTES));
            self.counts.lock().sent_bytes += piece.len();
            Ok(piece)
        });
        let end = if query.contains("cut") {
            // The pause lets the pieces leave first.
            stream::once(let_pass(Duration::from_millis(1))).map(|()| Err(io::Error::other("cut"))).boxed()
        } else if query.contains("hangs") {
            stream::pending().boxed()
        } else {
            stream::empty().boxed()
        };
        response.body(Body::from_stream(pieces.chain(end)))
    }
}

/// Bytes in which a lost or repeated piece shows.
pub(crate) fn content(bytes: usize) -> Bytes {
    static ALL: std::sync::LazyLock<Bytes> =
        std::sync::LazyLock::new(|| (0..251).collect::<Vec<_>>().repeat(65 * MIB / 251).into());
    ALL.slice(..bytes)
}

/// Moves the paused clock. Unlike `advance`, it lets the agent do everything that is due on the way.
pub(crate) async fn let_pass(time: Duration) {
    timeout(time, pending::<()>()).await.unwrap_err();
}

fn tls_config(certificates: &Certificates) -> Arc<ServerConfig> {
    let files = certificates.server();
    let chain = PemFile::new("certificate", &files.certificate).certificates().unwrap();
    let key = PemFile::new("key", &files.key).private_key().unwrap();
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let mut config = builder.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![MULTIPLEXED.into()];
    config.into()
}

#[async_trait]
impl Net for MemoryNet {
    async fn listen(&self, _: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        Ok(Arc::new(self.clone()))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let (servers, port) = (self.servers.clone(), address.port());
        let mut dead = servers.dead.subscribe();
        if dead.borrow().contains(&port) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        servers.counts.lock().connections += 1;
        let (near, far) = duplex(4 * SOCKET_BYTES);
        tokio::spawn(async move {
            tokio::select! {
                _ = servers.serve(port, far) => {}
                _ = dead.wait_for(|dead| dead.contains(&port)) => {}
            }
        });
        Ok(Box::new(near))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![SocketAddr::new(host.parse().unwrap(), port)])
    }
}

#[async_trait]
impl Listener for MemoryNet {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let Some(stream) = self.programs.lock().await.recv().await else { return pending().await };
        Ok((Box::new(stream), ([127, 0, 0, 1], 1).into()))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 8500).into())
    }
}
