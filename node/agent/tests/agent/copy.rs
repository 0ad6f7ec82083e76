//! Lookups that an agent answers from its copy: they equal a server's, and their lag is bounded.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use axum::body::Body;
use clap::{Args, Command, FromArgMatches};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::Name,
};
use http::Request;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use serde_json::{Value, json};
use spine_agent::{Agent, limits::AGENT_COPY_DELAY_MAX};
use spine_client::Client;
use spine_consul::host::BEAT_INTERVAL;
use spine_fixtures::{certificates::Certificates, wait};
use spine_replica::{
    World,
    world::net::{Listener, Net, OsNet, Stream},
};
use spine_server::{
    config::{HostPort, Options, OrOff},
    server::Server,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    sync::{Notify, mpsc},
    time::{Instant, interval, sleep_until, timeout},
};

use crate::support::{PATIENCE, REGISTER, Response, ask, dev_server, http, put, settings_joining};

/// Greatest lag while the beats have their usual interval.
const LAG_MAX: Duration = BEAT_INTERVAL.saturating_add(AGENT_COPY_DELAY_MAX);
const STALE: &str = "/v1/health/service/web?stale";

/// Fault of the network between the agent and its server.
#[derive(Clone, Copy, Debug, Default)]
enum Fault {
    #[default]
    None,
    /// Nothing reaches the agent.
    Deaf,
    /// Nothing reaches the server.
    Mute,
    /// The server's bytes wait ever longer since this time, but never so long that it seems silent.
    Backlog(Instant),
}

#[derive(Debug, Default)]
struct Wires {
    fault: Arc<Mutex<Fault>>,
    /// Closes the open connections.
    cut: Arc<Notify>,
}

#[async_trait]
impl Net for Wires {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        OsNet.listen(address).await
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let (from_server, to_server) = tokio::io::split(OsNet.connect(address).await?);
        let (near, far) = tokio::io::duplex(64 << 10);
        let (from_agent, to_agent) = tokio::io::split(far);
        let (fault, cut) = (self.fault.clone(), self.cut.clone().notified_owned());
        tokio::spawn(async move {
            let fault = || *fault.lock().unwrap();
            let up =
                carry(from_agent, to_server, || (!matches!(fault(), Fault::Mute)).then_some(Duration::ZERO));
            let down = carry(from_server, to_agent, || match fault() {
                Fault::Deaf => None,
                Fault::Backlog(since) => Some(since.elapsed().mul_f64(0.8)),
                Fault::None | Fault::Mute => Some(Duration::ZERO),
            });
            tokio::select! {
                () = up => {}
                () = down => {}
                () = cut => {}
            }
        });
        Ok(Box::new(near))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        OsNet.resolve(host, port).await
    }
}

