//! Tests of large requests and long responses, which must not occupy the serving threads.

use std::sync::mpsc;

use futures::FutureExt;
use spine_proto::v1::{
    self, catalog_client::CatalogClient, health_client::HealthClient, kv_client::KvClient,
};
use spine_registry::limits::UNCHECKED_BYTES_MAX;

use super::{
    bounds::{put_of, served_here},
    served::{photo, ttl_check},
};

/// Runs a test on a runtime with one thread for long work.
fn with_one_worker(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().max_blocking_threads(1).build().unwrap().block_on(test);
}

/// Occupies that thread until the result is dropped.
fn occupy_worker() -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    tokio::task::spawn_blocking(move || released.recv());
    release
}

/// Result of a call, if the serving thread reaches it alone.
async fn served_alone<T>(call: &mut (impl Future<Output = T> + Unpin)) -> Option<T> {
    for _ in 0..1_000 {
        if let Some(result) = (&mut *call).now_or_never() {
            return Some(result);
        }
        tokio::task::yield_now().await;
    }
    None
}

/// Completes a call. Returns true if it needed the thread for long work.
async fn needs_worker<T>(call: impl Future<Output = T>) -> bool {
    let occupied = occupy_worker();
    let mut call = Box::pin(call);
    let waits = served_alone(&mut call).await.is_none();
    drop(occupied);
    if waits {
        call.await;
    }
    waits
}

#[test]
fn only_large_messages_are_decoded_on_other_threads() {
    with_one_worker(async {
        let (_registry, routes) = served_here().await;
        let mut kv = KvClient::new(routes);
        for (bytes, is_large) in [(100, false), (UNCHECKED_BYTES_MAX + 1, true)] {
            assert_eq!(needs_worker(async { kv.put(put_of(bytes)).await.unwrap() }).await, is_large);
        }
    });
}

#[test]
fn only_queries_of_many_rows_are_answered_on_other_threads() {
    with_one_worker(async {
        let (_registry, routes) = served_here().await;
        let (mut catalog, mut health) = (CatalogClient::new(routes.clone()), HealthClient::new(routes));
        for (instances, is_large) in [(1, false), (100, true)] {
            for number in 0..instances {
                let instance = photo(&format!("p{number}"), "1", 1);
                catalog
                    .register(v1::RegisterRequest { checks: vec![ttl_check()], ..instance })
                    .await
                    .unwrap();
            }
            let request = v1::ResolveRequest { service: "photo".into(), ..Default::default() };
            assert_eq!(needs_worker(async { catalog.resolve(request).await.unwrap() }).await, is_large);
            let request = v1::ServiceInstancesRequest { service: "photo".into(), ..Default::default() };
            let call = async { catalog.service_instances(request).await.unwrap() };
            assert_eq!(needs_worker(call).await, is_large);
            let call = async { health.list_checks(v1::ListChecksRequest::default()).await.unwrap() };
            assert_eq!(needs_worker(call).await, is_large);
        }
    });
}
