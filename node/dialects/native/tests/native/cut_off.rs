//! Calls at a server of a real cluster that elects a leader, or has lost its majority.

use std::time::Duration;

use spine_fixtures::{cluster::Cluster, wait};
use spine_native::{Settings, services};
use spine_proto::v1::{self, kv_client::KvClient, lease_client::LeaseClient};
use spine_registry::limits;
use tokio::{net::TcpListener, time::Instant};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint, Server},
};

use super::served::{TestServer, put};

const DEADLINE: Duration = Duration::from_mins(1);

/// Serves a node's registry. Returns the channel of a client with generated stubs, and that of a Rust client.
async fn serve(cluster: &Cluster, number: usize) -> (Channel, Channel) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let routes = services(cluster.registry(number), Settings::default());
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener)));
    (endpoint.clone().user_agent("grpc-python/1").unwrap().connect_lazy(), endpoint.connect_lazy())
}

fn patient<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(DEADLINE);
    request
}

fn said(status: &Status) -> [&str; 2] {
    ["spine-code", "spine-outcome"].map(|key| status.metadata().get(key).unwrap().to_str().unwrap())
}

/// Checks that a write, a renewal and a read fail with this code, long before their deadline.
async fn assert_refused_early(channel: &Channel, code: &str) {
    let (mut writer, mut reader) = (KvClient::new(channel.clone()), KvClient::new(channel.clone()));
    let (mut leases, began) = (LeaseClient::new(channel.clone()), Instant::now());
    let (write, renewal, read) = tokio::join!(
        writer.put(patient(put("refused", "1"))),
        leases.renew(patient(v1::LeaseRenewRequest { id: vec![1; 16].into() })),
        reader.get(patient(v1::GetRequest { key: "a".into(), ..Default::default() })),
    );
    for status in [write.unwrap_err(), renewal.unwrap_err(), read.unwrap_err()] {
        assert_eq!((status.code(), said(&status)), (Code::Unavailable, [code, "not-applied"]));
    }
    assert!(began.elapsed() < DEADLINE / 2);
}

#[tokio::test]
async fn calls_wait_for_an_election_and_not_at_a_server_that_is_cut_off() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let mut rest = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.until_ready(rest[0]).await;
    let mut ready = cluster.registry(rest[0]).ready();
    ready.mark_unchanged();
    let mut kv = KvClient::new(serve(&cluster, rest[0]).await.0);
    cluster.halt(leader).await;
    let written = kv.put(patient(put("a", "1"))).await;
    // On a busy machine an election may take so long that the server counts as cut off.
    assert!(written.is_ok() || ready.has_changed().unwrap(), "{written:?}");

    if cluster.leader_among(&rest).await == rest[0] {
        rest.reverse();
    }
    let [last, leader] = rest;
    cluster.until_ready(last).await;
    let (registry, (stubs, rust)) = (cluster.registry(last), serve(&cluster, last).await);
    cluster.halt(leader).await;
    wait::until_true("it knows no leader", DEADLINE, async || registry.status().leader.is_none()).await;
    // These calls arrive while the server is still ready, and the next ones afterwards.
    assert_refused_early(&stubs, "not_ready").await;
    let began = Instant::now();
    assert_refused_early(&stubs, "not_ready").await;
    assert!(began.elapsed() >= limits::CUT_OFF_WAIT_MAX);
    assert_refused_early(&rust, "no_leader").await;

    let mut kv = KvClient::new(stubs);
    assert_eq!(said(&kv.put(put("", "")).await.unwrap_err())[0], "invalid");
    let mut get = v1::GetRequest { key: "refused".into(), ..Default::default() };
    get.set_consistency(v1::Consistency::Stale);
    assert_eq!(kv.get(get).await.unwrap().into_inner().kv, None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_proposed_write_is_not_withdrawn() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.until_ready(leader).await;
    let (registry, mut kv) = (cluster.registry(leader), KvClient::new(serve(&cluster, leader).await.0));
    cluster.halt((leader + 1) % 3).await;
    cluster.halt((leader + 2) % 3).await;
    let before = registry.status().last_log;
    // The default deadline ends after the server has become unready.
    let status = kv.put(put("a", "1")).await.unwrap_err();
    // On a busy machine the leader may notice its loss before the write arrives.
    if registry.status().last_log > before {
        assert_eq!(said(&status), ["outcome_unknown", "unknown"]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_only_server_takes_calls_while_it_is_not_ready() {
    let served = TestServer::start().await;
    served.registry.set_ready(false);
    served.kv().put(put("a", "1")).await.unwrap();
    served.registry.local.set_vote(2, true);
    assert_eq!(said(&served.kv().put(put("a", "2")).await.unwrap_err()), ["no_leader", "not-applied"]);
}
