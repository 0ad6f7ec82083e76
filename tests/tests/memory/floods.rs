//! Floods of watches, long values, large puts and idle connections, at the leader and at the agent.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::future::join_all;
use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};
use spine_proto::v1;
use tokio::{sync::Semaphore, task::JoinSet, time::sleep};

use crate::{
    fill, messages,
    reads::tally,
    routes::Port,
    site::{Ports, Site},
    wire::{ANSWER_WITHIN, Answer, Connection, Exchange, Request},
};

const WATCHES: usize = 35_000;
/// Watches on one connection of gRPC.
const WATCHES_TOGETHER: usize = 500;
/// Connections of a flood that has far more watches than fit, so that most are refused.
const EXCESS_CONNECTIONS: usize = 600;
const PUTS: usize = 1_000;
const PUT_BYTES: usize = 512 << 10;
const SERVER_CONNECTIONS: usize = 10_000;
const AGENT_CONNECTIONS: usize = 2_000;
/// Size of the value with which all watches wake up.
const WATCHED_BYTES: usize = 16 << 10;
/// Connections that each get a long value.
const READERS_OF_LONG_VALUES: usize = 1_000;
/// Time without progress after which a flood counts as arrived.
const QUIET_FOR: Duration = Duration::from_millis(600);
/// Longest wait for that.
const ARRIVE_WITHIN: Duration = Duration::from_secs(15);

/// Clients that send the same request, and keep their connections. Dropping it closes them.
struct Flood {
    name: String,
    requests: usize,
    progress: Arc<Progress>,
    _clients: JoinSet<()>,
}

#[derive(Default)]
struct Progress {
    /// Connections, heads and pieces of responses so far.
    events: AtomicUsize,
    /// Responses that have begun with a success.
    accepted: AtomicUsize,
    /// Responses that have had as many bytes as a long value.
    long: AtomicUsize,
    ended: Mutex<Vec<Answer>>,
}

pub(crate) fn watches(site: &mut Site) {
    let leader = site.server(site.cluster.leader());
    let write = || {
        site.ask(Port::Grpc, &fill::put(Port::Grpc, "watched", WATCHED_BYTES))
            .must("a put beside the watches")
    };
    let wake = |flood: Flood| {
        flood.await_quiet(site);
        write();
        flood.await_quiet(site);
        flood.end(site);
    };
    let connections = site.plan.scaled(WATCHES / WATCHES_TOGETHER);
    let native = Request::json("spine.v1.Watch/Watch", json!({"topics": [{"keys": {"key": "watched"}}]}));
    wake(Flood::begin(site, "native watches", leader, Port::Grpc, &native, connections, WATCHES_TOGETHER));
    let excess = site.plan.scaled(EXCESS_CONNECTIONS);
    wake(Flood::begin(site, "too many watches", leader, Port::Grpc, &native, excess, WATCHES_TOGETHER));
    let agent = &site.agent;
    wake(Flood::begin(
        site,
        "native watches",
        agent,
        Port::Grpc,
        &native,
        connections.div_ceil(10),
        WATCHES_TOGETHER,
    ));

    let path = "etcdserverpb.Watch/Watch";
    let create =
        messages::from_json(&messages::method(path).input(), json!({"create_request": {"key": "watched"}}));
    let (one, many) = (
        Request::grpc(path, std::slice::from_ref(&create)),
        Request::grpc(path, &vec![create; WATCHES_TOGETHER]),
    );
    wake(Flood::begin(
        site,
        "etcd streams of one watcher",
        leader,
        Port::Etcd,
        &one,
        connections,
        WATCHES_TOGETHER,
    ));
    wake(Flood::begin(site, "etcd streams of 500 watchers", leader, Port::Etcd, &many, connections, 1));

    for (receiver, connections) in [(leader, SERVER_CONNECTIONS), (agent, AGENT_CONNECTIONS)] {
        let written: v1::PutResponse = write().messages().next().unwrap();
        let query = Request::get(&format!("/v1/kv/watched?index={}&wait=5m", written.index));
        wake(Flood::begin(
            site,
            "blocking queries",
            receiver,
            Port::Http,
            &query,
            affordable(site, connections),
            1,
        ));
    }
}

