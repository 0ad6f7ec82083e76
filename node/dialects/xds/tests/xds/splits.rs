//! Proxies, lookups and the overview agree on who gets the calls of a split. Python's client has the same cases.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spine_core::{Dialect, ServiceName};
use spine_proto::{split::version_of, v1};
use spine_registry::{
    Context, Read,
    reach::{calls::ConfiguredCalls, outages},
};
use spine_xds::{Identity, ResourceType};

use crate::{
    client::{ClientSettings, FakeClient},
    json::{find, texts},
    server::{TestServer, sidecar_of},
};

const CASES: &str = include_str!("../../../../../tests/vectors/splits.json");

fn versions(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().unwrap().iter().map(|version| version.as_str().unwrap())
}

fn shares(case: &Value) -> impl Iterator<Item = (&String, &Value)> {
    case["shares"].as_object().unwrap().iter()
}

/// Filter of a subset.
fn filter(case: &Value, subset: &str) -> String {
    case["filters"][subset].as_str().map_or_else(|| format!("{subset} in Service.Tags"), str::to_owned)
}

fn percents(weights: &BTreeMap<String, u64>) -> Value {
    let total: u64 = weights.values().sum();
    let with_calls = weights.iter().filter(|(_, weight)| **weight > 0);
    Value::Object(
        with_calls
            .map(|(version, weight)| (version.clone(), json!((100 * weight + total / 2) / total)))
            .collect(),
    )
}

/// Server with an instance of `api` for each version of a case, and its split.
fn server(case: &Value) -> TestServer {
    let server = TestServer::new();
    server.configure(&json!({"Kind": "proxy-defaults", "Config": {"protocol": "grpc"}})).unwrap();
    server.register("web-9", &["api"]);
    for version in versions(&case["healthy"]).chain(versions(&case["failing"])) {
        server.register(&version.replace('v', "api-"), &[]);
    }
    for version in versions(&case["failing"]) {
        server.http("PUT", &version.replace('v', "/v1/agent/check/fail/api-"), "").unwrap();
    }
    let subsets: Value =
        shares(case).map(|(version, _)| (version, json!({"Filter": filter(case, version)}))).collect();
    server.configure(&json!({"Kind": "service-resolver", "Name": "api", "Subsets": subsets})).unwrap();
    let splits: Value =
        shares(case).map(|(version, percent)| json!({"ServiceSubset": version, "Weight": percent})).collect();
    server.configure(&json!({"Kind": "service-splitter", "Name": "api", "Splits": splits})).unwrap();
    server
}

/// Percent of the calls that each version gets, by a client's routes and endpoints.
pub(crate) fn reached(client: &FakeClient) -> Value {
    let (routes, endpoints) =
        (client.resources(ResourceType::Routes), client.resources(ResourceType::Endpoints));
    let route = *find(routes["api"], &["route"]).last().unwrap();
    let only = [json!({"name": route["cluster"], "weight": 1})];
    let mut weights = BTreeMap::new();
    for cluster in route["weighted_clusters"]["clusters"].as_array().map_or(&only[..], Vec::as_slice) {
        let members = cluster["name"].as_str().and_then(|name| endpoints.get(name));
        for address in
            members.into_iter().flat_map(|members| texts(members, &[&["socket_address", "address"]]))
        {
            weights.insert(address.replace("10.0.0.", "v"), cluster["weight"].as_u64().unwrap_or_default());
        }
    }
    percents(&weights)
}

#[test]
fn proxies_call_the_versions_of_each_case_and_the_overview_tells_if_there_is_none() {
    for case in serde_json::from_str::<Vec<Value>>(CASES).unwrap() {
        let server = server(&case);
        for identity in [sidecar_of("web-9"), Identity::Proxyless("grpc".into())] {
            let settings =
                ClientSettings { targets: ["api".into()].into(), ..ClientSettings::new(identity, false) };
            let mut client = FakeClient::connect(&server, settings);
            client.catch_up(&server);
            assert_eq!(reached(&client), case["proxy"], "{}", case["case"]);
        }
        let view = server.local.newest_view(&Context::new(Dialect::Native));
        let outage = outages::warning_after_write(&view, "dc1", &ServiceName::parse("api").unwrap());
        assert_eq!(outage.is_some(), case["proxy"] == json!({}), "{}: {outage:?}", case["case"]);
    }
}

#[test]
fn lookups_call_the_versions_of_each_case() {
    for case in serde_json::from_str::<Vec<Value>>(CASES).unwrap() {
        let view = server(&case).local.newest_view(&Context::new(Dialect::Native));
        let split = spine_registry::shares::of_versions(&view, &ServiceName::parse("api").unwrap());
        let target =
            |version: &str| v1::ResolvedTarget { version: version.into(), weight: 1, ..Default::default() };
        let healthy = versions(&case["healthy"]).map(|version| (target(version), &[] as &[&str])).collect();
        let called = split.apply_beside(healthy, versions(&case["failing"]));
        let weights = called.into_iter().map(|target| (target.version, target.weight.into())).collect();
        assert_eq!(percents(&weights), case["client"], "{}", case["case"]);
    }
}

#[test]
fn a_filter_selects_the_version_of_each_case() {
    let cases = include_str!("../../../../../tests/vectors/version_filters.json");
    for (filter, version) in serde_json::from_str::<BTreeMap<String, Option<String>>>(cases).unwrap() {
        assert_eq!(version_of(&filter), version.as_deref(), "{filter}");
    }
}

#[test]
fn an_overview_counts_the_services_that_are_too_large_to_examine() {
    let case = &serde_json::from_str::<Vec<Value>>(CASES).unwrap()[3];
    let view = server(case).local.newest_view(&Context::new(Dialect::Native));
    let list = view.ask(&spine_core::ServiceSummaries).unwrap().value;
    let calls = ConfiguredCalls::read(&view);
    let api = ServiceName::parse("api").unwrap();
    let drained = spine_registry::status::Maintenances::read(&view);
    let all = |focus, budget| outages::all(&view, "dc1", &list, &calls, &drained, focus, budget);
    let examined = all(None, spine_registry::limits::OUTAGE_INSTANCES_MAX);
    assert_eq!((examined.found.len(), examined.unexamined), (1, 0));
    let beyond = all(None, 2);
    assert_eq!((beyond.found.len(), beyond.unexamined), (0, 1));
    let focused = all(Some(&api), 2);
    assert_eq!((focused.found.len(), focused.unexamined), (1, 0));
}

/// A route to a new cluster would have to wait for it, while the old one is empty already.
#[test]
fn a_proxy_has_the_successors_before_the_last_version_with_a_share_leaves() {
    let case = json!({"healthy": ["v1", "v3"], "failing": [], "shares": {"v1": 100}});
    let server = server(&case);
    let mut client = FakeClient::connect(&server, ClientSettings::new(sidecar_of("web-9"), false));
    let clusters = |client: &FakeClient| json!(client.resources(ResourceType::Cluster));
    client.catch_up(&server);
    let before = clusters(&client);
    assert_eq!(reached(&client), json!({"v1": 100}));
    server.http("PUT", "/v1/agent/service/deregister/api-1", "").unwrap();
    client.catch_up(&server);
    assert_eq!(reached(&client), json!({"v3": 100}));
    assert_eq!(clusters(&client), before);
}
