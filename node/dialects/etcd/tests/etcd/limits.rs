//! Limits, and requests that no client library sends.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use axum::body::Body;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Request};
use proptest::prelude::*;
use spine_etcd::limits;
use spine_etcd_proto::etcdserverpb::{self as pb, lease_client::LeaseClient, request_op};
use spine_registry::Registry;
use tokio::time::Instant;
use tonic::{Code, Status};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::ServiceExt;

use crate::{
    ranges::{everything, filled},
    server::{TestServer, paused_runtime, put, settled, text},
    watches::Watches,
};

/// Sends a body as it is, and returns the code in the response's head.
async fn raw(server: &TestServer, path: &str, version: &[u8], body: impl Into<Body>) -> Option<Code> {
    let request = Request::post(format!("/etcdserverpb.{path}")).header("content-type", "application/grpc");
    let request = request.header("client-api-version", HeaderValue::from_bytes(version).unwrap());
    let response = server.router.clone().oneshot(request.body(body.into()).unwrap()).await.unwrap();
    Status::from_header_map(response.headers()).map(|status| status.code())
}

#[tokio::test(start_paused = true)]
async fn malformed_and_slow_calls_are_refused() {
    let server = TestServer::new().await;
    for (path, version, body, code) in [
        ("KV/Txn", b"3", vec![0; 5], None),
        ("KV/Txn", b"\xff", vec![0; 5], Some(Code::InvalidArgument)),
        ("KV/Other", b"3", vec![0; 5], Some(Code::Unimplemented)),
        ("KV/Txn", b"3", vec![1, 0, 0, 0, 0], Some(Code::Unimplemented)),
        ("KV/Txn", b"3", vec![0, 0, 0, 0, 1], Some(Code::Internal)),
        ("KV/Txn", b"3", vec![0; 10], Some(Code::Internal)),
    ] {
        assert_eq!(raw(&server, path, version, body).await, code);
    }
    let (silence, began) = (stream::pending::<Result<String, Infallible>>(), Instant::now());
    let code = raw(&server, "KV/Put", b"3", Body::from_stream(silence)).await;
    assert_eq!((code, began.elapsed()), (Some(Code::DeadlineExceeded), limits::REQUEST_TIME_MAX));
    assert_eq!(server.post("kv/put", "{").await.status(), 400);
    assert_eq!(server.post("kv/txn", "\u{feff}").await.status(), 200);
}

