//! Long responses take turns by client, and the busiest clients are named.

use std::net::SocketAddr;

use axum::{body::Body, extract::ConnectInfo};
use http::StatusCode;
use spine_core::access::Mode;
use spine_fixtures::{
    governed::Governed,
    worker::{occupy_worker, with_one_worker},
};
use spine_registry::{Registry, fair::Client, workers::half_of_the_processors};
use tokio::task::{JoinSet, yield_now};
use tower::ServiceExt;

/// The flood's last request is the watcher's own, so the two share one response.
#[test]
fn a_watcher_passes_a_flood_of_long_lists_also_if_the_flooder_asks_for_the_same() {
    with_one_worker(async {
        let server = Governed::start(Mode::Open, false).await;
        for number in 0..40 {
            server.put(&format!("long/{number}")).await;
        }
        let index = server.get("/v1/kv/long/?keys", None).await.1;
        let mut requests = JoinSet::new();
        let mut ask = |host: u8, options: String| {
            let peer = ConnectInfo(SocketAddr::from(([10, 0, 0, host], 1)));
            let request = http::Request::get(format!("/v1/kv/long/?keys&{options}")).extension(peer);
            let request = request.body(Body::empty()).unwrap();
            let answering = server.router.clone().oneshot(request);
            requests.spawn(async move { (host, answering.await.unwrap().status()) });
        };
        let occupied = occupy_worker();
        server.put("long/new").await;
        let threads = half_of_the_processors();
        for number in 0..threads + 64 {
            ask(1, format!("other={number}"));
        }
        for host in [1, 2] {
            ask(host, format!("index={index}"));
            for _ in 0..100 {
                yield_now().await;
            }
        }
        assert!(requests.try_join_next().is_none(), "all of them need a thread");
        drop(occupied);
        let answers = requests.join_all().await;
        assert!(answers.iter().all(|(_, status)| *status == StatusCode::OK), "{answers:?}");
        let place = answers.iter().position(|(host, _)| *host == 2).unwrap();
        assert!(place <= 2 * threads + 2, "{place} lists were made before the watcher's");
        let busiest = server.local.hub().workload().busiest();
        assert!(
            busiest.iter().any(|busy| busy.client == Client::Address([10, 0, 0, 1].into())),
            "{busiest:?}"
        );
    });
}
