//! Permissions of intentions, and what a change of intentions does to open connections.

use std::net::SocketAddr;

use serde_json::{Value, json};
use spine_tests::{http, spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load::Caller,
    mesh::{Mesh, WITHIN},
    wire::{WebSocket, arrival, greeting, stat},
};

const UUID: &str = "7d1f0c52-93a4-4b8e-a6d0-2f5c8e1b3a79";

fn permission(action: &str, http: &Value) -> Value {
    json!({"Action": action, "HTTP": http})
}

fn assert_arrivals(to: SocketAddr, cases: &[(&str, &str)]) {
    for (request, expected) in cases {
        assert_eq!(arrival(to, request), *expected, "{request}");
    }
}

#[test]
fn permissions_decide_about_each_request() {
    let (mesh, _server) = Mesh::secured();
    let api = Application::echo("api");
    let [front, admin] = [(); 2].map(|()| free_address());
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "api", "allow");
    mesh.register("api", "api", api.address.port());
    let _api = mesh.sidecar("api", &format!("--admin-bind {admin}"));
    let (web, _web) = mesh.caller("web", "api");
    let _gateway = mesh.envoy("gateway", &format!("gateway --listen {front} --route /=api,rate=1000"));
    for address in [web, front] {
        Caller::new(address).await_answer("api");
    }
    let permit = |permissions: Vec<Value>| {
        let sources = json!([{"Name": "web", "Permissions": permissions}, {"Name": "*", "Action": "allow"}]);
        mesh.set_sources("api", &sources);
    };

    // Without permissions a sidecar leaves paths alone. With them it does what the gateway does.
    let paths = [
        "//a/./b/../c/?d=/../%2F",
        "/%61%2e/%2E%2e/%c3%A9",
        r"/a\b/.",
        "/a;x/../{b}",
        "/a/%2e%2e;x/b",
        "/a/%252e%252e/b",
        "/a%2fb",
        "/a%5Cb",
        "/%00",
    ];
    let arrivals = |to| paths.map(|path| arrival(to, &format!("GET {path}")));
    assert_arrivals(web, &[("GET //a/../b%2Fc", "//a/../b%2Fc")]);
    let at_the_gateway = arrivals(front);
    permit(vec![permission("allow", &json!({"PathPrefix": "/"}))]);
    assert_eq!(arrivals(web), at_the_gateway);

    let role = |mut test: Value| {
        test["Name"] = "X-Role".into();
        json!({"PathPrefix": "/role", "Header": [test]})
    };
    let long_regex = json!({"PathRegex": "/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(/.{1,30})?"});
    permit(vec![
        permission("allow", &json!({"PathExact": "/docs/secret/index"})),
        permission("deny", &json!({"PathPrefix": "/docs/secret"})),
        permission("deny", &json!({"PathPrefix": "/docs/caf%C3%A9:"})),
        permission("allow", &json!({"PathPrefix": "/docs", "Methods": ["GET", "put"]})),
        permission("allow", &long_regex),
        permission("deny", &role(json!({"Contains": "guest", "IgnoreCase": true}))),
        permission("allow", &role(json!({"Prefix": "x", "Invert": true}))),
        permission("allow", &json!({"PathExact": "/host", "Header": [{"Name": "Host", "Exact": "api"}]})),
    ]);
    let by_id = format!("/{UUID}/a");
    let cases = [
        ("PUT /docs/a", "/docs/a"),
        ("POST /docs/a", "403"),
        ("GET /docs/secret/index?a", "/docs/secret/index?a"),
        ("GET /docs/secret/a", "403"),
        ("GET /docs//%73ecret/a", "403"),
        ("GET /docs/caf%c3%a9%3Aa", "403"),
        ("GET /docs/../other", "403"),
        ("GET /docs/%2e%2e;/other", "400"),
        ("GET /docs;x/secret", "403"),
        ("GET /docs/;/secret x-spine-path-without-parameters:/docs", "403"),
        ("GET /docs/a;jsessionid=1", "/docs/a;jsessionid=1"),
        ("GET /docs/%%32%66", "400"),
        (&format!("GET {by_id}"), &by_id),
        (&format!("GET /a{by_id}"), "403"),
        ("GET /role x-role:admin", "/role"),
        ("GET /role x-role:admin x-role:GUEST", "403"),
        ("GET /role x-role:xy", "403"),
        ("GET /role", "403"),
        ("GET /host", "/host"),
    ];
    assert_arrivals(web, &cases);
    assert_arrivals(front, &[("GET /docs/secret/a", "/docs/secret/a")]);

    // Envoy decodes 100 levels of messages, so these must not be nested one by one.
    let numbered = |number: usize| {
        permission(["allow", "deny"][number % 2], &json!({"PathExact": format!("/{number}")}))
    };
    permit((0..400).map(numbered).collect());
    assert_arrivals(web, &[("GET /398", "/398"), ("GET /399", "403")]);
    assert_eq!(mesh.status("api-sidecar-proxy")["last_rejection"], "");
    assert_eq!(stat(admin, "listener_manager.listener_modified"), Some(0), "no connection was closed");

    // An Envoy with another bootstrap may reject what Spine accepts. It must not keep the older permissions.
    http::post(&format!("http://{admin}/runtime_modify?re2.max_program_size.error_level=100"), "").unwrap();
    permit(vec![permission("allow", &long_regex)]);
    assert_arrivals(web, &[("GET /398", "403")]);
    assert_arrivals(front, &[("GET /a", "/a")]);
    assert!(mesh.spine("connect status").unwrap().contains("RE2 program size"));
}