/// Copies bytes with a delay. Without one, they are lost.
async fn carry(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    delay: impl Fn() -> Option<Duration>,
) {
    let (queue, mut queued) = mpsc::channel(1 << 16);
    let read = async move {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if let Some(delay) = delay() {
                let _ = queue.send((Instant::now() + delay, buffer[..length].to_vec())).await;
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = queued.recv().await {
            sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(read, write);
}

/// A server, and an agent that reaches it with TLS.
struct Pair {
    server: Server,
    agent: Agent,
    wires: Arc<Wires>,
    certificates: Certificates,
    _data: TempDir,
}

async fn server(certificates: &Certificates, https_port: u16, flags: &[&str]) -> Server {
    let line = Options::augment_args(Command::new("dev")).get_matches_from(["dev"].iter().chain(flags));
    let (files, on) = (certificates.server(), |port| Some(OrOff::On(HostPort::new("127.0.0.1", port))));
    dev_server(Options {
        https_addr: on(https_port),
        dns_addrs: on(0).map(|at| vec![at]),
        tls_cert: Some(files.certificate),
        tls_key: Some(files.key),
        ..Options::from_arg_matches(&line).unwrap()
    })
    .await
}

impl Pair {
    async fn start(flags: &[&str]) -> Self {
        let certificates = Certificates::new();
        Box::pin(Self::around(server(&certificates, 0, &[]).await, certificates, flags)).await
    }

    async fn around(server: Server, certificates: Certificates, flags: &[&str]) -> Self {
        let (data, wires, ca) = (tempfile::tempdir().unwrap(), Arc::<Wires>::default(), certificates.ca());
        let flags = [&["--tls-ca", ca.to_str().unwrap(), "--grpc-addr", "off"], flags].concat();
        let join = format!("https://{}", server.locations().https.unwrap());
        let settings = settings_joining(data.path(), "web7", &join, &flags);
        let agent = Agent::start(settings, World { net: wires.clone(), ..World::real() }).await.unwrap();
        Self { server, agent, wires, certificates, _data: data }
    }

    fn local(&self) -> SocketAddr {
        self.agent.http.unwrap()
    }

    fn set(&self, fault: Fault) {
        *self.wires.fault.lock().unwrap() = fault;
    }

    async fn status(&self) -> Value {
        get(self.local(), "/v1/spine/agent/copy").await.json()
    }

    /// Repeats a read until the copy answers it.
    async fn copied(&self, path: &str) -> Response {
        let copied = wait::until(PATIENCE, async || Some(get(self.local(), path).await).filter(is_from_copy));
        copied.await.unwrap_or_else(|| panic!("the copy never answers {path}"))
    }

    /// Asks the agent's DNS, and tells whether the copy has answered.
    async fn resolve(&self, question: &str) -> (Vec<String>, bool) {
        let before = self.status().await["DNSAnswers"].clone();
        let records = resolve(self.agent.dns.unwrap(), question).await;
        (records, self.status().await["DNSAnswers"] != before)
    }

    async fn resolve_copied(&self, question: &str) -> Vec<String> {
        let copied = wait::until(PATIENCE, async || Some(self.resolve(question).await).filter(|it| it.1));
        copied.await.unwrap_or_else(|| panic!("the copy never answers {question}")).0
    }

    /// Registers the one instance of `web` at the server.
    async fn set_port(&self, port: usize) {
        let body = json!({"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": port}});
        put(http(&self.server), "/v1/catalog/register", &body.to_string()).await;
    }
}

async fn get(address: SocketAddr, path: &str) -> Response {
    ask(address, &format!("GET {path}"), "").await
}

fn is_from_copy(response: &Response) -> bool {
    response.header("x-spine-copy-age").is_some()
}

fn index(response: &Response) -> u64 {
    response.header("x-consul-index").unwrap().parse().unwrap()
}

fn port(response: &Response) -> usize {
    response.json()[0]["Service"]["Port"].as_u64().unwrap().try_into().unwrap()
}

/// Header and sorted records of the response to a question such as `A web.service.consul`.
async fn resolve(address: SocketAddr, question: &str) -> Vec<String> {
    let (kind, name) = question.split_once(' ').unwrap();
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind.parse().unwrap()));
    message.set_edns(Edns::new().set_max_payload(1_232).clone());
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(&message.to_vec().unwrap(), address).await.unwrap();
    let mut buffer = [0; 4_096];
    let length = timeout(PATIENCE, client.recv(&mut buffer)).await.unwrap().unwrap();
    let response = Message::from_vec(&buffer[..length]).unwrap();
    let mut lines: Vec<_> =
        response.answers.iter().chain(&response.additionals).map(ToString::to_string).collect();
    lines.sort();
    lines.push(format!("{:?}, {} authorities", response.metadata, response.authorities.len()));
    lines
}

/// Sends a request whose bodies are no text.
async fn transfer(address: SocketAddr, request: http::request::Builder, body: Vec<u8>) -> Vec<u8> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(request.header("host", "spine").body(Body::from(body)).unwrap());
    let (head, body) = response.await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    assert!(head.status.is_success(), "{body:?}");
    body.into()
}

#[derive(Clone, Debug)]
enum Step {
    Register {
        node: u8,
        id: u8,
        variant: u8,
    },
    Deregister {
        node: u8,
        id: u8,
    },
    RemoveNode(u8),
    /// Lets all instances of `farm` pass, until their checks expire.
    MassFailure,
    ReleaseHold,
    SetRules(&'static str),
    Save,
    Restore,
    LoseConnections,
}

const RULES: [&str; 4] = [
    r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#,
    r#"service_prefix "" { policy = "read" } node "n1" { policy = "read" }"#,
    r#"service "web" { policy = "write" } node_prefix "n" { policy = "read" }"#,
    r#"node_prefix "" { policy = "read" }"#,
];
const FARM: usize = 22;

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (0..3_u8, 0..3_u8, any::<u8>()).prop_map(|(node, id, variant)| Step::Register { node, id, variant }),
        2 => (0..3_u8, 0..3_u8).prop_map(|(node, id)| Step::Deregister { node, id }),
        1 => (0..3_u8).prop_map(Step::RemoveNode),
        1 => Just(Step::MassFailure),
        1 => Just(Step::ReleaseHold),
        3 => prop::sample::select(&RULES[..]).prop_map(Step::SetRules),
        1 => Just(Step::Save),
        1 => Just(Step::Restore),
        1 => Just(Step::LoseConnections),
    ]
}

