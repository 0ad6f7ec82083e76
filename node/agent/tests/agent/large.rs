//! Long responses, large requests, and servers that die of them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{io, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{future::join_all, stream};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use spine_agent::limits;
use tokio::time::Instant;

use crate::mock_cluster::{MIB, MockCluster, PUT_TIME, Transport, content, let_pass};

const LONG: usize = limits::AGENT_KEPT_BYTES_MAX + MIB;
const TRANSPORTS: [Transport; 2] = [Transport::Plain, Transport::Multiplexed];

async fn whole(response: hyper::Result<Response<Incoming>>) -> hyper::Result<Response<Bytes>> {
    let (head, body) = response?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

async fn status(cluster: &MockCluster, bytes: usize, parameters: &str) -> u16 {
    whole(cluster.get(bytes, parameters).await).await.unwrap().status().as_u16()
}

#[tokio::test(start_paused = true)]
async fn a_response_of_any_size_and_form_arrives_as_it_is() {
    for transport in TRANSPORTS {
        let cluster = MockCluster::start(transport).await;
        let forms = ["", "chunked", "gzip", "chunked&gzip"];
        let cases = forms.iter().flat_map(|form| [(0, *form), (100_000, *form), (LONG, *form)]);
        for (bytes, form) in cases.chain([(limits::AGENT_ANSWER_BYTES_MAX + 1, "")]) {
            let response = whole(cluster.get(bytes, form).await).await.unwrap();
            let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
            let length = (bytes < LONG || form.is_empty()).then(|| bytes.to_string());
            let headers = ["x-consul-index", "content-encoding", "content-length"].map(header);
            assert_eq!(headers, [Some("7".to_owned()), None, length], "{transport:?} {bytes} {form}");
            assert!(*response.body() == content(bytes), "{transport:?} {bytes} {form}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_breaks_off_is_an_error_and_is_not_kept() {
    let forms = ["cut", "chunked&cut", "chunked&hangs", "chunked&gzip&cut", "chunked&gzip&ends"];
    for transport in TRANSPORTS {
        let cluster = MockCluster::start(transport).await;
        for form in forms {
            assert_eq!(status(&cluster, 100_000, form).await, 500, "{transport:?} {form}");
            let began = Instant::now();
            assert!(whole(cluster.get(LONG, form).await).await.is_err(), "{transport:?} {form}");
            assert!(began.elapsed() < limits::AGENT_ANSWER_PAUSE_MAX + Duration::from_secs(1));
        }
        assert_eq!(status(&cluster, 100_000, "stale").await, 200);
        cluster.kill_all();
        assert_eq!(status(&cluster, 100_000, "stale").await, 200);
        for form in forms {
            for bytes in [100_000, LONG] {
                assert_eq!(status(&cluster, bytes, &format!("{form}&stale")).await, 500);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_response_outlasts_one_that_finds_no_room() {
    for form in ["stale", "chunked&stale"] {
        let cluster = MockCluster::start(Transport::Plain).await;
        assert_eq!(status(&cluster, MIB, form).await, 200);
        let mut unread = Vec::new();
        for _ in 0..limits::AGENT_HELD_BYTES_MAX / MIB {
            unread.push(cluster.get(MIB, "consistent").await.unwrap());
        }
        assert_eq!(status(&cluster, MIB, form).await, 200);
        drop(unread);
        cluster.kill_all();
        assert_eq!(status(&cluster, MIB, form).await, 200, "{form}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_that_polls_a_short_list_outlasts_the_loss_of_its_server() {
    let cluster = MockCluster::start(Transport::Plain).await;
    assert_eq!(status(&cluster, 200, "recurse&consistent").await, 200);
    let_pass(Duration::from_secs(10)).await;
    // The index makes the mock hold the read until it is killed.
    let (found, ()) = tokio::join!(status(&cluster, 200, "recurse&consistent&index=7"), async {
        let_pass(Duration::from_secs(1)).await;
        cluster.kill_one().await;
    });
    assert_eq!(found, 200);
}

#[tokio::test(start_paused = true)]
async fn each_watcher_of_a_long_list_gets_it_at_its_own_pace() {
    let cluster = MockCluster::start(Transport::Multiplexed).await;
    let began = Instant::now();
    let responses = join_all((0..3).map(|_| cluster.get(LONG, "recurse&index=6"))).await;
    for response in responses.into_iter().rev() {
        assert!(*whole(response).await.unwrap().body() == content(LONG));
    }
    assert!(began.elapsed() < Duration::from_secs(11), "nobody waits twice");
}

#[tokio::test(start_paused = true)]
async fn a_list_that_kills_a_server_reaches_no_other() {
    for transport in TRANSPORTS {
        for parameters in ["recurse&deadly", "keys&deadly&index=6"] {
            let cluster = MockCluster::start(transport).await;
            let response = whole(cluster.get(1, parameters).await).await.unwrap();
            assert_eq!(response.status(), 500);
            assert!(String::from_utf8_lossy(response.body()).contains("asked no other server"));
            assert_eq!(status(&cluster, 1, "recurse").await, 200);
            assert_eq!(cluster.dead_servers(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn watches_outlast_the_loss_of_their_server() {
    for transport in TRANSPORTS {
        let cluster = MockCluster::start(transport).await;
        assert_eq!(status(&cluster, 1, "recurse").await, 200);
        let after = async |seconds, bytes, parameters| {
            let_pass(Duration::from_secs(seconds)).await;
            let response = cluster.get(bytes, parameters).await.unwrap();
            (response.status().as_u16(), response.headers().contains_key("age"))
        };
        let kill = async {
            let_pass(Duration::from_secs(8)).await;
            cluster.kill_one().await;
        };
        // A list that was short, one that has been waiting, and a key.
        let watches =
            [after(1, 1, "recurse&index=7"), after(0, 2, "recurse&index=7"), after(7, 3, "index=7")];
        assert_eq!(tokio::join!(join_all(watches), kill).0, [(200, false); 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn large_requests_wait_for_room_and_short_ones_pass() {
    let cluster = MockCluster::start(Transport::Plain).await;
    let put = async |body: Body| {
        let began = Instant::now();
        let response = cluster.send(Request::put("/v1/kv/a").body(body).unwrap()).await.unwrap();
        (response.status().as_u16(), began.elapsed().as_secs())
    };
    let at_once = limits::AGENT_REQUESTS_BYTES_MAX / limits::AGENT_REQUEST_BYTES_MAX;
    let rounds = usize::try_from(limits::AGENT_REQUEST_WAIT_MAX.as_secs() / PUT_TIME.as_secs()).unwrap() + 1;
    let large =
        join_all((0..=at_once * rounds).map(|_| put(content(limits::AGENT_REQUEST_BYTES_MAX).into())));
    let others = async {
        let_pass(Duration::from_secs(1)).await;
        assert!(cluster.counts().received_bytes < limits::AGENT_REQUESTS_BYTES_MAX + MIB);
        let short = put(content(limits::AGENT_UNCOUNTED_BODY_BYTES_MAX).into()).await;
        assert_eq!(short, (200, PUT_TIME.as_secs()));
        let chunked = |bytes| Body::from_stream(stream::iter([io::Result::Ok(content(bytes))]));
        let (short, in_chunks) =
            tokio::join!(put(chunked(limits::AGENT_UNCOUNTED_BODY_BYTES_MAX)), put(chunked(MIB)));
        assert_eq!(short, (200, PUT_TIME.as_secs()));
        assert!(in_chunks.0 == 200 && in_chunks.1 > PUT_TIME.as_secs(), "{in_chunks:?}");
    };
    let (mut outcomes, ()) = tokio::join!(large, others);
    outcomes.retain(|(status, _)| *status != 200);
    assert_eq!(outcomes, [(429, limits::AGENT_REQUEST_WAIT_MAX.as_secs())]);
}
