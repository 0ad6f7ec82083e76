//! Filters on lists: they select what they select in Consul's API, on every page.

use serde_json::{Value, json};
use spine_client::CheckScope;
use spine_model::limits;
use spine_proto::v1::{self, catalog_client::CatalogClient};

use super::both_apis::{BothApis, assert_refused, ids};

async fn catalog() -> BothApis {
    let apis = BothApis::start().await;
    for (node, service, id, tags) in [
        ("a", "api", "api-1", &["blue"][..]),
        ("a", "web", "web-1", &["blue", "canary"]),
        ("b", "Db", "db-1", &[]),
        ("b", "web", "web-2", &["green"]),
        ("c", "Mail", "mail-1", &["blue"]),
        ("c", "web", "web-3", &["blue"]),
    ] {
        apis.register(node, service, id, tags).await;
    }
    apis
}

/// Texts at `pointer` in the elements that Consul's API lists with a filter. Some must match, and some not.
async fn in_consul(apis: &BothApis, path: &str, filter: &str, pointer: &str) -> Vec<String> {
    let texts = |list: Value| -> Vec<String> {
        match list.get("Services").unwrap_or(&list) {
            Value::Object(names) => names.keys().cloned().collect(),
            list => list
                .as_array()
                .unwrap()
                .iter()
                .map(|row| row.pointer(pointer).unwrap().as_str().unwrap().into())
                .collect(),
        }
    };
    let encoded: Vec<_> = filter.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let found = texts(apis.consul_get(&format!("/v1/{path}?filter={}", encoded.concat())).await);
    assert!(
        (1..texts(apis.consul_get(&format!("/v1/{path}")).await).len()).contains(&found.len()),
        "{filter}"
    );
    found
}

#[tokio::test]
async fn each_list_selects_what_consuls_does() {
    let apis = catalog().await;
    let client = &apis.client;
    for filter in ["Meta.rack == b", "Node matches `^[ac]$` and Datacenter == dc1"] {
        let nodes = client.catalog.nodes_where(filter).await.unwrap();
        let names: Vec<_> = nodes.into_iter().map(|node| node.name).collect();
        assert_eq!(names, in_consul(&apis, "catalog/nodes", filter, "/Node").await);
    }
    for filter in ["blue in ServiceTags", "NodeMeta.rack == b"] {
        let services = client.catalog.services_where(filter).await.unwrap();
        let mut names: Vec<_> = services.into_iter().map(|service| service.name).collect();
        let mut expected = in_consul(&apis, "catalog/services", filter, "").await;
        names.sort();
        expected.sort();
        assert_eq!(names, expected);
    }
    for filter in ["Node.Meta.rack != a", "canary in Service.Tags or Checks.Output matches `^gr`"] {
        let expected = in_consul(&apis, "health/service/web", filter, "/Service/ID").await;
        assert_eq!(ids(&client.catalog.instances_where("web", filter).await.unwrap()), expected);
        let request =
            v1::ResolveRequest { service: "web".into(), filter: filter.into(), ..Default::default() };
        let resolved = client.catalog.resolve_with(request).await.unwrap();
        assert_eq!(resolved.registered as usize, expected.len());
        assert_eq!(resolved.targets.into_iter().map(|target| target.id).collect::<Vec<_>>(), expected);
    }
    let filter = "Output contains blue and ServiceName == web";
    let checks = client.health.checks_where(CheckScope::All, filter).await.unwrap();
    let checks: Vec<_> = checks.into_iter().map(|check| check.definition.unwrap().id).collect();
    assert_eq!(checks, in_consul(&apis, "health/state/any", filter, "/CheckID").await);

    let instances = client.catalog.node_instances("a", "canary in Tags").await.unwrap().unwrap();
    let instances: Vec<_> = instances.into_iter().map(|instance| instance.service.unwrap().id).collect();
    assert_eq!(instances, in_consul(&apis, "catalog/node-services/a", "canary in Tags", "/ID").await);
    assert_eq!(client.catalog.node_instances("nowhere", "").await, Ok(None));
}

