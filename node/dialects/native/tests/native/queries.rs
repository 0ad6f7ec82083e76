//! Executing and explaining prepared queries.

use serde_json::json;
use spine_core::{
    access::{Access, Resource},
    limits,
};
use spine_proto::v1;

use super::both_apis::{BothApis, assert_refused, ids};

/// Registry with the template `find-SERVICE`, which leaves out canaries.
async fn with_template() -> BothApis {
    let apis = BothApis::start().await;
    for (node, id, tags) in [("a", "web-1", &[][..]), ("b", "web-2", &[]), ("c", "web-3", &["canary"])] {
        apis.register(node, "web", id, tags).await;
    }
    let query = json!({
        "Name": "find-", "Template": {"Type": "name_prefix_match", "Regexp": "^find-(.+)$"},
        "Service": {"Service": "${match(1)}", "Tags": ["!canary"]}, "DNS": {"TTL": "10s"},
    });
    apis.consul("POST", "/v1/query", &query.to_string()).await;
    apis
}

#[tokio::test]
async fn a_template_finds_the_instances_with_the_near_ones_first() {
    let apis = with_template().await;
    let queries = apis.client.queries();
    for (near, expected) in [("a", ["web-1", "web-2"]), ("b", ["web-2", "web-1"])] {
        let request =
            v1::ExecuteQueryRequest { name: "find-web".into(), near: near.into(), ..Default::default() };
        let found = queries.execute_with(request).await.unwrap().unwrap();
        assert_eq!(ids(&found.endpoints), expected);
        assert_eq!((&*found.service, found.more, found.dns_ttl_ms), ("web", false, Some(10_000)));
    }
    let explained = queries.explain("find-web").await.unwrap().unwrap();
    assert_eq!((&*explained.name, &*explained.service, &*explained.tags[0]), ("find-", "web", "!canary"));
    assert_eq!(queries.execute("other").await, Ok(None));
    assert_eq!(queries.explain("other").await, Ok(None));
    assert_refused(queries.execute(&"x".repeat(limits::QUERY_NAME_BYTES_MAX + 1)).await, "at most 512 bytes");
}

#[tokio::test]
async fn each_execution_has_an_order_of_its_own() {
    let apis = with_template().await;
    let mut firsts = std::collections::BTreeSet::new();
    for _ in 0..40 {
        let request = v1::ExecuteQueryRequest { name: "find-web".into(), limit: 1, ..Default::default() };
        let found = apis.client.queries().execute_with(request).await.unwrap().unwrap();
        assert!(found.more);
        firsts.extend(ids(&found.endpoints));
    }
    assert_eq!(Vec::from_iter(firsts), ["web-1", "web-2"]);
}

#[tokio::test]
async fn executing_needs_rights_to_the_instances_and_explaining_to_the_query() {
    let apis = with_template().await;
    apis.registry.catalog_token("catalog", &[]).await;
    apis.registry.catalog_token("query", &[(Access::Read, Resource::Query, "find-")]).await;
    apis.registry.token("keys", "app/").await;
    apis.enforce().await;
    for (token, count) in [("catalog", 2), ("keys", 0)] {
        let queries = apis.client_with(token).queries();
        assert_eq!(queries.execute("find-web").await.unwrap().unwrap().endpoints.len(), count);
        assert_refused(queries.explain("find-web").await, "no_rule");
    }
    assert!(apis.client_with("query").queries().explain("find-web").await.unwrap().is_some());
}