#[tokio::test]
async fn requests_have_a_limited_size() {
    let server = TestServer::new().await;
    let refused = server.kv().put(put("a", limits::MESSAGE_BYTES_MAX)).await;
    assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
    for (path, bytes) in [("kv/put", limits::JSON_BYTES_MAX), ("watch", limits::JSON_STREAMED_BYTES_MAX)] {
        let response = server.post(path, format!("\"{}", "x".repeat(bytes))).await;
        assert!(text(response).await.contains("request is too large"));
    }
    let complete = format!(r#"{{"unknown": "{}"}} !"#, "x".repeat(limits::JSON_STREAMED_BYTES_MAX));
    assert!(text(server.post("watch", complete).await).await.contains("request is too large"));
}

#[tokio::test]
async fn inner_transactions_share_the_limit_of_operations() {
    let server = TestServer::new().await;
    let repeated = |txn, count| {
        let request = Some(request_op::Request::RequestTxn(txn));
        pb::TxnRequest { failure: vec![pb::RequestOp { request }; count], ..Default::default() }
    };
    let nested = |inner| repeated(repeated(pb::TxnRequest::default(), inner), 100);
    server.kv().txn(nested(28)).await.unwrap();
    let refused = server.kv().txn(nested(29)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: too many operations in txn request");
}

#[tokio::test]
async fn the_gateway_converts_no_huge_response() {
    let server = TestServer::new().await;
    for number in 0..limits::JSON_RESPONSE_BYTES_MAX >> 20 {
        server.put(number.to_string(), 1 << 20).await;
    }
    let response = server.post("kv/range", r#"{"key": "AA==", "range_end": "AA=="}"#).await;
    assert_eq!(response.status(), 429);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_a_range_is_cut_off() {
    let mut stream = filled().await.kv().range_stream(everything()).await.unwrap().into_inner();
    stream.message().await.unwrap();
    settled(std::future::pending::<()>()).await;
    tokio::time::advance(limits::READ_PAUSE_MAX).await;
    settled(std::future::pending::<()>()).await;
    let rest = stream.map_ok(drop).try_collect::<()>().await;
    assert_eq!(rest.unwrap_err().code(), Code::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn renewals_are_answered_in_order_and_read_only_as_fast() {
    let (server, read) = (TestServer::new().await, Arc::new(AtomicUsize::new(0)));
    let counter = read.clone();
    let requests = stream::iter(1..1_000_000).map(move |id| {
        counter.fetch_add(1, Relaxed);
        pb::LeaseKeepAliveRequest { id }
    });
    let responses = LeaseClient::new(server.router).lease_keep_alive(requests).await.unwrap().into_inner();
    settled(std::future::pending::<()>()).await;
    assert!(read.load(Relaxed) < 4 * limits::RENEWALS_PENDING_MAX);
    let ids: Vec<_> = responses.map_ok(|response| response.id).take(10_000).try_collect().await.unwrap();
    assert!(ids.into_iter().eq(1..=10_000));
}

#[tokio::test(start_paused = true)]
async fn watchers_are_limited_until_their_stream_ends() {
    const KEY_BYTES: usize = 1 << 20;
    let server = TestServer::new().await;
    let request = pb::WatchCreateRequest { key: vec![1; KEY_BYTES].into(), ..Default::default() };
    let is_refused = async |watches: &mut Watches| {
        watches.create(request.clone());
        watches.next().await.unwrap().canceled
    };
    let (mut first, mut second) = (Watches::open(&server).await, Watches::open(&server).await);
    for _ in 0..limits::WATCHERS_MAX / (2 * KEY_BYTES / 256 + 1) {
        assert!(!is_refused(&mut first).await);
    }
    assert!(is_refused(&mut second).await);
    drop(first);
    assert!(!is_refused(&mut second).await);
}

#[tokio::test]
async fn the_health_service_reports_a_stop_before_its_stream_ends() {
    let server = TestServer::new().await;
    let mut client = HealthClient::new(server.router);
    let of = |service: &str| HealthCheckRequest { service: service.into() };
    assert_eq!(client.check(of("")).await.unwrap().into_inner().status().as_str_name(), "SERVING");
    assert_eq!(client.check(of("other")).await.unwrap_err().code(), Code::NotFound);
    let stream = client.watch(of("")).await.unwrap().into_inner();
    server.local.hub().close();
    let seen: Vec<_> =
        stream.map_ok(|seen| seen.status().as_str_name()).map_err(|status| status.code()).collect().await;
    assert_eq!(seen, [Ok("SERVING"), Ok("NOT_SERVING"), Err(Code::Unavailable)]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Messages with a key and extreme numbers in any fields.
    #[test]
    fn no_number_causes_a_panic(fields in prop::collection::vec((1..14_u32, prop::sample::select(&[i64::MIN, -1, 1, 2, i64::MAX][..])), 0..4)) {
        paused_runtime().block_on(async {
            let server = TestServer::new().await;
            for (paths, key) in [
                (&["KV/Put", "KV/Range", "KV/DeleteRange"][..], &b"\x0a\x01a\x12\x01z"[..]),
                (&["KV/Compact", "Lease/LeaseGrant", "Lease/LeaseTimeToLive", "Maintenance/HashKV", "Maintenance/Alarm"], b""),
            ] {
                let mut message = key.to_vec();
                for (tag, number) in &fields {
                    prost::encoding::int64::encode(*tag, number, &mut message);
                }
                let body = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &message[..]].concat();
                for path in paths {
                    assert_ne!(raw(&server, path, b"3", body.clone()).await, Some(Code::Unavailable));
                }
            }
        });
    }
}
