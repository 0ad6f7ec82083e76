//! The overview calls a service down exactly if a proxy that calls it has no endpoint for it.

use serde_json::{Value, json};
use spine_core::{Dialect, ServiceName};
use spine_registry::{
    Context, Read,
    status::{Condition, Problem, Statuses, Subject},
};

use crate::{
    client::{ClientSettings, FakeClient},
    server::{TestServer, sidecar_of},
    splits::reached,
};

/// Paths that bring the instance `api-N` from health into another state.
const STATES: [&[&str]; 6] = [
    &[],
    &["service/deregister/api-N"],
    &["check/fail/api-N"],
    &["service/maintenance/api-N?enable=true"],
    &["service/deregister/api-N-sidecar-proxy"],
    &["service/maintenance/api-N-sidecar-proxy?enable=true"],
];

/// Server with `api-1` and `api-2` in these states, and a proxy that calls `upstream`.
fn server(upstream: &str, states: [&[&str]; 2]) -> TestServer {
    let server = TestServer::new();
    server.configure(&json!({"Kind": "proxy-defaults", "Config": {"protocol": "grpc"}})).unwrap();
    server.register("web-9", &[upstream]);
    for (number, paths) in ["1", "2"].into_iter().zip(states) {
        server.register(&format!("api-{number}"), &[]);
        for path in paths {
            server.http("PUT", &format!("/v1/agent/{}", path.replace('N', number)), "").unwrap();
        }
    }
    server
}

/// Outage of a service in the overview, and whether its failing checks say that it is down.
fn judged(server: &TestServer, service: &str) -> (Option<Problem>, bool) {
    let (view, name) =
        (server.local.newest_view(&Context::new(Dialect::Native)), ServiceName::parse(service).unwrap());
    let statuses = Statuses::of(&view, "dc1", None).unwrap();
    let problems = statuses.problems_of(&Subject::Service(name));
    let (checks, others): (Vec<_>, Vec<_>) = problems
        .filter(|it| it.condition == Condition::Critical)
        .cloned()
        .partition(|it| it.check().is_some());
    (others.into_iter().next(), !checks.is_empty())
}

#[test]
fn a_service_is_down_in_each_state_in_which_a_proxy_reaches_nothing() {
    for (first, second) in STATES.iter().flat_map(|first| STATES.iter().map(move |second| (*first, *second)))
    {
        let server = server("api", [first, second]);
        for split in [None, Some([100, 0]), Some([50, 50])] {
            if let Some(percents) = split {
                server.split("api", &percents).unwrap();
            }
            let mut client = FakeClient::connect(&server, ClientSettings::new(sidecar_of("web-9"), false));
            client.catch_up(&server);
            let (outage, is_failing) = judged(&server, "api");
            let is_down = outage.is_some() || is_failing;
            assert_eq!(is_down, reached(&client) == json!({}), "{first:?} {second:?} {split:?}: {outage:?}");
        }
    }
}

#[test]
fn an_outage_names_its_cause_and_a_command() {
    let told = |upstream, states, entry: Value, service| {
        let server = server(upstream, states);
        server.configure(&entry).unwrap();
        judged(&server, service)
            .0
            .map_or_default(|it| format!("{service} is down: {}; run: {}", it.cause, it.remedy))
    };
    let [healthy, gone, failing, drained, without_sidecar, drained_sidecar] = STATES;
    let none = || json!({"Kind": "service-defaults", "Name": "api", "Protocol": "grpc"});
    let only = |version: &str| {
        let subsets = json!({version: {"Filter": format!("{version} in Service.Tags")}});
        json!({"Kind": "service-resolver", "Name": "api", "DefaultSubset": version, "Subsets": subsets})
    };
    let alias = || json!({"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "api"}});
    let route = |prefix: &str| {
        let route = json!({"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": {"Service": "typo"}});
        json!({"Kind": "service-router", "Name": "api", "Routes": [route]})
    };
    let lines = [
        told("api", [drained, gone], none(), "api"),
        told("api", [drained_sidecar, gone], none(), "api"),
        told("api", [failing, without_sidecar], none(), "api"),
        told("api", [failing, healthy], only("v1"), "api"),
        told("other", [without_sidecar, gone], only("v3"), "api"),
        told("alias", [failing, failing], alias(), "alias"),
        told("api", [healthy, healthy], route("/"), "api"),
        told("typo", [healthy, healthy], none(), "typo"),
        told("api", [healthy, healthy], route("/new"), "api"),
        // Nobody calls these through the mesh.
        told("other", [failing, without_sidecar], none(), "api"),
        told("other", [failing, failing], alias(), "alias"),
    ];
    assert_eq!(
        lines,
        [
            "api is down: all its instances are in maintenance; run: spine maint delete api-1 --node=n1",
            "api is down: calls through the mesh need a healthy sidecar, and it has none; run: spine maint delete \
             api-1-sidecar-proxy --node=n1",
            "api is down: calls through the mesh need a healthy sidecar, and it has none; start one on n1; run: spine \
             connect envoy --sidecar-for=api-2",
            "api is down: its resolver sends calls through the mesh to v1, and no sidecar of that is healthy; run: spine \
             config delete service-resolver api",
            "api is down: its resolver sends the calls of gRPC clients with xDS to v3, and no instance is registered for \
             that; run: spine config delete service-resolver api",
            "alias is down: its resolver sends calls through the mesh to api, and no sidecar of that is healthy; run: \
             spine config read service-resolver alias",
            "api is down: its router sends calls through the mesh to typo, and no sidecar is registered for that; run: \
             spine config read service-router api",
            "typo is down: web calls it through the mesh, and it has no instance; run: spine service history typo",
            "",
            "",
            "",
        ]
    );
}