/// Sends a long value to many streams that have a connection each. Neither may keep its size afterwards.
pub(crate) fn long_values(site: &mut Site) {
    let leader = site.server(site.cluster.leader());
    let (election, key) = ("long", "long/1");
    let write =
        |bytes| site.ask(Port::Grpc, &fill::put(Port::Grpc, key, bytes)).must("a put beside the streams");
    let post = |path, body: Value| Request::http("POST", path, body.to_string());
    let watch = |key: &str| json!({"create_request": {"key": key}});
    let native = Request::json("spine.v1.Watch/Watch", json!({"topics": [{"keys": {"key": key}}]}));
    let floods = [
        ("native watches", Port::Grpc, native),
        ("watches of etcd", Port::Etcd, Request::json("etcdserverpb.Watch/Watch", watch(key))),
        ("observers", Port::Etcd, Request::json("v3electionpb.Election/Observe", json!({"name": election}))),
        ("watches of etcd's gateway", Port::Etcd, post("/v3/watch", watch(&BASE64_STANDARD.encode(key)))),
        (
            "observers of etcd's gateway",
            Port::Etcd,
            post("/v3/election/observe", json!({"name": BASE64_STANDARD.encode(election)})),
        ),
    ];
    for (name, port, request) in floods {
        write(WATCHED_BYTES);
        let flood =
            Flood::begin(site, name, leader, port, &request, affordable(site, READERS_OF_LONG_VALUES), 1);
        flood.await_quiet(site);
        write(PUT_BYTES);
        flood.await_long_value(site);
        flood.await_quiet(site);
        flood.end(site);
    }
}

pub(crate) fn puts(site: &mut Site) {
    let leader = site.server(site.cluster.leader());
    let put = |port| fill::put(port, "flooded", PUT_BYTES);
    let [key, value] = [&b"flooded"[..], &vec![b'g'; PUT_BYTES]].map(|bytes| BASE64_STANDARD.encode(bytes));
    let gateway = Request::http("POST", "/v3/kv/put", json!({"key": key, "value": value}).to_string());
    let floods = [
        ("puts of Consul", leader, Port::Http, put(Port::Http)),
        ("native puts", leader, Port::Grpc, put(Port::Grpc)),
        ("puts of etcd", leader, Port::Etcd, put(Port::Etcd)),
        ("puts of etcd's gateway", leader, Port::Etcd, gateway),
        ("puts of Consul", &site.agent, Port::Http, put(Port::Http)),
    ];
    for (name, receiver, port, request) in floods {
        let flood = Flood::begin(site, name, receiver, port, &request, site.plan.scaled(PUTS), 1);
        flood.await_answers(site);
        flood.end(site);
    }
}

pub(crate) fn connections(site: &mut Site) {
    let leader = site.server(site.cluster.leader());
    let (http, grpc) =
        (Request::get("/v1/status/leader"), Request::json("grpc.health.v1.Health/Check", json!({})));
    let floods = [
        ("idle HTTP connections", leader, Port::Http, &http, SERVER_CONNECTIONS),
        ("idle native connections", leader, Port::Grpc, &grpc, SERVER_CONNECTIONS),
        ("idle etcd connections", leader, Port::Etcd, &grpc, SERVER_CONNECTIONS),
        ("idle HTTP connections", &site.agent, Port::Http, &http, AGENT_CONNECTIONS),
        ("idle native connections", &site.agent, Port::Grpc, &grpc, AGENT_CONNECTIONS),
    ];
    for (name, receiver, port, request, connections) in floods {
        let flood = Flood::begin(site, name, receiver, port, request, affordable(site, connections), 1);
        flood.await_answers(site);
        flood.end(site);
    }
}

/// This run's share of a number of connections, as far as the limit on open files allows.
fn affordable(site: &Site, connections: usize) -> usize {
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files.try_into().unwrap());
    site.plan.scaled(connections).min(files / 3 * 2)
}

