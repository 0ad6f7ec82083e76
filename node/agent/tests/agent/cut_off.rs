//! An agent whose server falls silent shows no lost lock and no role that its host has given up.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::net::SocketAddr;

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::Name,
};
use prost::Message as _;
use serde_json::{Value, json};
use spine_agent::Agent;
use spine_client::{Registration, proto as v1};
use spine_fixtures::wait;
use spine_server::{config::Options, server::Server};
use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    sync::watch,
    time::timeout,
};

use crate::{
    relay::{call, exchange, framed},
    support::{PATIENCE, REGISTER, Response, agent, ask, dev_server, http, put, read_until},
};

/// Server that agents reach only through a link that can be cut.
struct Site {
    server: Server,
    link: SocketAddr,
    is_cut: watch::Sender<bool>,
    data: TempDir,
}

impl Site {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = listener.local_addr().unwrap();
        let advertise_http_addr = Some(link.to_string().parse().unwrap());
        let server = dev_server(Options { advertise_http_addr, ..Options::default() }).await;
        let (target, (is_cut, cut)) = (http(&server), watch::channel(false));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, target, cut.clone()));
            }
        });
        Self { server, link, is_cut, data: tempfile::tempdir().unwrap() }
    }

    async fn agent(&self, lease: &str) -> Agent {
        agent(self.data.path(), "db1", self.link, &["--lease", lease, "--advertise-addr", "10.0.0.1"]).await
    }
}

/// Passes bytes on until the link is cut. The connection is silent then, and ends when the link returns.
async fn relay(mut client: TcpStream, target: SocketAddr, mut cut: watch::Receiver<bool>) {
    let Ok(mut server) = TcpStream::connect(target).await else { return };
    tokio::select! {
        biased;
        _ = cut.wait_for(|is_cut| *is_cut) => {}
        _ = copy_bidirectional(&mut client, &mut server) => return,
    }
    let _ = cut.wait_for(|is_cut| !is_cut).await;
}

async fn get(address: SocketAddr, path: &str) -> Response {
    ask(address, &format!("GET {path}"), "").await
}

/// Blocking query for the next version of a response.
fn after(path: &str, seen: &Response) -> String {
    format!("{path}&index={}&wait=10m", seen.header("x-consul-index").unwrap())
}

fn registration(id: &str, port: u16, role: &str) -> String {
    json!({"Name": "pg", "ID": id, "Port": port, "Tags": [role]}).to_string()
}

/// Response to a question such as `A web.service.consul`.
pub(crate) async fn response_to(agent: &Agent, question: &str) -> Message {
    let (kind, name) = question.split_once(' ').unwrap();
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind.parse().unwrap()));
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(&message.to_vec().unwrap(), agent.dns.unwrap()).await.unwrap();
    let mut buffer = [0; 512];
    let length = timeout(PATIENCE, client.recv(&mut buffer)).await.unwrap().unwrap();
    Message::from_vec(&buffer[..length]).unwrap()
}

