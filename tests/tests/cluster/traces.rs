//! Traces of three servers, as a collector receives them.

use std::{
    sync::mpsc,
    time::{Duration, SystemTime},
};

use axum::{Json, Router, routing::post};
use serde_json::Value;
use spine_tests::cluster::{Cluster, SERVERS};

const TRACE: &str = "0123456789abcdef0123456789abcdef";
const CLIENT_SPAN: &str = "00000000000000aa";

/// Spans below one, as `NAME@SERVER(CHILDREN)` in the order of their names.
fn tree(spans: &[(String, Value)], parent: &Value) -> String {
    let children = spans.iter().filter(|(_, span)| span["parentSpanId"] == *parent);
    let mut shown: Vec<_> = children
        .map(|(server, span)| {
            format!(
                "{}@{server}({})",
                span["name"].as_str().unwrap_or_default(),
                tree(spans, &span["spanId"])
            )
        })
        .collect();
    shown.sort();
    shown.join(" ").replace("()", "")
}

#[test]
fn a_write_is_traced_through_forward_log_apply_and_watch() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, exports) = mpsc::channel();
    let collect = post(async move |Json(export): Json<Value>| drop(sender.send(export)));
    runtime.spawn(axum::serve(listener, Router::new().route("/v1/traces", collect)).into_future());
    let place = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(place.path(), &["--otlp-endpoint", &url]);
    let leader = cluster.leader();
    let follower = (leader + 1) % SERVERS;

    let client = spine_tests::http::builder().build().unwrap();
    let put = client.put(format!("http://{}/v1/kv/private-name", cluster.http(follower)));
    let sent = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    assert!(
        put.header("traceparent", format!("00-{TRACE}-{CLIENT_SPAN}-01"))
            .send()
            .unwrap()
            .status()
            .is_success()
    );

    let mut spans = Vec::new();
    while spans.len() < 8 {
        let export = exports.recv_timeout(Duration::from_secs(30)).unwrap_or_else(|_| panic!("{spans:#?}"));
        let resource = &export["resourceSpans"][0];
        let is_leader = resource["resource"]["attributes"][1]["value"]["stringValue"] == cluster.name(leader);
        let server = if is_leader { "leader" } else { "follower" };
        let all = resource["scopeSpans"][0]["spans"].as_array().unwrap().iter();
        spans.extend(
            all.filter(|span| span["traceId"] == TRACE).map(|span| (server.to_owned(), span.clone())),
        );
    }
    assert_eq!(
        tree(&spans, &CLIENT_SPAN.into()),
        "PUT /v1/kv@follower(forward@follower(apply@follower propose@leader(apply@leader log@leader watch@leader) watch@follower))"
    );
    for (_, span) in spans {
        let [start, end] = ["startTimeUnixNano", "endTimeUnixNano"]
            .map(|time| Duration::from_nanos(span[time].as_str().unwrap().parse().unwrap()));
        assert!(start <= end && start.abs_diff(sent) < Duration::from_secs(10), "{span}");
    }
}