impl Flood {
    fn begin(
        site: &Site,
        name: &str,
        receiver: &Ports,
        port: Port,
        request: &Request,
        connections: usize,
        requests_each: usize,
    ) -> Self {
        let requests = connections * requests_each;
        let name = format!("{requests} {name} at {}", receiver.name);
        site.journal.begin_activity(&name);
        site.watchdog.reset_peaks();
        // More would overflow the queue of the listener, and wait for the kernel's retries.
        let connecting = Arc::new(Semaphore::new(64));
        let (progress, mut clients) = (Arc::<Progress>::default(), JoinSet::new());
        site.run(async {
            for _ in 0..connections {
                let (to, request) = (receiver.address(port), request.clone());
                clients.spawn(client(to, request, requests_each, connecting.clone(), progress.clone()));
            }
        });
        Self { name, requests, progress, _clients: clients }
    }

    fn await_quiet(&self, site: &Site) {
        let (began, events) = (Instant::now(), || self.progress.events.load(Relaxed));
        site.run(async {
            while began.elapsed() < ARRIVE_WITHIN {
                let before = events();
                sleep(QUIET_FOR).await;
                if events() == before {
                    break;
                }
            }
        });
    }

    /// Waits until half of the accepted streams have the long value. The server may end others for lack of room.
    fn await_long_value(&self, site: &Site) {
        let wanted = self.progress.accepted.load(Relaxed) / 2;
        await_none(site, "further streams should have the long value", || {
            wanted.saturating_sub(self.progress.long.load(Relaxed))
        });
    }

    fn await_answers(&self, site: &Site) {
        await_none(site, "requests have no answer", || {
            self.requests - self.progress.ended.lock().unwrap().len()
        });
    }

    fn end(self, site: &Site) {
        let ended = std::mem::take(&mut *self.progress.ended.lock().unwrap());
        if let Some(answer) = ended.iter().find(|answer| !answer.is_success() && !answer.may_pass()) {
            site.journal
                .fail(format!("a request gets neither its response nor a refusal for load: {answer}"));
        }
        let accepted = self.progress.accepted.load(Relaxed);
        if accepted == 0 {
            site.journal.fail("no request is accepted");
        }
        let peaks = site
            .servers()
            .chain([&site.agent])
            .map(|one| format!("{} {}", one.name, site.watchdog.usage(&one.name).peak >> 20));
        let peaks = peaks.collect::<Vec<_>>().join(", ");
        eprintln!("   {}: {accepted} accepted; ended: [{}]; MiB: {peaks}", self.name, tally(&ended));
    }
}

/// Waits until a count is zero. Otherwise the test fails with the count, followed by `problem`.
fn await_none(site: &Site, problem: &str, count: impl Fn() -> usize) {
    let began = Instant::now();
    while count() > 0 && began.elapsed() < ANSWER_WITHIN {
        site.run(async { sleep(Duration::from_millis(50)).await });
    }
    if let left @ 1.. = count() {
        site.journal.fail(format!("{left} {problem} after {ANSWER_WITHIN:?}"));
    }
}

/// Sends requests on one connection, reads their responses, and keeps the connection.
async fn client(
    to: SocketAddr,
    request: Request,
    requests: usize,
    connecting: Arc<Semaphore>,
    progress: Arc<Progress>,
) {
    let permit = connecting.acquire().await;
    let connection = Connection::open(to, &request).await;
    drop(permit);
    progress.events.fetch_add(1, Relaxed);
    let call = async |_| {
        let mut exchange = match &connection {
            Ok(connection) => connection.send(&request).await,
            Err(error) => Exchange::broken(error),
        };
        progress.accepted.fetch_add(exchange.answer.is_success().into(), Relaxed);
        progress.events.fetch_add(1, Relaxed);
        let mut is_long = false;
        while exchange.read().await {
            progress.events.fetch_add(1, Relaxed);
            if !is_long && exchange.answer.bytes >= PUT_BYTES as u64 {
                is_long = true;
                progress.long.fetch_add(1, Relaxed);
            }
        }
        progress.ended.lock().unwrap().push(exchange.answer);
    };
    join_all((0..requests).map(call)).await;
    std::future::pending::<()>().await;
}
