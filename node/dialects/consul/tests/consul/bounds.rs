//! Tests of the limits of the HTTP APIs, of waits and of watches, from a client's view. Requests within a
//! limit succeed, and others get the specified error. `native/bounds.rs` tests the limits of the native API.
//!
//! Time is paused and advances to the next timer when all tasks wait, so a wait of ten minutes takes no time.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use axum::{Router, body::Body};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use spine_core::{
    Applied, CheckDefinition, CheckId, CheckKind, Command, Delete, Dialect, ExistingChecks, Guard, Index,
    InstanceId, KeyRange, NodeDefinition, NodeName, Put, Register, Renewal, Renewed, Repeat, Service,
    ServiceName, State, Status, Thresholds, Topic, WallTime, Weights, limits::VALUE_BYTES_MAX,
};
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error, NodeStatus, Read, Registry, access::AccessControl, hub::Hub,
    limits, local::Local,
};
use tokio::{sync::watch, time::Instant};
use tower::ServiceExt;

struct TestHost;

impl spine_consul::Host for TestHost {
    fn metrics(&self) -> String {
        String::new()
    }

    fn metric_values(&self) -> Vec<spine_consul::Metric> {
        Vec::new()
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn random_bits(&self) -> u128 {
        0
    }
}

fn local() -> Arc<Local> {
    Arc::new(Local::new(NodeName::parse("n1").unwrap()))
}

fn router(registry: Arc<dyn Registry>) -> Router {
    let settings = spine_consul::Settings {
        datacenter: "dc1".into(),
        node: NodeName::parse("n1").unwrap(),
        default_service_ttl: HeartbeatTtl::Off,
        version: "0".into(),
        host: Arc::new(TestHost),
    };
    spine_consul::router(registry, settings)
}

struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Reply {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

async fn send(router: &Router, request: Request<Body>) -> Reply {
    let response = router.clone().oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    Reply { status: parts.status, headers: parts.headers, body: body.collect().await.unwrap().to_bytes() }
}

async fn get(router: &Router, path: &str) -> Reply {
    send(router, Request::get(path).body(Body::empty()).unwrap()).await
}

async fn put(router: &Router, path: &str, body: impl Into<Body>) -> Reply {
    send(router, Request::put(path).body(body.into()).unwrap()).await
}

async fn change(local: &Local, command: Command) -> Index {
    let cx = Context::new(Dialect::Internal);
    let applied = local.propose(&cx, command).await.unwrap();
    applied.result.unwrap();
    applied.index
}

fn key(name: String) -> Command {
    Command::Put(Put {
        key: name.into(),
        value: "1".into(),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Skip,
    })
}

/// Creates a body without a known length, in pieces of `piece` bytes, and a counter of the bytes that were
/// read.
fn streamed(bytes: usize, piece: usize) -> (Body, Arc<AtomicUsize>) {
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = taken.clone();
    let pieces = stream::iter((0..bytes).step_by(piece)).map(move |at| {
        let piece = piece.min(bytes - at);
        counter.fetch_add(piece, Ordering::Relaxed);
        Ok::<_, io::Error>(Bytes::from(vec![b'x'; piece]))
    });
    (Body::from_stream(pieces), taken)
}

#[tokio::test]
async fn the_size_of_a_body_is_limited() {
    let router = router(local());
    let largest = "x".repeat(limits::BODY_BYTES_MAX);
    assert_eq!(put(&router, "/v1/kv/a", largest.clone()).await.text(), "true");
    let refused = put(&router, "/v1/kv/b", largest + "x").await;
    assert_eq!(refused.status, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(refused.text(), "Request body(524289 bytes) too large, max size: 524288 bytes");
    assert_eq!(get(&router, "/v1/kv/b").await.status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_body_somewhat_too_large_is_read_completely() {
    const PIECE: usize = 64 << 10;
    let router = router(local());
    let drained = spine_consul::limits::BODY_DRAINED_TIMES * limits::BODY_BYTES_MAX;
    for (sent, read) in [(drained, drained), (2 * drained, drained + PIECE)] {
        let (body, taken) = streamed(sent, PIECE);
        let refused = put(&router, "/v1/kv/a", body).await;
        assert_eq!(refused.status, StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!(taken.load(Ordering::Relaxed), read, "of {sent}");
    }
}

#[tokio::test]
async fn a_body_in_hex_can_contain_the_largest_value() {
    let router = router(local());
    let value = "61".repeat(VALUE_BYTES_MAX);
    let padded = |bytes: usize| {
        let json = format!("{{\"Value\":\"{value}\"}}");
        let spaces = " ".repeat(bytes - json.len());
        json + &spaces
    };
    let largest = padded(spine_consul::limits::HEX_BODY_BYTES_MAX);
    assert_eq!(put(&router, "/hex/v1/kv/a", largest).await.text(), "true");
    assert_eq!(get(&router, "/v1/kv/a?raw").await.body.len(), VALUE_BYTES_MAX);
    let refused = put(&router, "/hex/v1/kv/b", padded(spine_consul::limits::HEX_BODY_BYTES_MAX + 1)).await;
    assert_eq!(refused.status, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(refused.text(), "Request body(1048641 bytes) too large, max size: 1048640 bytes");
}

/// The pauses between the pieces are short, so only the time limit for the whole body can end the request.
#[tokio::test(start_paused = true)]
async fn a_slow_body_times_out() {
    let router = router(local());
    let trickle = |pieces: u32| {
        let pieces = stream::iter(0..pieces).then(async |_| {
            tokio::time::sleep(limits::BODY_TIME_MAX / 10).await;
            Ok::<_, io::Error>(Bytes::from_static(b"x"))
        });
        Body::from_stream(pieces)
    };
    let began = Instant::now();
    assert_eq!(put(&router, "/v1/kv/a", trickle(9)).await.text(), "true");
    assert_eq!(began.elapsed(), limits::BODY_TIME_MAX / 10 * 9);
    let began = Instant::now();
    let refused = put(&router, "/v1/kv/b", trickle(100)).await;
    assert_eq!(began.elapsed(), limits::BODY_TIME_MAX);
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
    assert_eq!(refused.text(), "Request body could not be read: it took too long");
}

#[tokio::test]
async fn long_responses_are_compressed() {
    let router = router(local());
    for (bytes, packed) in
        [(spine_consul::limits::GZIP_BYTES_MIN, false), (spine_consul::limits::GZIP_BYTES_MIN + 1, true)]
    {
        put(&router, "/v1/kv/a", "x".repeat(bytes)).await;
        let request = Request::get("/v1/kv/a?raw").header("accept-encoding", "gzip");
        let reply = send(&router, request.body(Body::empty()).unwrap()).await;
        assert_eq!(reply.headers.contains_key("content-encoding"), packed, "{bytes}");
        assert_eq!(reply.body.len() < bytes, packed);
    }
}

/// Registry with a fault.
pub(crate) struct Faulty(pub(crate) Arc<Local>, pub(crate) Fault);

pub(crate) enum Fault {
    /// The disk doesn't respond: a proposal has no result before its deadline.
    Stalled,
    /// The leader is lost after the first write.
    LosesLeader,
    /// The same, and the answer to that write is lost with it.
    LosesAnswer,
}

#[async_trait]
impl Registry for Faulty {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        if let Fault::Stalled = self.1 {
            tokio::time::sleep_until(cx.deadline).await;
        } else {
            let applied = self.0.propose(cx, command).await?;
            self.0.set_leaderless(true);
            if let Fault::LosesLeader = self.1 {
                return Ok(applied);
            }
        }
        Err(Error::Unknown("no answer in time".into()))
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.0.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        let Fault::Stalled = self.1 else { return self.0.view(cx).await };
        tokio::time::sleep_until(cx.deadline).await;
        Err(Error::NoLeader)
    }

    fn hub(&self) -> &Hub {
        self.0.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.0.access()
    }

    fn status(&self) -> NodeStatus {
        self.0.status()
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.0.ready()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.0.admin(cx, command).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_does_not_block_is_answered_within_its_deadline() {
    let router = router(Arc::new(Faulty(local(), Fault::Stalled)));
    let began = Instant::now();
    let written = put(&router, "/v1/kv/a", "1").await;
    assert_eq!(began.elapsed(), limits::REQUEST_DEADLINE);
    assert_eq!(written.status, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(written.text(), "outcome unknown: no answer in time");
    assert_eq!(written.headers["x-spine-outcome"], "unknown");
    let began = Instant::now();
    assert_eq!(get(&router, "/v1/kv/a").await.text(), "No cluster leader");
    assert_eq!(began.elapsed(), limits::REQUEST_DEADLINE);
}

/// Range of an actual wait. Waits are extended by up to 1/16, in whole milliseconds.
fn spread(wait: Duration) -> Range<Duration> {
    wait..wait + wait / 16 + Duration::from_millis(2)
}

#[tokio::test(start_paused = true)]
async fn the_wait_of_a_blocking_query_is_limited() {
    let local = local();
    let router = router(local.clone());
    let index = change(&local, key("a".into())).await;
    let waits = [
        ("", spine_consul::limits::WAIT_DEFAULT),
        ("&wait=0s", spine_consul::limits::WAIT_DEFAULT),
        ("&wait=10m", spine_consul::limits::WAIT_MAX),
        ("&wait=601s", spine_consul::limits::WAIT_MAX),
        ("&wait=1000h", spine_consul::limits::WAIT_MAX),
    ];
    for (wait, bound) in waits {
        let began = Instant::now();
        let reply = get(&router, &format!("/v1/kv/a?index={index}{wait}")).await;
        assert_eq!(reply.status, StatusCode::OK);
        assert!(spread(bound).contains(&began.elapsed()), "{wait}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_of_a_blocking_query_by_hash_is_limited() {
    let local = local();
    let router = router(local.clone());
    register(&local, "web", "web-1").await;
    let path = "/v1/agent/service/web-1";
    let hash = get(&router, path).await.headers["x-consul-contenthash"].clone();
    let hash = hash.to_str().unwrap();
    for (wait, bound) in
        [("", spine_consul::limits::WAIT_DEFAULT), ("&wait=1000h", spine_consul::limits::WAIT_MAX)]
    {
        let began = Instant::now();
        let reply = get(&router, &format!("{path}?hash={hash}{wait}")).await;
        assert_eq!(reply.status, StatusCode::OK);
        assert!(spread(bound).contains(&began.elapsed()), "{wait}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn the_number_of_waiting_requests_is_limited() {
    let local = local();
    let router = router(local.clone());
    let index = change(&local, key("a".into())).await;
    let hub = local.hub();
    let mut parked: Vec<_> = (1..limits::WAITERS_MAX).map(|_| hub.enroll(&[Topic::Nodes]).unwrap()).collect();
    let blocking = format!("/v1/kv/a?index={index}&wait=1s");
    assert_eq!(get(&router, &blocking).await.status, StatusCode::OK, "the last place");
    parked.push(hub.enroll(&[Topic::Nodes]).unwrap());
    let refused = get(&router, &blocking).await;
    assert_eq!(refused.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(refused.text(), "too many waiting requests: at most 100000 at once");
    // Requests that don't wait still succeed, and a slot that was given up can be used again.
    assert_eq!(get(&router, "/v1/kv/a").await.status, StatusCode::OK);
    parked.pop();
    assert_eq!(get(&router, &blocking).await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_batch_of_a_watch_is_limited_but_never_splits_a_request() {
    let local = local();
    let begin = local.hub().newest().index();
    let keys = limits::WATCH_BATCH_EVENTS + 100;
    for n in 0..keys {
        change(&local, key(n.to_string())).await;
    }
    let deleted =
        change(&local, Command::Delete(Delete { range: KeyRange::all(), guard: Guard::Always })).await;
    let mut cursor = local.watch(vec![Topic::Keys(KeyRange::all())], begin);
    let first = cursor.next(None).await.unwrap();
    assert_eq!(first.events.len(), limits::WATCH_BATCH_EVENTS);
    assert_eq!(first.through.0, begin.0 + limits::WATCH_BATCH_EVENTS as u64);
    // The next batch has room for the first of the deletions, and so contains all of them.
    let second = cursor.next(None).await.unwrap();
    assert_eq!(second.events.len(), 100 + keys);
    assert_eq!(second.through, deleted);
}

#[tokio::test]
async fn the_number_of_remembered_cached_reads_is_limited() {
    let router = router(local());
    let asked = async |n: usize| {
        let reply = get(&router, &format!("/v1/health/service/s{n}?cached")).await;
        reply.headers["x-cache"].to_str().unwrap().to_owned()
    };
    for n in 0..spine_consul::limits::CACHED_READS_MAX {
        assert_eq!(asked(n).await, "MISS");
    }
    assert_eq!(asked(0).await, "HIT", "all of them are remembered");
    assert_eq!(asked(spine_consul::limits::CACHED_READS_MAX).await, "MISS");
    assert_eq!(asked(0).await, "MISS", "it began anew");
}

/// Lists nodes with a filter. Returns the error if it is rejected.
async fn filter(router: &Router, filter: &str) -> Result<(), String> {
    let escaped = percent_encode(filter.as_bytes(), NON_ALPHANUMERIC);
    let reply = get(router, &format!("/v1/catalog/nodes?filter={escaped}")).await;
    if reply.status == StatusCode::OK {
        return Ok(());
    }
    assert_eq!(reply.status, StatusCode::BAD_REQUEST);
    let said = reply.text().strip_prefix("Failed to create boolean expression evaluator: ");
    Err(said.unwrap().to_owned())
}

#[tokio::test]
async fn filters_are_limited() {
    let router = router(local());
    let refused = |text: &str| Err(text.to_owned());

    let long = |bytes: usize| format!("Node == `{}`", "x".repeat(bytes - "Node == ``".len()));
    assert_eq!(filter(&router, &long(spine_consul::limits::FILTER_BYTES_MAX)).await, Ok(()));
    assert_eq!(
        filter(&router, &long(spine_consul::limits::FILTER_BYTES_MAX + 1)).await,
        refused("the expression is 8193 bytes long, at most 8192 are allowed")
    );

    let nested = |depth: usize| format!("{}Node == a{}", "(".repeat(depth), ")".repeat(depth));
    let negated = |depth: usize| format!("{}Node == a", "not ".repeat(depth));
    for deep in [&nested as &(dyn Fn(usize) -> String + Sync), &negated] {
        assert_eq!(filter(&router, &deep(spine_consul::limits::FILTER_DEPTH_MAX)).await, Ok(()));
        assert_eq!(
            filter(&router, &deep(spine_consul::limits::FILTER_DEPTH_MAX + 1)).await,
            refused("the expression nests deeper than 64")
        );
    }

    let regexes = |count: usize| vec!["Node matches x"; count].join(" or ");
    assert_eq!(filter(&router, &regexes(spine_consul::limits::FILTER_REGEXES_MAX)).await, Ok(()));
    assert_eq!(
        filter(&router, &regexes(spine_consul::limits::FILTER_REGEXES_MAX + 1)).await,
        refused("more than 16 regular expressions")
    );

    // A short expression that compiles to a large automaton.
    assert_eq!(filter(&router, "Node matches `x{1000}`").await, Ok(()));
    assert_eq!(filter(&router, r"Node matches `^x-(\w{1,20})$`").await, Ok(()));
    for (regex, reason) in [
        ("x{1000}{100}", "with its repetitions written out".to_owned()),
        (r"(?i)\p{Any}\p{Any}", "ignores case in classes".to_owned()),
        (r"\pL{100}", format!("larger than {} bytes", spine_core::limits::REGEX_COMPILED_BYTES_MAX)),
    ] {
        let said = filter(&router, &format!("Node matches `{regex}`")).await.unwrap_err();
        assert!(said.contains(&reason), "{said}");
    }

    let each = spine_consul::limits::FILTER_CLASSES_MAX / 8;
    let classes = |count: usize| {
        let regexes = (0..count).map(|number| format!(r"Node matches `{number}\w{{{each}}}`"));
        regexes.collect::<Vec<_>>().join(" or ")
    };
    assert_eq!(filter(&router, &classes(8)).await, Ok(()));
    let said = filter(&router, &classes(9)).await.unwrap_err();
    assert!(said.starts_with("the regular expressions have more than 128 classes"), "{said}");
}

#[tokio::test]
async fn a_filter_that_takes_too_many_steps_gives_no_partial_list() {
    const PARTS: usize = 8_000;
    const OUTPUT_BYTES: usize = 4_000;
    let router = router(local());
    let put = async |path: String, body: String| {
        let request = Request::put(path).body(Body::from(body));
        let response = router.clone().oneshot(request.unwrap()).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
    };
    let fitting = spine_consul::limits::FILTER_STEPS_MAX / (PARTS * OUTPUT_BYTES);
    for number in 0..=fitting {
        let check = format!(r#"{{"CheckID": "c{number}", "Output": "{}"}}"#, "o".repeat(OUTPUT_BYTES));
        let body = format!(r#"{{"Node": "n1", "Address": "10.0.0.1", "Check": {check}}}"#);
        put("/v1/catalog/register".into(), body).await;
        for path in ["/v1/health/state/any", "/v1/health/node/n1", "/v1/agent/checks"] {
            let reply = get(&router, &format!("{path}?filter=Output+not+matches+%22x%7B{PARTS}%7D%22")).await;
            if number < fitting {
                assert_eq!(reply.text().matches("\"CheckID\"").count(), number + 1, "{path}");
            } else {
                assert_eq!(reply.status, StatusCode::BAD_REQUEST, "{path}");
                assert!(reply.text().starts_with("the filter takes more than 268435456 steps"));
            }
        }
    }
}

async fn register(local: &Local, service: &str, instance: &str) {
    let id = InstanceId::parse(instance).unwrap();
    let service = Service {
        id: id.clone(),
        name: ServiceName::parse(service).unwrap(),
        kind: "".into(),
        tags: Vec::new(),
        address: "10.0.0.1".into(),
        tagged_addresses: [].into(),
        port: 80,
        socket_path: "".into(),
        meta: [].into(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    let check = CheckDefinition {
        id: CheckId::parse(&format!("service:{instance}")).unwrap(),
        name: "alive".into(),
        notes: "".into(),
        service: Some(id),
        status: Some(Status::Passing),
        output: "".into(),
        kind: CheckKind::External,
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    let register = Register {
        node: NodeName::parse("n1").unwrap(),
        node_update: Some(NodeDefinition { address: "127.0.0.1".into(), ..NodeDefinition::default() }),
        service: Some(service),
        checks: vec![check],
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    change(local, Command::Register(Box::new(register))).await;
}