/// Its code, and the sorted data of its records.
pub(crate) async fn resolve(agent: &Agent, question: &str) -> String {
    let response = response_to(agent, question).await;
    let mut data: Vec<_> = response.answers.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    let ports = data.iter().map(|data| data.split(' ').nth(2).unwrap_or(data));
    format!("{:?} {}", response.metadata.response_code, ports.collect::<Vec<_>>().join(" ")).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_repeated_only_for_a_stale_read_and_its_watchers_fail() {
    let site = Site::start().await;
    let agent = site.agent("30s").await;
    let local = agent.http.unwrap();
    let session = ask(local, "PUT /v1/session/create", "{}").await.json();
    put(local, "/v1/kv/pg/config", "plain").await;
    put(local, &format!("/v1/kv/pg/leader?acquire={}", session["ID"].as_str().unwrap()), "db1").await;
    let client = spine_client::Client::connect(&site.server.locations().grpc.unwrap().to_string()).unwrap();
    let _guard = client.lock("native").acquire().await.unwrap();
    let locked = ["pg/leader?", "pg/leader?raw", "pg/?recurse=1", "pg/?keys", "native?recurse"];
    let plain = ["pg/config?", "pg/config?raw", "pg/c?recurse", "pg/c?keys", "pg/none?"];
    let path = |read: &str| format!("/v1/kv/{read}");
    let mut fresh = Vec::new();
    for read in locked.iter().chain(&plain) {
        fresh.push(get(local, &path(read)).await);
    }
    let watch = after(&path(locked[0]), &fresh[0]);
    let waiting = tokio::spawn(async move { get(local, &watch).await });
    // The agent has a blocking query of its own.
    let is_open = |metrics: &Response| {
        let mut waiters = metrics.body.lines().filter_map(|line| line.strip_prefix("spine_waiters "));
        waiters.any(|count| count.parse::<f64>().unwrap() >= 2.0)
    };
    read_until(http(&site.server), "/metrics", is_open).await;

    site.is_cut.send_replace(true);
    assert_eq!(waiting.await.unwrap().status, 500);
    let reads = locked.iter().chain(&plain).zip(&fresh).map(async |(read, fresh)| {
        let (old, stale) = (get(local, &path(read)).await, get(local, &path(&format!("{read}&stale"))).await);
        assert_eq!((stale.status, &stale.body), (fresh.status, &fresh.body), "{read}");
        assert_eq!(old.status, 500, "{read}");
    });
    futures::future::join_all(reads).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_fails_if_a_session_depends_on_its_check() {
    let site = Site::start().await;
    let (agent, server) = (site.agent("30s").await, http(&site.server));
    let local = agent.http.unwrap();
    let ids = ["of-agent", "of-server", "ended", "plain"];
    for id in ids {
        put(local, REGISTER, &json!({"Name": id, "Check": {"TTL": "1h", "Status": "passing"}}).to_string())
            .await;
    }
    let create = async |at, id: &str| {
        let body = json!({"Node": "db1", "ServiceChecks": [{"ID": format!("service:{id}")}]}).to_string();
        ask(at, "PUT /v1/session/create", &body).await.json()["ID"].as_str().unwrap().to_owned()
    };
    create(server, "of-server").await;
    put(local, &format!("/v1/session/destroy/{}", create(local, "ended").await), "").await;
    for id in ids {
        put(local, &format!("/v1/agent/check/pass/service:{id}"), "").await;
    }
    create(local, "of-agent").await;

    site.is_cut.send_replace(true);
    let statuses = async |local| {
        let pass = async |id| ask(local, &format!("PUT /v1/agent/check/pass/service:{id}"), "").await.status;
        futures::future::join_all(ids.map(pass)).await
    };
    assert_eq!(statuses(local).await, [500, 500, 200, 200]);
    agent.stop().await;
    let agent = site.agent("30s").await;
    assert_eq!(statuses(agent.http.unwrap()).await, [500, 500, 200, 200]);
}

/// Reads, each with its instances before and after `a` has become a replica and `b` was removed.
const LISTS: [[&str; 3]; 9] = [
    ["/v1/health/service/pg?passing&tag=primary", "a:primary", ""],
    ["/v1/health/service/pg?passing", "a:primary b:replica far:replica", "a:replica far:replica"],
    ["/v1/health/service/pg?filter=primary+in+Service.Tags", "a:primary", ""],
    ["/v1/catalog/service/pg?tag=PRIM%41RY", "a:primary", ""],
    ["/v1/catalog/service/pg?tag=replica", "b:replica far:replica", "far:replica"],
    ["/v1/catalog/node/db1", "a:primary b:replica", "a:replica"],
    ["/v1/catalog/node-services/db1", "a:primary b:replica", "a:replica"],
    ["/v1/query/writer/execute", "a:primary", ""],
    ["/v1/agent/service/b", "b:replica", ""],
];
/// The same for DNS, with addresses or ports.
const NAMES: [[&str; 3]; 6] = [
    ["A primary.pg.service.consul", "NoError 10.0.0.1", "NXDomain"],
    ["A replica.pg.service.dc1.consul", "NoError 10.0.0.1 10.0.0.2", "NoError 10.0.0.2"],
    ["A pg.service.consul", "NoError 10.0.0.1 10.0.0.2", "NoError 10.0.0.1 10.0.0.2"],
    ["SRV _pg._tcp.consul", "NoError 1 2 3", "NoError 1 3"],
    ["SRV _pg._Primary.service.consul", "NoError 1", "NXDomain"],
    ["A writer.query.consul", "NoError 10.0.0.1", "NXDomain"],
];

/// Instances anywhere in a response, as `ID:TAG`.
fn instances(json: &Value) -> Vec<String> {
    let own = [("ID", "Tags"), ("ServiceID", "ServiceTags")]
        .iter()
        .find_map(|(id, tags)| Some(format!("{}:{}", json[id].as_str()?, json[tags][0].as_str()?)));
    let inner =
        json.as_array().into_iter().flatten().chain(json.as_object().into_iter().flat_map(|it| it.values()));
    let mut all: Vec<_> = own.into_iter().chain(inner.flat_map(instances)).collect();
    all.sort();
    all
}

/// Compares the agent's answers with a column of [`LISTS`] and [`NAMES`].
async fn assert_answers(agent: &Agent, lists: &[[&str; 3]], column: usize) {
    for row in lists {
        let answer = get(agent.http.unwrap(), row[0]).await;
        assert!([200, 404].contains(&answer.status), "{}: {}", row[0], answer.body);
        let json = serde_json::from_str(&answer.body).unwrap_or_default();
        assert_eq!(instances(&json).join(" "), row[column], "{}", row[0]);
    }
    for row in NAMES {
        assert_eq!(resolve(agent, row[0]).await, row[column], "{}", row[0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_answers_have_the_hosts_own_changes() {
    let site = Site::start().await;
    let agent = site.agent("30s").await;
    let local = agent.http.unwrap();
    put(local, REGISTER, &registration("a", 1, "primary")).await;
    put(local, REGISTER, &registration("b", 2, "replica")).await;
    let far = json!({"Service": "pg", "ID": "far", "Port": 3, "Tags": ["replica"]});
    put(
        local,
        "/v1/catalog/register",
        &json!({"Node": "db2", "Address": "10.0.0.2", "Service": far}).to_string(),
    )
    .await;
    let query = json!({"Name": "writer", "Service": {"Service": "pg", "Tags": ["primary"]}});
    assert_eq!(ask(local, "POST /v1/query", &query.to_string()).await.status, 200);
    assert_answers(&agent, &LISTS, 1).await;
    let watch = after(LISTS[0][0], &get(local, LISTS[0][0]).await);
    let waiting = tokio::spawn(async move { get(local, &watch).await });

    site.is_cut.send_replace(true);
    put(local, REGISTER, &registration("a", 1, "replica")).await;
    put(local, "/v1/agent/service/deregister/b", "").await;
    assert_eq!(waiting.await.unwrap().body, "[]");
    assert_answers(&agent, &LISTS, 2).await;

    agent.stop().await;
    let agent = site.agent("30s").await;
    // The last one isn't on disk.
    let (local, saved) = (agent.http.unwrap(), &LISTS[..LISTS.len() - 1]);
    assert_answers(&agent, saved, 2).await;
    put(local, REGISTER, &registration("a", 1, "primary")).await;
    put(local, REGISTER, &registration("b", 2, "replica")).await;
    assert_answers(&agent, saved, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_changes_arrive_before_the_host_is_healthy_again() {
    let returns = async |restarts: bool| {
        let site = Site::start().await;
        let (mut agent, server) = (site.agent("3s").await, http(&site.server));
        put(agent.http.unwrap(), REGISTER, &registration("a", 1, "primary")).await;
        site.is_cut.send_replace(true);
        put(agent.http.unwrap(), REGISTER, &registration("a", 1, "replica")).await;
        read_until(server, LISTS[1][0], |answer| answer.body == "[]").await;
        if restarts {
            agent.stop().await;
            site.is_cut.send_replace(false);
            agent = site.agent("3s").await;
        }
        site.is_cut.send_replace(false);
        let back =
            read_until(server, LISTS[1][0], |answer| instances(&answer.json()) == ["a:replica"]).await.json();
        let [retagged, healthy] =
            [&back[0]["Service"], &back[0]["Checks"][0]].map(|row| row["ModifyIndex"].as_u64());
        assert!(retagged < healthy, "{back}");
        drop(agent);
    };
    tokio::join!(returns(false), returns(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_at_a_silent_server_end_and_the_connection_serves_again() {
    use spine_proto::v1::{self, topic::Topic, watch_client::WatchClient};

    let site = Site::start().await;
    let agent = agent(site.data.path(), "db1", site.link, &["--grpc-addr", "127.0.0.1:0"]).await;
    let address = agent.grpc.unwrap();
    crate::site::client(address).kv.put("a", "b").await.unwrap();
    let channel = tonic::transport::Channel::from_shared(format!("http://{address}")).unwrap();
    let mut client = WatchClient::new(channel.connect().await.unwrap());
    let topics = vec![v1::Topic { topic: Some(Topic::Services(v1::Services {})) }];
    let request = v1::WatchRequest { topics, ..v1::WatchRequest::default() };
    let mut watch = client.watch(request.clone()).await.unwrap().into_inner();

    site.is_cut.send_replace(true);
    let end = async {
        loop {
            if let Err(status) = watch.message().await.map(Option::unwrap) {
                return status;
            }
        }
    };
    let status = timeout(PATIENCE, end).await.unwrap();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(!status.metadata().contains_key("spine-outcome"), "a write might have arrived");
    site.is_cut.send_replace(false);
    // A call at this moment may still get the agent's broken connection to the server.
    let again = wait::until(PATIENCE, async || client.watch(request.clone()).await.ok());
    assert!(again.await.is_some(), "the connection serves no more calls");
}

#[tokio::test]
async fn a_native_call_is_answered_by_its_deadline() {
    let site = Site::start().await;
    let agent = agent(site.data.path(), "db1", site.link, &["--grpc-addr", "127.0.0.1:0"]).await;
    put(agent.http.unwrap(), REGISTER, &registration("pg", 1, "primary")).await;
    site.is_cut.send_replace(true);
    let message = v1::RegisterRequest::from(Registration::new("web", "", 80)).encode_to_vec();
    let request = call("spine.v1.Catalog/Register", &[("grpc-timeout", "200m")], framed(0, &message).into());
    let (headers, ..) = exchange(agent.grpc.unwrap(), request).await;
    // On a busy machine the time may be over before the message has arrived.
    let code = headers.get("spine-code");
    assert!(code.is_some_and(|code| code == "outcome_unknown" || code == "deadline"), "{headers:?}");
}

#[tokio::test]
async fn a_removal_that_old_rows_would_send_to_a_server_is_not_applied() {
    let site = Site::start().await;
    let agent = agent(site.data.path(), "db1", site.link, &["--grpc-addr", "127.0.0.1:0"]).await;
    put(agent.http.unwrap(), REGISTER, &registration("pg", 1, "primary")).await;
    // The agent passes it on, and doesn't know what it has changed.
    let foreign = Registration::new("web", "192.0.2.1", 80).id("web");
    crate::site::client(agent.grpc.unwrap()).catalog.register(foreign).await.unwrap();
    site.is_cut.send_replace(true);
    let target = Some(v1::deregister_request::Target::Instance("web".into()));
    let message = framed(0, &v1::DeregisterRequest { target, ..Default::default() }.encode_to_vec());
    let request = call("spine.v1.Catalog/Deregister", &[("grpc-timeout", "900m")], message.into());
    let (headers, ..) = exchange(agent.grpc.unwrap(), request).await;
    assert!(headers.get("spine-outcome").is_some_and(|outcome| outcome == "not-applied"), "{headers:?}");
}
