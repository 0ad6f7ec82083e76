//! Restoring a snapshot into the running cluster.

use super::both_apis::{BothApis, assert_refused};

#[tokio::test]
async fn only_a_whole_file_from_an_administrator_is_restored() {
    let apis = BothApis::start().await;
    let client = &apis.client;
    apis.register("a", "web", "web-1", &[]).await;
    // The archive can't compress it, so the file has several pieces.
    let noise =
        (0..100_000_u32).flat_map(|number| crc32c::crc32c(number.to_string().as_bytes()).to_be_bytes());
    let value: bytes::Bytes = noise.collect();
    client.kv.put("saved", value.clone()).await.unwrap();
    let file = apis.consul("GET", "/v1/snapshot", "").await;
    client.kv.put("saved", "changed").await.unwrap();
    client.catalog.deregister(Some("a"), "web-1").await.unwrap();

    for broken in [file.slice(..file.len() - 100), "no snapshot".into(), "".into()] {
        assert_refused(client.admin.restore_snapshot(broken).await, "invalid: ");
    }
    assert_eq!(apis.resolved("web").await, [""; 0]);
    client.admin.restore_snapshot(file.clone()).await.unwrap();
    assert_eq!(apis.resolved("web").await, ["web-1"]);
    assert_eq!(apis.consul("GET", "/v1/kv/saved?raw", "").await, value);

    apis.registry.catalog_token("reader", &[]).await;
    apis.enforce().await;
    assert_refused(apis.client_with("reader").admin.restore_snapshot(file).await, "no_rule");
}