#[test]
fn an_intention_for_tcp_closes_the_connections_of_its_caller_alone() {
    let (mesh, _server) = Mesh::secured();
    let db = Application::web_sockets();
    let ports = json!([{"Name": "sql", "Port": db.address.port(), "Default": true}]);
    let check = json!({"TTL": "1h", "Status": "passing"});
    mesh.put("agent/service/register", &json!({"Name": "db", "Ports": ports, "Check": check}));
    mesh.configure(&json!({"Kind": "service-defaults", "Name": "db", "MaxInboundConnections": 3}));
    mesh.set_intention("*", "db", "allow");
    let front = free_address();
    let listener = json!({"Port": front.port(), "Services": [{"Name": "db"}]});
    mesh.configure(&json!({"Kind": "ingress-gateway", "Name": "gateway", "Listeners": [listener]}));
    let _proxies = [mesh.sidecar("db", ""), mesh.envoy("gateway", &format!("gateway --listen {front}"))];
    let [(web, _web), (named, _named), (batch, _batch)] =
        [("web", "db"), ("shop.v2", "db:sql"), ("batch", "db")].map(|(name, to)| mesh.caller(name, to));
    let [mut of_batch, mut of_web, mut others @ ..] = [batch, web, named, front].map(WebSocket::open);
    assert!(WebSocket::try_open(web).is_none(), "the limit is for all callers of a port together");

    mesh.set_intention("stranger", "*", "deny");
    let allow = |name| json!({"Name": name, "Action": "allow"});
    mesh.set_sources("db", &json!([{"Name": "batch", "Action": "deny"}, allow("*")]));
    of_batch.await_end();
    assert!(WebSocket::try_open(batch).is_none());
    assert!(of_web.is_open() && others.iter_mut().all(WebSocket::is_open));

    let everything = [permission("allow", &json!({"PathPrefix": "/"}))];
    mesh.set_sources(
        "db",
        &json!([{"Name": "web", "Permissions": everything}, allow("shop.v2"), allow("gateway")]),
    );
    of_web.await_end();
    assert!(WebSocket::try_open(web).is_none());
    assert!(others.iter_mut().all(WebSocket::is_open));
    until_true("a new connection", WITHIN, || WebSocket::try_open(named).is_some());
    assert!(mesh.spine("intention check web db").is_err());
    assert!(mesh.spine("intention list").unwrap().contains("by permissions"));
}

#[test]
fn a_denied_caller_reads_nothing_from_a_service_that_speaks_first() {
    let (mesh, _server) = Mesh::secured();
    let db = Application::greeting();
    mesh.register("db", "db", db.address.port());
    mesh.set_intention("web", "db", "allow");
    let _db = mesh.sidecar("db", "");
    let (web, _web) = mesh.caller("web", "db");
    until_true("a greeting", WITHIN, || greeting(web) == "hello");
    for others in ["allow", "deny"] {
        mesh.set_sources("db", &json!([{"Name": "web", "Action": "deny"}, {"Name": "*", "Action": others}]));
        until_true("the denial", WITHIN, || greeting(web).is_empty());
        mesh.set_intention("web", "db", "allow");
        until_true("a greeting", WITHIN, || greeting(web) == "hello");
    }
}
