//! Tests of large requests and long responses, which must not occupy the serving threads.

use spine_fixtures::worker::{needs_worker, with_one_worker};
use spine_proto::v1::{
    self, catalog_client::CatalogClient, health_client::HealthClient, kv_client::KvClient,
};
use spine_registry::limits::UNCHECKED_BYTES_MAX;

use super::{
    bounds::{put_of, served_here},
    served::{photo, ttl_check},
};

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
