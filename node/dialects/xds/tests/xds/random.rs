//! Property: after any changes and reconnects, at any moment of the exchange, clients of both protocols have
//! what a new client gets from a new server. On the way, the fake client checks that no route leads to a
//! missing cluster.

use std::time::Duration;

use proptest::{
    collection::vec,
    prelude::*,
    sample::{select, subsequence},
    test_runner::RngSeed,
};
use serde_json::{Value, json};
use spine_xds::{Identity, ResourceType};

use crate::{
    client::{ClientSettings, FakeClient},
    server::{TestServer, gateway, sidecar_of},
};

const SERVICES: &[&str] = &["api", "db"];

#[derive(Clone, Debug)]
enum Step {
    Register(String),
    /// Method and path of a request without a body.
    Call(&'static str, String),
    Configure(Value),
    Split(&'static str, u8),
    Upstreams(Vec<&'static str>),
    RotateRoot,
    Wait,
    /// The clients connect to another server.
    Reconnect,
}

fn entry() -> impl Strategy<Value = Value> {
    let routes = |services: Vec<&str>, rate: u8| {
        let route = |name| json!({"Name": name, "RateLimit": {"RequestsPerSecond": rate}});
        services.into_iter().map(route).collect::<Value>()
    };
    prop_oneof![
        (select(&["api", "db", "web"][..]), select(&["tcp", "http", "grpc"][..]))
            .prop_map(|(name, protocol)| json!({"Kind": "service-defaults", "Name": name, "Protocol": protocol})),
        (1..3).prop_map(|time| json!({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": {"ConnectTimeoutMs": time}}})),
        select(&["allow", "deny"][..])
            .prop_map(|action| json!({"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "api", "Action": action}]})),
        Just(json!({"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "db"}})),
        Just(json!({"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Service": "db"}}})),
        (subsequence(SERVICES, 0..=2), 1..3_u8).prop_map(move |(services, rate)| {
            let listener = json!({"Port": 80, "Protocol": "http", "Services": routes(services, rate)});
            json!({"Kind": "ingress-gateway", "Name": "front", "Listeners": [listener]})
        }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => "(api|db)-[12]".prop_map(Step::Register),
        3 => "/v1/agent/(service/deregister|check/(pass|warn|fail))/(api|db)-[12]".prop_map(|path| Step::Call("PUT", path)),
        1 => "/v1/config/service-(splitter|resolver)/(api|db)".prop_map(|path| Step::Call("DELETE", path)),
        5 => entry().prop_map(Step::Configure),
        4 => (select(SERVICES), select(&[0, 20, 100][..])).prop_map(|(service, share)| Step::Split(service, share)),
        2 => subsequence(SERVICES, 0..=2).prop_shuffle().prop_map(Step::Upstreams),
        1 => Just(Step::RotateRoot),
        2 => Just(Step::Wait),
        3 => Just(Step::Reconnect),
    ]
}

/// Changes of config entries, with those that concern a client only through other entries.
fn config_step() -> impl Strategy<Value = Step> {
    let called = || select(&["api", "db", "cache"][..]);
    let entries = prop_oneof![
        4 => entry(),
        2 => (called(), called()).prop_map(|(name, to)| redirect(name, to)),
        1 => (called(), called())
            .prop_map(|(name, to)| json!({"Kind": "service-resolver", "Name": name, "Failover": {"*": {"Service": to}}})),
        1 => (called(), called()).prop_map(|(name, to)| {
            let route = json!({"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": to}});
            json!({"Kind": "service-router", "Name": name, "Routes": [route]})
        }),
        1 => (called(), called())
            .prop_map(|(name, to)| json!({"Kind": "service-splitter", "Name": name, "Splits": [{"Weight": 100, "Service": to}]})),
        1 => (select(&["web", "*"][..]), select(&["db", "*"][..]))
            .prop_map(|(name, from)| json!({"Kind": "service-intentions", "Name": name, "Sources": [{"Name": from, "Action": "deny"}]})),
        1 => select(&["tcp", "http", "grpc"][..])
            .prop_map(|protocol| json!({"Kind": "proxy-defaults", "Config": {"protocol": protocol}})),
    ];
    let path = "/v1/config/(service-(splitter|resolver|router)/(api|db|cache)|service-(defaults|intentions)/web|ingress-gateway/front)";
    prop_oneof![
        4 => entries.prop_map(Step::Configure),
        1 => path.prop_map(|path| Step::Call("DELETE", path)),
    ]
}

fn redirect(name: &str, to: &str) -> Value {
    json!({"Kind": "service-resolver", "Name": name, "Redirect": {"Service": to}})
}

/// Plays steps, and the last one when all streams are idle. So nothing but that step can wake them.
fn play_with_idle_streams(mut steps: Vec<Step>) {
    let last = steps.len() - 1;
    steps.splice(last..last, [Step::Wait, Step::Wait, Step::Wait]);
    let instances = ["api-1", "db-2", "cache-3"].map(|id| Step::Register(id.into()));
    play(instances.into_iter().chain(steps).map(|step| (step, 50)).collect());
}

/// Plays steps. After each, the clients take the given number of responses.
fn play(steps: Vec<(Step, usize)>) {
    let mut server = TestServer::new();
    server.configure(&json!({"Kind": "proxy-defaults", "Config": {"protocol": "http"}})).unwrap();
    server.register("web-1", SERVICES);
    let mut clients = Vec::new();
    for identity in [sidecar_of("web-1"), gateway("front"), Identity::Proxyless("grpc".into())] {
        for is_delta in [true, false] {
            let targets = SERVICES.iter().map(ToString::to_string).collect();
            clients.push(FakeClient::connect(
                &server,
                ClientSettings { targets, ..ClientSettings::new(identity.clone(), is_delta) },
            ));
        }
    }
    let mut rotations = 0..2;
    for (step, responses) in steps {
        // The registry refuses some of the changes, such as a split of TCP.
        match step {
            Step::Register(id) => server.register(&id, &[]),
            Step::Call(method, path) => drop(server.http(method, &path, "")),
            Step::Configure(entry) => drop(server.configure(&entry)),
            Step::Split(service, share) => drop(server.split(service, &[100 - share, share])),
            Step::Upstreams(services) => server.register("web-1", &services),
            Step::RotateRoot if rotations.next().is_some() => server.rotate_root(),
            Step::RotateRoot | Step::Wait => server.advance(Duration::from_secs(1)),
            Step::Reconnect => {
                server.replace();
                for client in &mut clients {
                    client.reconnect(&server);
                }
            }
        }
        for client in &mut clients {
            (0..responses).all(|_| client.step(&server));
        }
    }
    compare(&mut server, &mut clients);
}

fn compare(server: &mut TestServer, clients: &mut [FakeClient]) {
    // Old clusters go in the second round.
    for _ in 0..2 {
        server.advance(Duration::from_secs(2));
        for client in &mut *clients {
            client.catch_up(server);
        }
    }
    let listed = server.proxies(0, "").unwrap().proxies;
    assert!(
        listed.len() == clients.len() && listed.iter().all(|proxy| proxy.pending.is_empty()),
        "{listed:#?}\n{:#?}",
        clients.iter().map(|client| client.log.last()).collect::<Vec<_>>()
    );
    server.replace();
    for pair in clients.chunks(2) {
        let mut new = FakeClient::connect(server, pair[0].settings.clone());
        new.catch_up(server);
        for client in pair {
            for kind in ResourceType::ALL {
                assert_eq!(client.resources(kind), new.resources(kind), "{:#?}", client.log);
            }
        }
    }
}

/// A sidecar drops its only routes and needs the same ones again. Its stream breaks after each possible
/// number of responses.
#[test]
fn the_version_of_dropped_routes_does_not_count() {
    let protocol =
        |name| Step::Configure(json!({"Kind": "service-defaults", "Name": "web", "Protocol": name}));
    for responses in 0..4 {
        let dropped = [(Step::Upstreams(Vec::new()), 20), (protocol("tcp"), 20)];
        let mut again = [(protocol("http"), responses), (Step::Reconnect, responses)];
        play([dropped.clone(), again.clone()].concat());
        again.reverse();
        play([dropped, again].concat());
    }
}

/// A stream breaks while a changed cluster waits for its endpoints, and the next server doesn't have that
/// cluster any more.
#[test]
fn endpoints_in_use_are_not_removed() {
    let timeout = json!({"Kind": "service-resolver", "Name": "api", "ConnectTimeout": "1s"});
    play(vec![
        (Step::Wait, 20),
        (Step::Configure(timeout), 1),
        (Step::Split("api", 20), 0),
        (Step::Reconnect, 20),
    ]);
}

/// The chain of `api` stays the same when it begins to pass `cache`, but depends on that service from then
/// on.
#[test]
fn a_service_between_two_redirects_is_watched() {
    let redirects = [("hop", "db"), ("cache", "db"), ("api", "hop"), ("hop", "cache"), ("cache", "other")];
    play_with_idle_streams(redirects.map(|(name, to)| Step::Configure(redirect(name, to))).into());
}

#[test]
fn the_providers_of_a_gateway_are_watched() {
    let provider = |issuer| json!({"Kind": "jwt-provider", "Name": "id", "Issuer": issuer, "JSONWebKeySet": {"Local": {"JWKS": "eyJrZXlzIjpbXX0="}}});
    let route = json!({"Name": "api", "JWT": {"Providers": [{"Name": "id"}]}});
    let front = json!({"Kind": "ingress-gateway", "Name": "front", "Listeners": [{"Port": 80, "Protocol": "http", "Services": [route]}]});
    play_with_idle_streams([provider("a"), front, provider("b")].map(Step::Configure).into());
}

proptest! {
    // `PROPTEST_RNG_SEED` and `PROPTEST_CASES` give other histories.
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(128)
    })]

    #[test]
    fn all_histories_end_in_the_same_configuration(steps in vec((step(), 0..6_usize), 1..25)) {
        play(steps);
    }

    #[test]
    fn idle_streams_miss_no_config_entry(steps in vec(config_step(), 1..8)) {
        play_with_idle_streams(steps);
    }
}
