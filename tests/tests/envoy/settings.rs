//! Settings that restrict the mesh, sticky cookies, and Consul's settings of a gateway.

use std::process::Command;

use serde_json::{Value, json};
use spine_tests::{spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    gateway::KEYS,
    load::Caller,
    mesh::{Mesh, WITHIN},
    wire::{arrival, await_stat, exchange, stat},
};

#[test]
fn the_entry_mesh_and_sticky_cookies_take_effect() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "*", "allow");
    let normalization = json!({"MergeSlashes": true, "HeadersWithUnderscoresAction": "REJECT_REQUEST"});
    mesh.configure(&json!({
        "Kind": "mesh", "Name": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}},
        "HTTP": {"Incoming": {"RequestNormalization": normalization}}
    }));
    let cookie = json!({"Field": "cookie", "FieldValue": "sid", "CookieConfig": {"TTL": "1h", "Path": "/"}});
    let balancer = json!({"Policy": "ring_hash", "HashPolicies": [cookie]});
    mesh.configure(&json!({"Kind": "service-resolver", "Name": "api", "LoadBalancer": balancer}));
    let _instances = ["a1", "a2"].map(|id| {
        let application = Application::echo(id);
        mesh.register("api", id, application.address.port());
        (application, mesh.sidecar(id, ""))
    });
    let [api, admin] = [(); 2].map(|()| free_address());
    mesh.register("web", "web", 0);
    let _web = mesh.sidecar("web", &format!("--upstream api={} --admin-bind {admin}", api.port()));
    await_stat(admin, "cluster.api.membership_healthy", 2);
    until_true("an answer", WITHIN, || arrival(api, "GET /") == "/");

    assert!(stat(admin, "cluster.api.ssl.versions.TLSv1.3") > Some(0));
    assert_eq!(stat(admin, "cluster.api.ssl.versions.TLSv1.2"), None);
    assert_eq!(arrival(api, "GET //a/../b"), "/b");
    assert_eq!(arrival(api, "GET / x_admin:1"), "400");

    let first = exchange(api, "api", "GET /");
    let set = first.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert!(set.contains("Max-Age=3600") && set.contains("Path=/"), "{set}");
    let again = format!("GET / cookie:{}", set.split(';').next().unwrap());
    let name = |response: &str| response.contains(r#""name":"a1""#);
    assert!((0..20).all(|_| name(&exchange(api, "api", &again)) == name(&first)));

    let extension = json!({"Kind": "service-defaults", "Name": "api", "EnvoyExtensions": [{"Name": "builtin/ext-authz"}]});
    let error = mesh
        .spine(&format!("config write {}", mesh.write("entry.json", &extension.to_string())))
        .unwrap_err();
    assert!(error.contains("the Envoy extension builtin/ext-authz"), "{error}");
}

#[test]
fn a_gateway_takes_consuls_settings_and_loses_none_unasked() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "*", "allow");
    let application = Application::echo("api");
    mesh.register("api", "api", application.address.port());
    let _sidecar = mesh.sidecar("api", "");
    let front = free_address();
    mesh.write("keys.json", KEYS);
    let command = format!("gateway --listen {front} --route /=api,public --route /admin=api");
    let _gateway = mesh.envoy(
        "gateway",
        &format!(
            "{command} --jwt-issuer id --jwt-audience any --jwks keys.json --pass-preflights --trusted-hops 1"
        ),
    );
    Caller::new(front).await_answer("api");

    let preflight = "OPTIONS /admin origin:https://shop.test access-control-request-method:PUT";
    assert_eq!(arrival(front, preflight), "/admin");
    assert_eq!(arrival(front, &format!("{preflight} content-length:0")), "/admin");
    assert_eq!(arrival(front, &format!("{preflight} content-length:1")), "401");
    assert_eq!(
        ["OPTIONS /admin", "GET /admin", "GET /ADMIN"].map(|request| arrival(front, request)),
        ["401", "401", "400"]
    );
    let seen = exchange(front, "shop.test:8080", "GET / x-forwarded-proto:https x-forwarded-for:192.0.2.1");
    assert!(
        seen.contains(r#""x-forwarded-proto":"https""#) && seen.contains(r#""host":"shop.test:8080""#),
        "{seen}"
    );
    assert!(mesh.spine(&format!("{command} --store-only")).unwrap_err().contains("--no-auth"));
    assert!(
        mesh.spine("gateway --listen 1 --route /=api --no-auth --store-only")
            .unwrap_err()
            .contains("--close-other-ports")
    );

    let route =
        json!({"Name": "api", "Hosts": ["shop.test"], "RequestHeaders": {"Set": {"x-from": "outside"}}});
    let mut entry = json!({
        "Kind": "ingress-gateway", "Name": "gateway", "Defaults": {"MaxConnections": 4096},
        "TLS": {"Enabled": true, "TLSMinVersion": "TLSv1_3"},
        "Listeners": [{"Port": front.port(), "Protocol": "http", "Services": [route]}]
    });
    mesh.configure(&entry);
    let roots = mesh.write("roots.pem", &mesh.spine("ca roots").unwrap());
    let curl = |version: &str| {
        let (to, url) = (format!("::{front}"), "https://shop.test/");
        let output = Command::new("curl")
            .args([
                "-s",
                "--noproxy",
                "*",
                "--tls-max",
                version,
                "--cacert",
                &roots,
                "--connect-to",
                &to,
                url,
            ])
            .output();
        serde_json::from_slice::<Value>(&output.unwrap().stdout).ok()
    };
    until_true("TLS with a certificate of the mesh", WITHIN, || {
        curl("1.3").is_some_and(|seen| seen["headers"]["x-from"] == "outside")
    });
    assert_eq!(curl("1.2"), None);
    assert!(mesh.spine(&format!("{command} --store-only")).unwrap_err().contains("--no-tls"));

    entry["TLS"]["SDS"] = json!({"ClusterName": "a"});
    let error =
        mesh.spine(&format!("config write {}", mesh.write("entry.json", &entry.to_string()))).unwrap_err();
    assert!(error.contains(&format!("would close port {}", front.port())), "{error}");
}
