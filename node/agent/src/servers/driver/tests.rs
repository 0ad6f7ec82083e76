//! The pool and its uplink before mock servers with TLS. The network is in memory, so that time can be paused.

use std::{convert::Infallible, io, net::SocketAddr};

use async_trait::async_trait;
use axum::body::Body;
use futures::{StreamExt, stream};
use http::{Request, Response, StatusCode};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::ServerConfig;
use spine_consul::host::{BEAT_INTERVAL, FOLLOW, MULTIPLEXED, ServerEntry, ServerList};
use spine_core::NodeName;
use spine_fixtures::{certificates::Certificates, wait};
use spine_registry::pace::{Pace, SLOW_BEAT_INTERVAL};
use spine_replica::{
    tls::{PemFile, provider},
    world::net::{Listener, Net, Stream},
};
use tokio::{
    io::{DuplexStream, duplex},
    time::sleep,
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::{
    servers::{ClientTls, Dialer, TlsSettings},
    uplink::{
        Attempt, AttemptOutcome, Health, RenewalOutcome,
        timers::{FAILED_INTERVAL, OUTAGE_INTERVAL, PING_INTERVAL, PING_INTERVAL_MIN, PING_TIME},
    },
};

const MINUTE: Duration = Duration::from_mins(1);
/// Delay of a server that hangs.
const HUNG: Duration = Duration::from_hours(1);
/// Pause of the host `web7` among 10,000 with three servers.
const TURN: Duration = Duration::from_millis(3_298);
const LIST: &str = "{\"IsReady\": true, \"Servers\": []}\n";

/// Behaviour of a mock server, and what it has received.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "tests combine these faults")]
struct Mock {
    /// Time by which each handshake, response and beat is late.
    delay: Duration,
    refuses_connections: bool,
    /// True if attempts to connect get no answer.
    is_off: bool,
    /// True if it answers each request with 429.
    is_full: bool,
    /// True if it answers only pings and streams.
    ignores_requests: bool,
    beats: BeatMode,
    pace: Pace,
    connections: JoinSet<Option<()>>,
    handshakes: usize,
    pings: usize,
    streams: usize,
}

#[derive(Clone, Copy, Debug, Default)]
enum BeatMode {
    #[default]
    Sent,
    Refused,
    EndedAfterFirstLine,
}

type SharedMock = Arc<Mutex<Mock>>;

/// Network on which the port is the number of a mock server, from 1.
#[derive(Debug)]
struct MockNet {
    tls: Arc<ServerConfig>,
    mocks: Vec<SharedMock>,
}

#[async_trait]
impl Net for MockNet {
    async fn listen(&self, _: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let shared = &self.mocks[usize::from(address.port()) - 1];
        if shared.lock().is_off {
            sleep(HUNG).await;
        }
        let mut mock = shared.lock();
        if mock.refuses_connections {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (near, far) = duplex(64 << 10);
        mock.handshakes += 1;
        mock.connections.spawn(serve(shared.clone(), self.tls.clone().into(), far));
        Ok(Box::new(near))
    }

    async fn resolve(&self, _: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![([127, 0, 0, 1], port).into()])
    }
}

async fn lag(mock: &SharedMock) {
    let delay = mock.lock().delay;
    sleep(delay).await;
}

async fn serve(mock: SharedMock, acceptor: TlsAcceptor, stream: DuplexStream) -> Option<()> {
    lag(&mock).await;
    let stream = acceptor.accept(stream).await.ok()?;
    let service = service_fn(move |request| respond(mock.clone(), request));
    if stream.get_ref().1.alpn_protocol() == Some(MULTIPLEXED.as_bytes()) {
        http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await.ok()
    } else {
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
    }
}

async fn respond(mock: SharedMock, request: Request<Incoming>) -> http::Result<Response<Body>> {
    lag(&mock).await;
    if mock.lock().ignores_requests && request.uri().path() != path::SERVERS {
        sleep(HUNG).await;
    }
    if mock.lock().is_full {
        return Response::builder().status(StatusCode::TOO_MANY_REQUESTS).body(Body::empty());
    }
    if !request.headers().contains_key(FOLLOW) {
        mock.lock().pings += 1;
        let body =
            if request.uri().path() == path::SERVERS { news(mock.lock().pace) } else { LIST.to_owned() };
        return Ok(Response::new(body.into()));
    }
    mock.lock().streams += 1;
    let mode = mock.lock().beats;
    let beat_max = Duration::from_millis(request.headers()[FOLLOW].to_str().unwrap().parse().unwrap());
    let pace = mock.lock().pace.within(beat_max);
    let beats = stream::unfold(mock, move |mock| async move {
        sleep(pace.beat).await;
        lag(&mock).await;
        Some(("\n".to_owned(), mock))
    });
    let lines = stream::iter([news(pace)]).chain(beats).map(Ok::<_, Infallible>);
    match mode {
        BeatMode::Sent => Ok(Response::new(Body::from_stream(lines))),
        BeatMode::Refused => Response::builder().status(StatusCode::TOO_MANY_REQUESTS).body(Body::empty()),
        BeatMode::EndedAfterFirstLine => Ok(Response::new(LIST.into())),
    }
}

fn news(pace: Pace) -> String {
    let news = ServerNews::new(ServerList { is_ready: true, servers: Vec::new() }, pace);
    serde_json::to_string(&news).unwrap() + "\n"
}

/// Request like those for the host's rows.
fn background(within: Duration) -> ServerRequest {
    ServerRequest { within, lane: Lane::Background, ..ServerRequest::own(Method::GET, "/", "") }
}

/// Pool of a host with a lease of 30 s.
struct Pool {
    servers: Arc<Servers>,
    /// In the order in which the host prefers them.
    mocks: Vec<SharedMock>,
    /// Server of the first mock.
    first: Arc<Server>,
    _certificates: Certificates,
}

impl Pool {
    fn new(count: usize, protocol: &str) -> Self {
        let certificates = Certificates::new();
        let files = certificates.server();
        let chain = PemFile::new("certificate", &files.certificate).certificates().unwrap();
        let key = PemFile::new("key", &files.key).private_key().unwrap();
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let mut config = builder.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![protocol.into()];
        let mocks: Vec<_> = (0..count).map(|_| SharedMock::default()).collect();
        let net = MockNet { tls: config.into(), mocks: mocks.clone() };

        let tls = ClientTls::new(TlsSettings { ca: Some(certificates.ca()), ..TlsSettings::default() });
        let dialer = Dialer::new(Arc::new(net), tls.into());
        let joined = (1..=count).map(|port| format!("https://127.0.0.1:{port}").parse().unwrap()).collect();
        let name = NodeName::parse("web7").unwrap();
        let servers = Servers::new(dialer, name, MINUTE / 2, joined, None, certificates.directory());
        let mocks = servers.addresses().iter().map(|it| mocks[usize::from(it.at.port) - 1].clone()).collect();
        Self {
            first: servers.uplink.in_order().remove(0),
            servers: servers.into(),
            mocks,
            _certificates: certificates,
        }
    }

    /// Three servers, of which the first has just sent a beat.
    async fn watched() -> Self {
        let pool = Self::new(3, MULTIPLEXED);
        tokio::spawn(pool.servers.clone().watch());
        sleep(2 * BEAT_INTERVAL + PING_INTERVAL_MIN).await;
        assert_eq!(pool.handshakes(), [1; 3]);
        pool
    }

    /// The same in a cluster of 10,000 hosts.
    async fn of_large_fleet() -> Self {
        Self::of_large_fleet_with(MULTIPLEXED).await
    }

    async fn of_large_fleet_with(protocol: &str) -> Self {
        let pool = Self::new(3, protocol);
        for mock in &pool.mocks {
            mock.lock().pace = Pace::new(10_000, 3);
        }
        tokio::spawn(pool.servers.clone().watch());
        sleep(12 * SLOW_BEAT_INTERVAL + PING_INTERVAL_MIN).await;
        assert!(protocol != MULTIPLEXED || pool.handshakes() == [1; 3], "{:?}", pool.handshakes());
        pool
    }

    fn kill_first(&self) {
        self.mocks[0].lock().refuses_connections = true;
        self.mocks[0].lock().connections.abort_all();
    }

    fn handshakes(&self) -> Vec<usize> {
        self.mocks.iter().map(|mock| mock.lock().handshakes).collect()
    }

    fn delay_all(&self, delay: Duration) {
        for mock in &self.mocks {
            mock.lock().delay = delay;
        }
    }

    fn cut(&self, is_cut: bool) {
        self.delay_all(if is_cut { HUNG } else { Duration::ZERO });
        for mock in &self.mocks {
            mock.lock().is_off = is_cut;
        }
    }

    fn has_longer_timeouts(&self) -> bool {
        self.servers.ask(|uplink, now| uplink.allowed(now, MINUTE)) > MINUTE
    }

    /// Gives a sign of load, as an election does.
    fn expect_load(&self) {
        self.servers
            .uplink
            .report(self.first.id, ServerEvent::Beat { interval: SLOW_BEAT_INTERVAL, has_leader: false });
    }

    fn record_busy(&self) {
        let server = self.first.id;
        let attempt =
            Attempt { server, lane: Lane::Agent, took: Duration::ZERO, outcome: AttemptOutcome::Busy };
        self.servers.uplink.report(server, ServerEvent::Attempted(attempt));
    }

    fn renew(&self, outcome: RenewalOutcome) {
        self.servers.handle(Event::RenewalBegan);
        self.servers.handle(Event::RenewalEnded(outcome));
    }

    /// Waits until the server that the host prefers has this health.
    async fn first_becomes(&self, health: Health, within: Duration) {
        let has_it = async || self.servers.ask(|uplink, _| uplink.health_of(self.first.id)) == Some(health);
        wait::until_true(&format!("the server is {health:?}"), within, has_it).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_silence_of_all_servers_is_noticed_after_two_timeouts() {
    let pool = Pool::watched().await;
    pool.delay_all(HUNG);
    pool.first_becomes(Health::Silent, Duration::from_secs(3)).await;
    wait::until_true("all are silent", PING_TIME, async || pool.servers.are_lost()).await;
}

#[tokio::test(start_paused = true)]
async fn slow_servers_get_no_further_handshakes_and_the_backoff_ends_with_the_overload() {
    let pool = Pool::watched().await;
    pool.delay_all(Duration::from_millis(2_500));
    sleep(2 * MINUTE).await;
    let settled = pool.handshakes();
    assert_eq!(wait::until(5 * MINUTE, async || pool.servers.are_lost().then_some(())).await, None);
    assert_eq!(pool.handshakes(), settled);

    pool.delay_all(Duration::ZERO);
    sleep(2 * MINUTE).await;
    pool.mocks[0].lock().delay = HUNG;
    pool.first_becomes(Health::Silent, Duration::from_secs(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_slows_down_gradually_is_never_left() {
    let pool = Pool::watched().await;
    for seconds in [1.0, 1.7, 3.0, 5.0] {
        pool.delay_all(Duration::from_secs_f64(seconds));
        sleep(MINUTE).await;
    }
    assert_eq!(pool.handshakes(), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_starts_the_backoff_only_if_it_answers_again_in_a_large_fleet() {
    for is_large in [false, true] {
        let pool = if is_large { Pool::of_large_fleet().await } else { Pool::watched().await };
        pool.mocks[0].lock().delay = HUNG;
        sleep(MINUTE / 4).await;
        assert!(!pool.has_longer_timeouts());
        pool.mocks[0].lock().delay = Duration::ZERO;
        pool.first_becomes(Health::Ready, FAILED_INTERVAL).await;
        assert_eq!(pool.has_longer_timeouts(), is_large);
    }
}

#[tokio::test(start_paused = true)]
async fn each_outage_is_noticed_as_soon_as_the_first() {
    let pool = Pool::watched().await;
    for seconds in [12, 4, 25, 12] {
        pool.cut(true);
        let lost = wait::until_true("all are silent", 3 * PING_TIME, async || pool.servers.are_lost());
        tokio::join!(lost, sleep(Duration::from_secs(seconds)));
        pool.cut(false);
        sleep(MINUTE / 4).await;
        assert!(pool.servers.may_have_leader() && !pool.has_longer_timeouts(), "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_a_server_costs_one_handshake_with_the_next_one_and_no_backoff() {
    let pool = Pool::watched().await;
    pool.kill_first();
    sleep(2 * PING_INTERVAL).await;
    assert_eq!(pool.handshakes(), [1, 2, 1]);
    pool.mocks[0].lock().refuses_connections = false;
    pool.first_becomes(Health::Ready, FAILED_INTERVAL).await;
    sleep(2 * PING_INTERVAL).await;
    assert_eq!(pool.handshakes(), [2, 2, 1]);
    assert!(!pool.has_longer_timeouts());
}

#[tokio::test(start_paused = true)]
async fn a_server_without_beats_is_asked_once_in_each_interval() {
    for (beats, pings) in [(BeatMode::Sent, 1), (BeatMode::Refused, 10), (BeatMode::EndedAfterFirstLine, 10)]
    {
        let pool = Pool::new(1, MULTIPLEXED);
        pool.mocks[0].lock().beats = beats;
        tokio::spawn(pool.servers.clone().watch());
        sleep(9 * PING_INTERVAL + PING_INTERVAL / 2).await;
        assert_eq!(pool.mocks[0].lock().pings, pings, "{beats:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_beat_corrects_the_members_that_another_server_has_named() {
    let pool = Pool::watched().await;
    let gone = ServerEntry { name: "gone".into(), http: "".into(), https: "".into(), grpc: "".into() };
    pool.servers.members.send_replace(vec![gone]);
    wait::until_true("no members", 2 * BEAT_INTERVAL, async || pool.servers.members.borrow().is_empty())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_server_with_only_http_1_is_used_also_while_it_accepts_no_new_connection() {
    let pool = Pool::new(1, "http/1.1");
    for _ in 0..4 {
        let answer = pool.servers.send(&ServerRequest::own(Method::GET, "/", "")).await.unwrap();
        assert_eq!(answer.body, LIST);
        pool.mocks[0].lock().refuses_connections = true;
        // The agent offers HTTP/2 again after a minute.
        sleep(2 * MINUTE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_answers_429_stays_in_use_and_no_other_gets_its_requests() {
    let pool = Pool::new(3, MULTIPLEXED);
    pool.mocks[0].lock().is_full = true;
    tokio::spawn(pool.servers.clone().watch());
    sleep(MINUTE).await;
    let answer = pool.servers.send(&ServerRequest::own(Method::GET, "/", "")).await.unwrap();
    assert_eq!(answer.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(pool.handshakes(), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_beats_are_rare_and_a_hung_server_is_noticed_within_seven_seconds() {
    let pool = Pool::of_large_fleet().await;
    assert_eq!(pool.mocks[0].lock().pings, 1);
    assert!(!pool.has_longer_timeouts());
    pool.mocks[0].lock().delay = HUNG;
    pool.first_becomes(Health::Silent, Duration::from_secs(7)).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_host_reconnects_in_its_turn() {
    let pool = Pool::of_large_fleet().await;
    pool.kill_first();
    let request = ServerRequest { lane: Lane::Background, ..ServerRequest::own(Method::GET, "/", "") };
    let began = Instant::now();
    let (answer, ()) = tokio::join!(pool.servers.send(&request), async {
        sleep(TURN.saturating_sub(PING_INTERVAL_MIN)).await;
        assert_eq!(pool.handshakes(), [1; 3]);
    });
    assert_eq!(answer.unwrap().body, LIST);
    assert!(began.elapsed() < TURN + PING_INTERVAL_MIN, "{:?}", began.elapsed());
    sleep(2 * PING_INTERVAL).await;
    assert_eq!(pool.handshakes(), [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_program_or_an_urgent_renewal_waits_for_no_turn_and_ends_the_pause() {
    for lane in [Lane::Programs, Lane::Agent] {
        let pool = Pool::of_large_fleet().await;
        pool.kill_first();
        pool.first_becomes(Health::Silent, PING_INTERVAL).await;
        let began = Instant::now();
        let send = async |lane| {
            pool.servers.send(&ServerRequest { lane, ..ServerRequest::own(Method::GET, "/", "") }).await
        };
        let (paused, urgent) = tokio::join!(biased; send(Lane::Background), send(lane));
        assert!(paused.is_ok() && urgent.is_ok());
        assert!(began.elapsed() < PING_INTERVAL_MIN, "{lane:?}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_server_that_stalls_until_shortly_before_the_turn_keeps_its_host() {
    let pool = Pool::of_large_fleet().await;
    pool.delay_all(Duration::from_secs(3));
    pool.first_becomes(Health::Silent, Duration::from_secs(12)).await;
    pool.first_becomes(Health::Ready, TURN).await;
    sleep(MINUTE).await;
    assert_eq!(pool.handshakes(), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_says_no_leader_while_its_beat_is_overdue_is_pinged_again() {
    let pool = Pool::of_large_fleet().await;
    pool.mocks[1..].iter().for_each(|mock| mock.lock().refuses_connections = true);
    pool.mocks[0].lock().delay = Duration::from_secs(3);
    pool.first_becomes(Health::Silent, Duration::from_secs(12)).await;
    let server = pool.first.id;
    let attempt =
        Attempt { server, lane: Lane::Agent, took: Duration::ZERO, outcome: AttemptOutcome::NoLeader };
    pool.servers.uplink.report(server, ServerEvent::Attempted(attempt));
    pool.first_becomes(Health::Ready, Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_late_request_stays_with_a_server_that_beats() {
    let (short, long) = (PING_INTERVAL_MIN, Duration::from_secs(7));
    for (lane, within, handshakes) in [
        (Lane::Background, short, [1, 1, 1]),
        (Lane::Programs, long, [1, 1, 1]),
        (Lane::Programs, short, [1, 2, 1]),
        (Lane::Agent, long, [1, 2, 1]),
    ] {
        let pool = Pool::of_large_fleet().await;
        pool.mocks[0].lock().ignores_requests = true;
        let request = ServerRequest { within, lane, ..ServerRequest::own(Method::GET, "/", "") };
        assert_eq!(pool.servers.send(&request).await.is_ok(), handshakes[1] == 2);
        assert_eq!(pool.handshakes(), handshakes, "{lane:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_call_leaves_a_hung_server_as_soon_as_in_a_small_one() {
    let pool = Pool::of_large_fleet().await;
    pool.mocks[0].lock().delay = HUNG;
    let began = Instant::now();
    let request = ServerRequest { lane: Lane::Programs, ..ServerRequest::own(Method::GET, "/", "") };
    pool.servers.send(&request).await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 3);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_silence_alone_keeps_no_dead_connection() {
    let pool = Pool::of_large_fleet().await;
    pool.cut(true);
    sleep(Duration::from_secs(15)).await;
    // What has begun to wait for a mock goes on waiting.
    pool.cut(false);
    let is_served = async || pool.servers.send(&ServerRequest::own(Method::GET, "/", "")).await.is_ok();
    wait::until_true("a server answers", Duration::from_secs(8), is_served).await;
    assert!(pool.handshakes()[0] > 1 && !pool.servers.may_be_overloaded());
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_host_waits_for_a_slow_handshake_after_the_loss_of_its_server() {
    let pool = Pool::of_large_fleet().await;
    pool.delay_all(Duration::from_millis(4_500));
    pool.kill_first();
    sleep(MINUTE).await;
    assert_eq!(pool.handshakes(), [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_pause_leaves_time_to_renew_the_lease() {
    let pool = Pool::of_large_fleet().await;
    pool.renew(RenewalOutcome::Renewed);
    // One second before a sixth of the lease is left.
    sleep(Duration::from_secs(24)).await;
    let began = Instant::now();
    pool.kill_first();
    let request = ServerRequest { lane: Lane::Background, ..ServerRequest::own(Method::GET, "/", "") };
    pool.servers.send(&request).await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_host_keeps_its_connection_and_dials_seldom_while_all_servers_are_slow() {
    let pool = Pool::of_large_fleet().await;
    pool.delay_all(Duration::from_secs(25));
    sleep(MINUTE * 3 / 2).await;
    pool.delay_all(Duration::ZERO);
    pool.first_becomes(Health::Ready, Duration::from_secs(15)).await;
    let handshakes = pool.handshakes();
    assert!(handshakes[0] == 1 && handshakes[1] <= 6 && handshakes[2] <= 6, "{handshakes:?}");
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_machine_that_is_off_costs_the_connection_to_a_slow_server_only_once() {
    let pool = Pool::of_large_fleet().await;
    pool.mocks[2].lock().is_off = true;
    pool.expect_load();
    pool.delay_all(Duration::from_secs(15));
    sleep(MINUTE * 3 / 2).await;
    let is_reached =
        pool.servers.uplink.in_order().iter().any(|server| server.multiplexed.current().is_some());
    assert!(is_reached);
    pool.delay_all(Duration::from_secs(8));
    let is_served = async || pool.servers.status().health == Health::Ready;
    wait::until_true("a server is ready", Duration::from_secs(25), is_served).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_late_handshake_with_another_slow_server_replaces_no_connection() {
    let pool = Pool::of_large_fleet().await;
    pool.expect_load();
    pool.mocks[0].lock().delay = Duration::from_secs(25);
    pool.mocks[1].lock().delay = Duration::from_secs(8);
    pool.mocks[2].lock().delay = Duration::from_secs(8);
    pool.first_becomes(Health::Silent, MINUTE).await;
    pool.delay_all(Duration::from_secs(15));
    sleep(MINUTE).await;
    assert!(pool.first.multiplexed.current().is_some());
    assert_eq!(pool.handshakes()[0], 1);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_sign_of_load_lasts_while_all_servers_are_reached_and_silent() {
    for (hung, is_off, lasts) in [(3, false, true), (3, true, false), (1, false, false)] {
        let pool = Pool::of_large_fleet().await;
        pool.expect_load();
        for mock in &pool.mocks[..hung] {
            let mut mock = mock.lock();
            (mock.delay, mock.is_off) = (HUNG, is_off);
        }
        sleep(6 * MINUTE).await;
        assert_eq!(pool.servers.may_be_overloaded(), lasts, "{hung} {is_off}");
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_cut_that_refuses_connections_ends_the_kept_one_despite_a_sign_of_load() {
    let pool = Pool::of_large_fleet().await;
    pool.expect_load();
    pool.delay_all(HUNG);
    for mock in &pool.mocks {
        mock.lock().refuses_connections = true;
    }
    let is_closed = async || pool.first.multiplexed.current().is_none();
    wait::until_true("the connection is closed", Duration::from_secs(16), is_closed).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_cut_that_refuses_connections_is_no_sign_of_load() {
    let pool = Pool::of_large_fleet().await;
    pool.delay_all(HUNG);
    for mock in &pool.mocks {
        mock.lock().refuses_connections = true;
    }
    wait::until_true("all are silent", MINUTE, async || pool.servers.are_lost()).await;
    assert!(!pool.servers.may_be_overloaded());
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_slow_server_is_tried_at_once_when_no_connection_is_left() {
    let pool = Pool::of_large_fleet().await;
    pool.expect_load();
    pool.delay_all(HUNG);
    sleep(MINUTE).await;
    pool.delay_all(Duration::ZERO);
    pool.kill_first();
    let is_served = async || pool.servers.status().health == Health::Ready;
    wait::until_true("a server is ready", 3 * OUTAGE_INTERVAL, is_served).await;
}

#[tokio::test(start_paused = true)]
async fn an_urgent_renewal_leaves_the_kept_connection_of_a_server_that_stays_hung() {
    let pool = Pool::of_large_fleet().await;
    pool.expect_load();
    pool.delay_all(HUNG);
    sleep(MINUTE).await;
    pool.mocks[1].lock().delay = Duration::ZERO;
    pool.renew(RenewalOutcome::Failed);
    pool.renew(RenewalOutcome::Failed);
    wait::until_true("a server is ready", 20 * PING_INTERVAL, async || {
        pool.servers.status().health == Health::Ready
    })
    .await;
    assert!(pool.servers.send(&ServerRequest::own(Method::GET, "/", "")).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_server_whose_beats_are_all_too_late_gets_no_request_twice() {
    let pool = Pool::of_large_fleet().await;
    // With the longest backoff, a beat may be 5.6 s late.
    pool.delay_all(Duration::from_secs(7));
    sleep(MINUTE).await;
    for _ in 0..20 {
        assert_eq!(pool.servers.send(&background(PING_INTERVAL)).await.unwrap().body, LIST);
    }
    let own = pool.mocks[0].lock();
    assert_eq!([own.handshakes, own.streams, own.pings], [1, 1, 21]);
}

#[tokio::test(start_paused = true)]
async fn in_a_large_fleet_a_background_request_leaves_a_hung_server_in_the_hosts_turn() {
    for (protocol, is_busy, seconds) in
        [(MULTIPLEXED, false, 10), (MULTIPLEXED, true, 14), ("http/1.1", false, 7)]
    {
        let pool = Pool::of_large_fleet_with(protocol).await;
        if is_busy {
            pool.record_busy();
        }
        pool.mocks[0].lock().delay = HUNG;
        let began = Instant::now();
        assert_eq!(pool.servers.send(&background(5 * MINUTE)).await.unwrap().body, LIST);
        assert!(
            began.elapsed() < Duration::from_secs(seconds),
            "{protocol} {is_busy}: {:?}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_background_request_waits_at_most_a_lease_longer_while_all_servers_are_silent() {
    let pool = Pool::of_large_fleet().await;
    pool.record_busy();
    pool.delay_all(HUNG);
    let began = Instant::now();
    let (outcome, _) =
        pool.servers.try_at(&pool.first, &background(PING_INTERVAL), &pool.servers.for_agent).await;
    assert!(outcome.is_err() && pool.servers.ask(crate::uplink::Uplink::are_others_as_slow));
    assert_eq!(began.elapsed().as_secs(), 31);
}
