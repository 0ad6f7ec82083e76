//! Tests of many clients that wait for one service through Consul's API: which ones a change wakes, and their
//! responses.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::sync::Arc;

use axum::{Router, body::Body};
use http::Request;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_core::{NodeName, Query, ServiceHealth, ServiceName, WallTime};
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{Registry, local::Local};
use tower::ServiceExt;

/// More clients than are handled between other requests.
const INSTANCES: usize = 100;
const CLIENTS: usize = 20;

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

fn served() -> (Arc<Local>, Router) {
    let node = NodeName::parse("s1").unwrap();
    let local = Arc::new(Local::new(node.clone()));
    let settings = spine_consul::Settings {
        datacenter: "dc1".into(),
        node,
        default_service_ttl: HeartbeatTtl::Off,
        version: "0".into(),
        host: Arc::new(TestHost),
    };
    (local.clone(), spine_consul::router(local, settings))
}

async fn register(router: &Router, body: Value) {
    let request = Request::put("/v1/catalog/register").body(Body::from(body.to_string()));
    let answer = router.clone().oneshot(request.unwrap()).await.unwrap();
    assert!(answer.status().is_success());
}

/// Registers an instance on its own node.
async fn register_instance(router: &Router, number: usize, port: u16) {
    let service = json!({"Service": "web", "Port": port});
    let node = format!("n{number}");
    register(router, json!({"Node": node, "Address": "10.0.0.1", "Service": service})).await;
}

async fn report(router: &Router, node: &str, status: &str) {
    let check = json!({"Name": "ping", "Status": status});
    register(router, json!({"Node": node, "Address": "10.0.0.1", "Check": check})).await;
}

/// Waits until `count` clients wait for a change.
async fn until_parked(local: &Local, count: usize) {
    while local.hub().waiting() < count {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn only_changes_of_its_own_nodes_wake_the_waiters_for_a_service() {
    let (local, router) = served();
    for number in 0..INSTANCES {
        register_instance(&router, number, 80).await;
    }
    let query = ServiceHealth(ServiceName::parse("web").unwrap());
    let interest = query.head(&local.hub().newest()).interest;
    let ticket = local.hub().enroll(&interest).unwrap();
    report(&router, "elsewhere", "critical").await;
    assert!(ticket.quiet_through().is_some());
    report(&router, "n7", "critical").await;
    assert!(ticket.quiet_through().is_none());
}

#[tokio::test]
async fn clients_that_wait_for_the_same_service_share_a_response() {
    let (local, router) = served();
    for number in 0..INSTANCES {
        register_instance(&router, number, 80).await;
    }
    let index = local.hub().newest().index();
    let ask = || {
        let url = format!("/v1/health/service/web?index={index}&wait=1m");
        let request = Request::get(url).body(Body::empty()).unwrap();
        tokio::spawn(router.clone().oneshot(request))
    };
    let clients: Vec<_> = (0..CLIENTS).map(|_| ask()).collect();
    until_parked(&local, CLIENTS).await;
    register_instance(&router, 7, 81).await;
    let mut bodies = Vec::new();
    for client in clients {
        let answer = client.await.unwrap().unwrap();
        assert_eq!(answer.headers()["x-consul-index"], (index.0 + 1).to_string());
        let first = answer.into_body().frame().await.unwrap().unwrap();
        bodies.push(first.into_data().unwrap());
    }
    let places: std::collections::BTreeSet<_> = bodies.iter().map(|body| body.as_ptr()).collect();
    assert_eq!(places.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn above_a_thousand_hosts_only_agents_that_accept_them_get_rare_beats() {
    let (_local, router) = served();
    // The announced interval, and the time until the first beat.
    let beats = async |accepted: &str| {
        let request = Request::get("/v1/spine/host/servers").header("x-spine-follow", accepted);
        let mut body =
            router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_body();
        let mut line = async || body.frame().await.unwrap().unwrap().into_data().unwrap();
        let first: Value = serde_json::from_slice(&line().await).unwrap();
        let began = tokio::time::Instant::now();
        assert_eq!(line().await, "\n");
        (first["BeatMs"].as_u64(), began.elapsed().as_millis() / 100)
    };
    assert_eq!(beats("5000").await, (None, 15));
    for number in 0..=1_000 {
        register(&router, json!({"Node": format!("n{number}"), "Address": "10.0.0.1"})).await;
    }
    assert_eq!(beats("5000").await, (Some(5_000), 50));
    for accepted in ["true", "1500", "-1"] {
        assert_eq!(beats(accepted).await, (None, 15), "{accepted}");
    }
}