/// Cluster in the mode `all`. The rules of the token `narrow` change.
struct Play {
    pair: Pair,
    root: String,
    narrow: String,
    policy: String,
    operator: Client,
    saved: Vec<u8>,
}

impl Play {
    async fn start(has_default_token: bool) -> Self {
        let certificates = Certificates::new();
        let server = server(&certificates, 0, &["--governance", "all"]).await;
        let create = async |path: &str, body: Value, field: &str| {
            let created = ask(http(&server), &format!("PUT /v1/acl/{path}"), &body.to_string()).await;
            created.json()[field].as_str().unwrap().to_owned()
        };
        let root = create("bootstrap", json!({}), "SecretID").await;
        let policy =
            create(&format!("policy?token={root}"), json!({"Name": "p", "Rules": RULES[0]}), "ID").await;
        let narrow =
            create(&format!("token?token={root}"), json!({"Policies": [{"Name": "p"}]}), "SecretID").await;
        let operator = Client::builder(&server.locations().grpc.unwrap().to_string());
        let operator = operator.token(&root).deadline(PATIENCE).build().unwrap();
        let flags = ["--token", &root, "--default-token", &narrow];
        let pair = Pair::around(server, certificates, &flags[..if has_default_token { 4 } else { 2 }]).await;
        let play = Self { pair, root, narrow, policy, operator, saved: Vec::new() };
        for id in 0..FARM {
            let body = json!({"Name": "farm", "ID": format!("f{id}"), "Check": {"TTL": "1s"}});
            play.put("agent/service/register", &body).await;
        }
        play
    }

    async fn put(&self, path: &str, body: &Value) {
        put(http(&self.pair.server), &format!("/v1/{path}?token={}", self.root), &body.to_string()).await;
    }

