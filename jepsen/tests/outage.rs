//! A thousand instances at three servers. First one server loses its route to all of them, then three
//! instances fail alone, then four fifths of each service fall silent at once.
//!
//! The test needs root and its own namespaces. So it has its own `main`, and `cargo x faults` starts it.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test that is its own runner")]

use std::{
    net::SocketAddr,
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use spine_jepsen::{
    db::{self, Cluster, ClusterSpec},
    endpoint::{Endpoint, Endpoints},
    http,
    net::{Node, Partition},
};
use spine_testbed::namespace;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    runtime::Runtime,
    task::AbortHandle,
};

const SERVICES: usize = 10;
/// Instances of each service.
const SIZE: usize = 100;
/// Instances of each service that fall silent at once.
const TOGETHER: usize = 80;
/// Instances that fail alone, each in another service.
const ALONE: usize = 3;
/// Interval of the health checks. The timeout of a probe is 1 s.
const INTERVAL: Duration = Duration::from_secs(4);
/// Time limit for a request, and for each awaited condition.
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn main() {
    namespace::enter().unwrap();
    nobody_leaves_by_mistake();
    println!("test nobody_leaves_by_mistake ... ok");
    println!("test result: ok. 1 passed; 0 failed; 0 ignored");
}

fn nobody_leaves_by_mistake() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&ClusterSpec {
        binary: db::binary().unwrap(),
        nodes: 3,
        directory: directory.path().to_owned(),
        seed: 1,
        ..ClusterSpec::default()
    })
    .unwrap();
    let endpoints = cluster.endpoints();
    let runtime = Runtime::new().unwrap();
    let mut fleet = register(&runtime, &endpoints);
    let all = SERVICES * SIZE;
    let [first, second, _] = &endpoints.nodes[..] else { panic!("three servers") };
    await_passing(first, "all are passing", |passing| passing == all);

    let cut = Partition::Unreachable(Node(2)).directions(&cluster.nodes());
    cluster.network().matrix().cut(cut.clone());
    stays(first, 3 * INTERVAL, |passing| passing == all);
    let dropped = cluster.network().matrix().dropped(&cut);
    println!("n2 without a way to the instances: {dropped} packets dropped, nobody left");
    assert!(dropped > 0, "nothing was cut off");
    cluster.network().matrix().heal();

    for instances in &mut fleet[..ALONE] {
        instances.truncate(SIZE - 1);
    }
    let took = await_passing(second, "three that died are gone", |passing| passing == all - ALONE);
    println!("{ALONE} instances died: gone after {took:.1?}");

    for instance in fleet.iter().flat_map(|instances| &instances[..TOGETHER]) {
        instance.fall_silent();
    }
    let began = Instant::now();
    await_held(first);
    println!("{} instances fell silent at once: held after {:.1?}", SERVICES * TOGETHER, began.elapsed());
    stays(second, 2 * INTERVAL, |passing| passing == all - ALONE);

    let release = Command::new(db::binary().unwrap())
        .args(["health", "release", "--addr", &first.grpc.to_string()])
        .output()
        .unwrap();
    println!("spine health release: {}", String::from_utf8_lossy(&release.stdout).trim());
    assert!(release.status.success(), "{release:?}");
    let left = SERVICES * (SIZE - TOGETHER) - ALONE;
    await_passing(second, "the dead are gone", |passing| passing == left);
    cluster.stop().unwrap();
}

/// Instance that answers HTTP requests. Its port closes when it is dropped.
struct Instance {
    responder: AbortHandle,
    _listener: Arc<TcpListener>,
}

impl Instance {
    /// Stops responding. The kernel still accepts connections.
    fn fall_silent(&self) {
        self.responder.abort();
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.fall_silent();
    }
}

async fn respond(listener: Arc<TcpListener>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            stream.read_buf(&mut Vec::with_capacity(4096)).await?;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").await
        });
    }
}

/// Registers all instances, each at one of the servers. Returns them by service.
fn register(runtime: &Runtime, endpoints: &Endpoints) -> Vec<Vec<Instance>> {
    let one = |service: usize, number: usize| {
        let listener = runtime.block_on(TcpListener::bind((endpoints.harness, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let server = &endpoints.nodes[number % endpoints.nodes.len()];
        let check = json!({"HTTP": format!("http://{address}/"), "Interval": format!("{INTERVAL:?}"), "Timeout": "1s"});
        let instance = json!({
            "ID": format!("s{service}-{number}"), "Name": name(service), "Address": address.ip(), "Port": address.port(),
            "Check": check,
        });
        put(server.http, "/v1/agent/service/register", &instance);
        let listener = Arc::new(listener);
        Instance { responder: runtime.spawn(respond(listener.clone())).abort_handle(), _listener: listener }
    };
    let of_service = |service| (0..SIZE).map(|number| one(service, number)).collect();
    (0..SERVICES).map(of_service).collect()
}

fn name(service: usize) -> String {
    format!("service-{service}")
}

fn put(server: SocketAddr, path: &str, body: &Value) {
    let answer = http::put(server, path, body.to_string().as_bytes(), TIMEOUT).unwrap();
    assert!(answer.is_success(), "{path}: {}", answer.text());
}

/// Returns the number of instances that a server lists for traffic.
fn passing(server: &Endpoint) -> usize {
    let of_service = |service| {
        let path = format!("/v1/health/service/{}?passing&stale", name(service));
        let answer = http::get(server.http, &path, TIMEOUT).unwrap();
        let listed: Vec<Value> = serde_json::from_slice(&answer.body).unwrap();
        listed.len()
    };
    (0..SERVICES).map(of_service).sum()
}

/// Waits for a number of passing instances. Returns the time that it took.
fn await_passing(server: &Endpoint, what: &str, holds: impl Fn(usize) -> bool) -> Duration {
    let began = Instant::now();
    loop {
        let listed = passing(server);
        if holds(listed) {
            return began.elapsed();
        }
        assert!(began.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}; {listed} are passing");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Checks the number of passing instances again and again for a while.
fn stays(server: &Endpoint, time: Duration, holds: impl Fn(usize) -> bool) {
    let began = Instant::now();
    while began.elapsed() < time {
        let listed = passing(server);
        assert!(holds(listed), "{listed} are passing after {:.1?}", began.elapsed());
        thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until a server keeps all instances listed that failed at once.
fn await_held(server: &Endpoint) {
    let began = Instant::now();
    loop {
        let answer = http::get(server.http, "/metrics", TIMEOUT).unwrap();
        let mut lines = answer.text().lines();
        let held = lines.find_map(|line| line.strip_prefix("spine_held_instances ")?.parse().ok());
        let held: f64 = held.unwrap_or_default();
        #[expect(clippy::cast_precision_loss, reason = "a thousand")]
        if held >= (SERVICES * TOGETHER) as f64 {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{held} instances are held");
        thread::sleep(POLL_INTERVAL);
    }
}