#[tokio::test]
async fn a_page_is_full_of_matches_and_says_whether_more_of_them_follow() {
    let apis = catalog().await;
    let mut catalog = CatalogClient::new(apis.channel());
    let mut pages = Vec::new();
    let mut after = String::new();
    for _ in 0..3 {
        let filter = "blue in ServiceTags".into();
        let request = v1::ListServicesRequest { limit: 1, after, filter, ..Default::default() };
        let mut page = catalog.list_services(request).await.unwrap().into_inner();
        let service = page.services.pop().unwrap();
        pages.push(format!("{} {} {}", service.name, service.passing, page.more));
        after = service.name;
    }
    assert_eq!(pages, ["api 1 true", "Mail 1 true", "web 2 false"]);

    let filter = "Node == b".into();
    let page = catalog.list_nodes(v1::ListNodesRequest { limit: 1, filter, ..Default::default() }).await;
    let page = page.unwrap().into_inner();
    assert_eq!((&*page.nodes[0].name, page.more, page.filtered), ("b", false, true));
}

#[tokio::test]
async fn the_instances_of_the_mesh_are_listed_in_pages() {
    let apis = catalog().await;
    let proxy = json!({"Service": "web-proxy", "Port": 1, "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}});
    let native = json!({"Service": "web", "ID": "web-4", "Port": 1, "Connect": {"Native": true}});
    for (node, service) in [("c", proxy), ("a", native)] {
        let registration = json!({"Node": node, "SkipNodeUpdate": true, "Service": service});
        apis.consul("PUT", "/v1/catalog/register", &registration.to_string()).await;
    }
    let catalog = &apis.client.catalog;
    assert_eq!(ids(&catalog.mesh_instances("web", "").await.unwrap()), ["web-4", "web-proxy"]);
    assert_eq!(ids(&catalog.mesh_instances("web", "Node.Node == c").await.unwrap()), ["web-proxy"]);
}

#[tokio::test]
async fn a_wrong_or_too_costly_filter_is_refused() {
    let apis = catalog().await;
    let catalog = &apis.client.catalog;
    // Also for an empty list, and for the selectors of another one.
    assert_refused(catalog.instances_where("nothing", "Meta.rack == a").await, "invalid: invalid filter: ");
    assert_refused(catalog.nodes_where("Node matches `(`").await, "invalid: invalid filter: ");
    let long = format!("Node == {}", "x".repeat(limits::FILTER_BYTES_MAX));
    assert_refused(catalog.nodes_where(&long).await, "at most 8192 are allowed");

    // Steps are counted before they are done: each byte of the output for each part of the expression.
    let (parts, bytes) = (1_000, 4_000);
    for number in 0..=limits::FILTER_STEPS_MAX / (parts * bytes) {
        let check = json!({"CheckID": number.to_string(), "Name": "c", "Output": "a".repeat(bytes)});
        let registration = json!({"Node": "a", "SkipNodeUpdate": true, "Check": check});
        apis.consul("PUT", "/v1/catalog/register", &registration.to_string()).await;
    }
    let costly = format!("Output matches `^b[bc]{{{parts}}}`");
    assert_refused(apis.client.health.checks_where(CheckScope::All, &costly).await, "steps on this list");
}

#[tokio::test]
async fn a_filter_sees_only_what_its_sender_may_read() {
    let apis = catalog().await;
    apis.registry.catalog_token("catalog", &[]).await;
    apis.registry.token("keys", "app/").await;
    apis.enforce().await;
    let filter = "ServiceName matches `^web`";
    assert_eq!(apis.client_with("catalog").catalog.services_where(filter).await.unwrap().len(), 1);
    assert_eq!(apis.client_with("keys").catalog.services_where(filter).await, Ok(Vec::new()));
    assert_eq!(apis.client_with("keys").catalog.node_instances("a", "").await, Ok(None));
    // Nothing is compiled for a stranger, so the error in the expression isn't found.
    assert_refused(apis.client.catalog.nodes_where("Node matches `(`").await, "no_credential");
}