    async fn run(&mut self, step: &Step) {
        let (server, snapshot) = (http(&self.pair.server), format!("/v1/snapshot?token={}", self.root));
        match *step {
            Step::Register { node, id, variant } => {
                let pick = |among: &[&'static str], by: u8| among[usize::from(variant / by) % among.len()];
                let body = json!({
                    "Node": format!("n{node}"),
                    "Address": format!("10.0.{node}.{}", variant % 2),
                    "NodeMeta": {"zone": pick(&["a", "b"], 2)},
                    "Service": {
                        "Service": pick(&["web", "web", "Web", "db"], 4),
                        "ID": format!("i{id}"),
                        "Address": pick(&["", "10.1.0.1", "10.1.0.2", "fd00::1", ""], 3),
                        "Port": variant,
                        "Tags": [pick(&["blue", "green"], 16)],
                    },
                    "Check": {
                        "CheckID": format!("c{id}"),
                        "Name": "alive",
                        "ServiceID": format!("i{id}"),
                        "Status": pick(&["passing", "passing", "warning", "critical"], 32),
                    },
                });
                self.put("catalog/register", &body).await;
            }
            Step::Deregister { node, id } => {
                let body = json!({"Node": format!("n{node}"), "ServiceID": format!("i{id}")});
                self.put("catalog/deregister", &body).await;
            }
            Step::RemoveNode(node) => {
                self.put("catalog/deregister", &json!({"Node": format!("n{node}")})).await;
            }
            Step::MassFailure => {
                for id in 0..FARM {
                    self.put(&format!("agent/check/pass/service:f{id}"), &Value::Null).await;
                }
                let is_held = async || self.operator.health.hold().await.unwrap().suspects.is_some();
                wait::until_true("the failure is held", PATIENCE, is_held).await;
            }
            // There may be none.
            Step::ReleaseHold => drop(self.operator.health.release_hold().await),
            Step::SetRules(rules) => {
                self.put(&format!("acl/policy/{}", self.policy), &json!({"Name": "p", "Rules": rules})).await;
            }
            Step::Save => self.saved = transfer(server, Request::get(snapshot), Vec::new()).await,
            Step::Restore => drop(transfer(server, Request::put(snapshot), self.saved.clone()).await),
            Step::LoseConnections => self.pair.wires.cut.notify_waiters(),
        }
    }

    /// Makes the agent's next answer from its copy a settled one.
    async fn write_through_agent(&self) {
        let line = format!("PUT /v1/catalog/deregister?token={}", self.root);
        let is_done = async || ask(self.pair.local(), &line, r#"{"Node": "none"}"#).await.status == 200;
        wait::until_true("a write passes the agent", PATIENCE, is_done).await;
    }

    /// Compares the copy's answer with the server's, at a time when the server's doesn't change by itself.
    async fn compare(&self, path: &str, history: &[Step]) {
        let shown = |response: Response| {
            let headers = [
                "x-consul-index",
                "x-consul-knownleader",
                "x-consul-effective-consistency",
                "x-consul-results-filtered-by-acls",
                "x-consul-default-acl-policy",
                "content-type",
            ];
            (response.status, headers.map(|name| response.header(name).map(str::to_owned)), response.body)
        };
        loop {
            let expected = shown(get(http(&self.pair.server), path).await);
            self.write_through_agent().await;
            let copied = shown(self.pair.copied(path).await);
            if shown(get(http(&self.pair.server), path).await) == expected {
                return assert_eq!(copied, expected, "{path} after {history:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_settled_answer_of_the_copy_equals_the_servers_after_any_history() {
    let mut play = Box::pin(Play::start(true)).await;
    let mut runner = TestRunner::deterministic();
    let mut batches: Vec<_> = (0..12)
        .map(|_| prop::collection::vec(step(), 1..6).new_tree(&mut runner).unwrap().current())
        .collect();
    // Each kind of step is seen, whatever the generator gives.
    batches.insert(0, vec![Step::Save]);
    batches.insert(3, vec![Step::MassFailure]);
    batches.insert(4, vec![Step::ReleaseHold]);
    batches.insert(9, vec![Step::LoseConnections, Step::SetRules(RULES[1])]);
    batches.insert(12, vec![Step::Restore]);
    let (mut history, mut holds, mut resolved) = (Vec::new(), 0, 0);
    for batch in batches {
        for step in batch {
            play.run(&step).await;
            history.push(step);
        }
        holds += usize::from(play.operator.health.hold().await.unwrap().suspects.is_some());
        for (request, token) in [
            ("health/service/web?", &*play.root),
            ("health/service/WEB?pretty&passing&", &play.narrow),
            ("health/service/web?filter=Service.Port!=0&node-meta=zone:a&", &play.narrow),
            ("catalog/service/web?tag=Blue&", &play.narrow),
            ("health/service/farm?passing&", &play.narrow),
            ("catalog/service/db?", &play.root),
            ("health/service/web?", "anonymous"),
        ] {
            play.compare(&format!("/v1/{request}stale&token={token}"), &history).await;
        }
        for question in ["A web.service.consul", "AAAA web.service.consul", "SRV blue.web.service.consul"] {
            // The first answer follows a write, so it comes from a server unless a beat is faster. The second one
            // comes from the copy unless a beat is late.
            for _ in 0..3 {
                play.write_through_agent().await;
                let (expected, is_copied) = play.pair.resolve(question).await;
                play.pair.copied(STALE).await;
                let (records, is_copied_now) = play.pair.resolve(question).await;
                assert_eq!(records, expected, "{question} after {history:?}");
                if is_copied_now && !is_copied {
                    resolved += 1;
                    break;
                }
            }
        }
    }
    assert!(holds > 0 && resolved >= 10, "{holds} holds; the copy has resolved {resolved} names");
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_follows_the_settings_of_the_server_and_leaves_aliases_to_it() {
    let certificates = Certificates::new();
    let flags = ["--dns-domain", "example", "--dns-only-passing=true", "--dns-service-ttl", "web*=9s"];
    let pair = Pair::around(server(&certificates, 0, &flags).await, certificates, &[]).await;
    for (id, name, address, status) in [
        ("a", "web", "10.0.0.1", "passing"),
        ("b", "web", "10.0.0.2", "warning"),
        ("c", "alias", "web.service.example", "passing"),
    ] {
        let body =
            json!({"ID": id, "Name": name, "Address": address, "Check": {"TTL": "1h", "Status": status}});
        put(http(&pair.server), REGISTER, &body.to_string()).await;
    }
    let at_server = pair.server.locations().dns.unwrap();
    for question in [
        "A wEb.service.example",
        "AAAA web.service.example",
        "SRV _web._tcp.example",
        "A none.service.example",
    ] {
        assert_eq!(pair.resolve_copied(question).await, resolve(at_server, question).await, "{question}");
    }
    pair.copied("/v1/health/service/alias?stale").await;
    for question in ["A alias.service.example", "A web.service.consul", "A s1.node.example"] {
        assert_eq!(pair.resolve(question).await, (resolve(at_server, question).await, false), "{question}");
    }

    pair.set_port(80).await;
    let expected = resolve(at_server, "A web.service.example").await;
    let is_new = async || pair.resolve_copied("SRV web.service.example").await.len() == 5;
    wait::until_true("the copy has the new instance", PATIENCE, is_new).await;
    assert_eq!(pair.resolve_copied("A web.service.example").await, expected);
    pair.server.stop().await.unwrap();
    assert_eq!(resolve(pair.agent.dns.unwrap(), "A web.service.example").await, expected, "it was kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_default_token_copies_what_the_servers_credential_for_dns_shows() {
    let play = Box::pin(Play::start(false)).await;
    let (pair, at_server) = (&play.pair, play.pair.server.locations().dns.unwrap());
    play.put("agent/token/dns", &json!({"Token": play.narrow})).await;
    for (node, tag) in [(1, "blue"), (2, "green")] {
        let service = json!({"Service": "web", "Tags": [tag], "Port": node});
        let body =
            json!({"Node": format!("n{node}"), "Address": format!("10.0.0.{node}"), "Service": service});
        play.put("catalog/register", &body).await;
    }
    for (rules, addresses) in [(RULES[0], 2), (RULES[1], 1)] {
        play.put(&format!("acl/policy/{}", play.policy), &json!({"Name": "p", "Rules": rules})).await;
        play.write_through_agent().await;
        assert_eq!(resolve(at_server, "A web.service.consul").await.len(), addresses + 1);
        for question in ["A web.service.consul", "SRV web.service.consul", "SRV Green.web.service.consul"] {
            assert_eq!(pair.resolve_copied(question).await, resolve(at_server, question).await, "{question}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_reads_its_own_writes_and_never_sees_an_index_fall() {
    let pair = Pair::start(&[]).await;
    let mut seen = index(&pair.copied(STALE).await);
    let mut from_copy = 0;
    // A busy machine makes beats late, and a server answers then.
    for round in 1..=500 {
        if round > 20 && from_copy >= 10 {
            break;
        }
        put(pair.local(), REGISTER, &json!({"Name": "web", "Port": round}).to_string()).await;
        let blocking = format!("/v1/health/service/web?index={seen}");
        let mut paths = [&*blocking, STALE, "/v1/health/service/web", "/v1/health/service/web?cached"];
        paths.rotate_left(round % 4);
        for path in paths {
            let response = get(pair.local(), path).await;
            assert_eq!(port(&response), round, "{path}");
            assert!(index(&response) >= seen, "{path}");
            assert!(!is_from_copy(&response) || path.contains('?'));
            seen = index(&response);
            from_copy += usize::from(is_from_copy(&response));
        }
    }
    assert!(from_copy >= 10, "{from_copy}");
    assert_eq!(pair.copied("/v1/health/service/web?cached").await.header("x-cache"), Some("HIT"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_query_waits_in_the_copy_also_across_a_lost_connection() {
    let pair = Pair::start(&[]).await;
    pair.set_port(1).await;
    let seen = index(&pair.copied(STALE).await);
    let unchanged = pair.copied(&format!("/v1/health/service/web?index={seen}&wait=50ms")).await;
    assert_eq!(index(&unchanged), seen);
    let change = async {
        pair.wires.cut.notify_waiters();
        pair.copied(STALE).await;
        pair.set_port(2).await;
    };
    let path = format!("/v1/health/service/web?index={seen}");
    let (woken, ()) = tokio::join!(get(pair.local(), &path), change);
    assert!(port(&woken) == 2 && is_from_copy(&woken), "{}", woken.head);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_of_a_replaced_cluster_is_dropped_and_its_last_answer_outlasts_the_outage() {
    let mut pair = Pair::start(&[]).await;
    for port in 1..20 {
        pair.set_port(port).await;
    }
    let before = pair.copied(STALE).await;
    let (https, local) = (pair.server.locations().https.unwrap(), pair.local());
    pair.server.stop().await.unwrap();
    let kept = wait::until(PATIENCE, async || Some(get(local, STALE).await).filter(|it| !is_from_copy(it)));
    assert_eq!(kept.await.unwrap().body, before.body);

    pair.server = server(&pair.certificates, https.port(), &[]).await;
    let after = pair.copied(STALE).await;
    assert_eq!(after.body, "[]");
    assert!(index(&after) < index(&before));
}

/// Changes the service all the time during a fault. Each answer from the copy must have the changes that are older
/// than the bound.
async fn lag_is_bounded(fault: fn(Instant) -> Fault, time: Duration) -> Pair {
    let pair = Pair::start(&[]).await;
    pair.set_port(0).await;
    pair.copied(STALE).await;
    let began = Instant::now();
    pair.set(fault(began));
    let (mut acknowledged, mut ticks) = (vec![began], interval(Duration::from_millis(100)));
    while began.elapsed() < time {
        ticks.tick().await;
        pair.set_port(acknowledged.len()).await;
        let asked = Instant::now();
        acknowledged.push(asked);
        // One that goes to the server may not return.
        let response = timeout(Duration::from_millis(300), get(pair.local(), STALE)).await;
        if let Some(response) = response.ok().filter(is_from_copy) {
            let lag = acknowledged.get(port(&response) + 1).map_or(Duration::ZERO, |missed| asked - *missed);
            let stated = Duration::from_millis(response.header("x-spine-copy-age").unwrap().parse().unwrap());
            assert!(
                lag <= LAG_MAX && lag <= stated + Duration::from_millis(1),
                "{lag:?}; stated: {stated:?}"
            );
        }
    }
    pair
}

#[tokio::test(flavor = "multi_thread")]
async fn beats_that_have_waited_in_a_buffer_are_not_timely() {
    let pair = Box::pin(lag_is_bounded(Fault::Backlog, 3 * LAG_MAX)).await;
    assert_eq!(pair.status().await["IsCurrent"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_hears_nothing_stops_using_its_copy_until_the_feed_is_back() {
    let pair = Box::pin(lag_is_bounded(|_| Fault::Deaf, LAG_MAX + Duration::from_secs(1))).await;
    assert_eq!(pair.status().await["IsCurrent"], false);
    pair.set(Fault::None);
    pair.wires.cut.notify_waiters();
    assert_eq!(pair.copied(STALE).await.body, get(http(&pair.server), STALE).await.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_is_not_heard_stops_using_its_copy_after_a_write() {
    let pair = Box::pin(lag_is_bounded(|_| Fault::Mute, Duration::from_secs(1))).await;
    ask(pair.local(), &format!("PUT {REGISTER}"), r#"{"Name": "web"}"#).await;
    assert_eq!(pair.status().await["IsCurrent"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_option_turns_the_copy_off() {
    let pair = Pair::start(&["--no-service-copy"]).await;
    pair.set_port(1).await;
    wait::until_true("the feed runs", PATIENCE, async || pair.status().await["HasFeed"] == true).await;
    for _ in 0..5 {
        for path in [STALE, "/v1/health/service/web?index=1"] {
            let response = get(pair.local(), path).await;
            assert!(port(&response) == 1 && !is_from_copy(&response));
        }
        assert!(!pair.resolve("A web.service.consul").await.1);
    }
    assert_eq!(pair.status().await["Lists"], 0);
}

/// With a default token the agent has the whole list, and without one only what DNS shows.
#[tokio::test(flavor = "multi_thread")]
async fn dns_at_an_agent_follows_a_split_also_without_a_server() {
    for has_default_token in [true, false] {
        let play = Box::pin(Play::start(has_default_token)).await;
        let (pair, at_server) = (&play.pair, play.pair.server.locations().dns.unwrap());
        play.put("agent/token/dns", &json!({"Token": play.narrow})).await;
        for (node, tag, weight, address) in
            [(1, "v1", 1, ""), (2, "v2", 1, "web.service.consul"), (3, "v1", 0, "")]
        {
            let weights = json!({"Passing": weight, "Warning": 1});
            let service = json!({"Service": "web", "Tags": [tag], "Weights": weights, "Address": address});
            let body =
                json!({"Node": format!("n{node}"), "Address": format!("10.0.0.{node}"), "Service": service});
            play.put("catalog/register", &body).await;
        }
        play.put("config", &json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"})).await;
        let subsets = json!({"v1": {"Filter": "v1 in Service.Tags"}, "v2": {"Filter": "v2 in Service.Tags"}});
        play.put("config", &json!({"Kind": "service-resolver", "Name": "web", "Subsets": subsets})).await;
        let addresses = |records: Vec<String>| {
            let found = records.iter().filter_map(|record| Some(record.split_once(" A ")?.1));
            found.collect::<Vec<_>>().join(" ")
        };
        for (v2, expected) in [(50, "10.0.0.1 10.0.0.2"), (0, "10.0.0.1"), (100, "10.0.0.2")] {
            let splits =
                json!([{"ServiceSubset": "v1", "Weight": 100 - v2}, {"ServiceSubset": "v2", "Weight": v2}]);
            play.put("config", &json!({"Kind": "service-splitter", "Name": "web", "Splits": splits})).await;
            play.write_through_agent().await;
            assert_eq!(addresses(pair.resolve_copied("A web.service.consul").await), expected);
            assert_eq!(addresses(pair.resolve_copied("A v1.web.service.consul").await), "10.0.0.1 10.0.0.3");
            for question in ["SRV web.service.consul", "SRV v2.web.service.consul"] {
                assert_eq!(
                    pair.resolve_copied(question).await,
                    resolve(at_server, question).await,
                    "{question}"
                );
            }
        }
        pair.set(Fault::Deaf);
        let is_kept =
            async || Some(pair.resolve("A web.service.consul").await).filter(|(_, is_copied)| !is_copied);
        assert_eq!(addresses(wait::until(PATIENCE, is_kept).await.unwrap().0), "10.0.0.2");
    }
}

/// Each form of a lookup gets the newest list, also one that was last asked when the list was another.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_server_all_forms_of_a_lookup_have_the_newest_list() {
    const CACHED: &str = "/v1/health/service/web?passing&cached";
    const MATCHED: &str = "/v1/health/service/web?filter=Service.Service+matches+%22^w%22";
    let pair = Pair::start(&[]).await;
    pair.set_port(1).await;
    for path in [CACHED, MATCHED] {
        assert_eq!(port(&get(pair.local(), path).await), 1);
    }
    pair.resolve("SRV web.service.consul").await;
    pair.set_port(2).await;
    pair.resolve_copied("A web.service.consul").await;
    let has_new_port = async || Some(pair.copied(STALE).await).filter(|list| port(list) == 2);
    wait::until(PATIENCE, has_new_port).await.unwrap();

    pair.set(Fault::Deaf);
    let is_repeated =
        |response: &Response| response.header("x-cache") == Some("HIT") && !is_from_copy(response);
    wait::until(PATIENCE, async || Some(get(pair.local(), STALE).await).filter(is_repeated)).await.unwrap();
    for path in [
        CACHED,
        MATCHED,
        "/v1/health/service/web?passing=true&stale",
        "/v1/health/service/web",
        "/v1/health/service/web?near=_agent",
    ] {
        assert_eq!(port(&get(pair.local(), path).await), 2, "{path}");
    }
    assert_eq!(get(pair.local(), "/v1/catalog/service/web").await.json()[0]["ServicePort"], 2);
    let (records, _) = pair.resolve("SRV web.service.consul").await;
    assert!(records.iter().any(|record| record.contains("SRV 1 1 2 ")), "{records:?}");
    let (records, _) = pair.resolve("AAAA web.service.consul").await;
    assert!(records[0].contains("NoError"), "{records:?}");
    for path in ["/v1/health/service/web?max_stale=1s", "/v1/health/service/web?consistent"] {
        assert_eq!(get(pair.local(), path).await.status, 500, "{path}");
    }
}
