//! Large requests and long responses, which must not occupy the serving threads.

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use serde_json::{Value, json};
use spine_etcd::limits::{INLINE_JSON_BYTES_MAX, INLINE_PROTOBUF_BYTES_MAX};
use spine_etcd_proto::etcdserverpb::{
    self as pb, request_op::Request, watch_client::WatchClient, watch_request::RequestUnion,
};
use spine_fixtures::worker::{needs_worker, occupy_worker, served_alone, with_one_worker};
use spine_registry::limits::{COSTLY_REQUESTS_MAX, UNCHECKED_BYTES_MAX};

use crate::{
    ranges::{everything, filled},
    server::{TestServer, put, text},
};

#[test]
fn only_long_responses_of_the_gateway_are_converted_on_other_threads() {
    with_one_worker(async {
        let server = TestServer::new().await;
        for (key, bytes, is_long) in [("a", 100, false), ("b", INLINE_JSON_BYTES_MAX, true)] {
            let revision = server.put(key, bytes).await;
            let key = BASE64_STANDARD.encode(key);
            for (path, body) in [
                ("kv/range", json!({"key": key})),
                ("kv/txn", json!({"success": [{"request_range": {"key": key}}]})),
                ("watch", json!({"create_request": {"key": key, "start_revision": revision}})),
                ("kv/deleterange", json!({"key": key, "prev_kv": true})),
            ] {
                let call = async {
                    let mut pieces = server.post(path, body.to_string()).await.into_body().into_data_stream();
                    // Until the value has arrived, which is `vvv…`.
                    while !str::from_utf8(&pieces.next().await.unwrap().unwrap()).unwrap().contains("dnZ2") {}
                };
                assert_eq!(needs_worker(call).await, is_long, "{path} {bytes}");
            }
        }
    });
}

#[test]
fn only_long_responses_over_grpc_are_encoded_on_other_threads() {
    with_one_worker(async {
        let server = filled().await;
        let long = i64::try_from(INLINE_PROTOBUF_BYTES_MAX / 10_000 + 1).unwrap();
        for (limit, is_long) in [(10, false), (long, true)] {
            let range = pb::RangeRequest { limit, ..everything() };
            let success = vec![pb::RequestOp { request: Some(Request::RequestRange(range.clone())) }];
            let txn = pb::TxnRequest { success, ..Default::default() };
            let mut kv = server.kv();
            assert_eq!(needs_worker(async { kv.txn(txn).await.unwrap() }).await, is_long);
            assert_eq!(needs_worker(async { kv.range(range.clone()).await.unwrap() }).await, is_long);
            let streamed = async {
                let pieces = kv.range_stream(range).await.unwrap().into_inner();
                pieces.try_collect::<Vec<_>>().await.unwrap()
            };
            assert_eq!(needs_worker(streamed).await, is_long);
        }
    });
}

#[tokio::test]
async fn the_gateway_sends_a_long_range_in_pieces_that_form_one_message() {
    let server = filled().await;
    for limit in [0, 200] {
        let range = json!({"key": "AA==", "range_end": "AA==", "limit": limit});
        let body = server.post("kv/range", range.to_string()).await.into_body();
        let pieces: Vec<_> = body.into_data_stream().try_collect().await.unwrap();
        assert!(pieces.iter().all(|piece| piece.len() < 1 << 20));
        let mut joined: Value = serde_json::from_slice(&pieces.concat()).unwrap();
        let txn = json!({"success": [{"request_range": range}]});
        let whole: Value = text(server.post("kv/txn", txn.to_string()).await).await.parse().unwrap();
        assert_eq!(joined["header"], whole["header"]);
        let whole = &whole["responses"][0]["response_range"];
        joined["header"] = whole["header"].clone();
        assert!(joined == *whole, "limit {limit}");
    }
}

#[test]
fn only_large_requests_are_decoded_on_other_threads() {
    with_one_worker(async {
        let server = TestServer::new().await;
        for (bytes, is_large) in [(100, false), (UNCHECKED_BYTES_MAX, true)] {
            assert_eq!(needs_worker(server.put("a", bytes)).await, is_large);
            let body = json!({"key": "YQ==", "unknown": "x".repeat(bytes)}).to_string();
            let call = async { assert_eq!(server.post("kv/put", body).await.status(), 200) };
            assert_eq!(needs_worker(call).await, is_large);
            let create = pb::WatchCreateRequest { key: vec![1; bytes].into(), ..Default::default() };
            let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let call = async {
                let responses = WatchClient::new(server.router.clone()).watch(stream::iter([request])).await;
                assert!(responses.unwrap().into_inner().message().await.unwrap().unwrap().created);
            };
            assert_eq!(needs_worker(call).await, is_large);
        }
    });
}

#[test]
fn a_limited_number_of_large_requests_wait() {
    with_one_worker(async {
        let server = TestServer::new().await;
        let call = || Box::pin(async { server.kv().put(put("a", UNCHECKED_BYTES_MAX)).await });
        let occupied = occupy_worker();
        let mut waiting = Box::pin(join_all((0..COSTLY_REQUESTS_MAX).map(|_| call())));
        assert!(served_alone(&mut waiting).await.is_none());
        let refused = served_alone(&mut call()).await.unwrap().unwrap_err();
        assert_eq!(refused.message(), "etcdserver: too many requests");
        server.put("small", 1).await;
        drop(occupied);
        assert!(waiting.await.iter().all(Result::is_ok));
    });
}
