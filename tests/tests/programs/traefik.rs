//! Traefik, with its providers for Consul's catalog, Consul's keys and etcd's keys.

use std::path::{Path, PathBuf};

use serde_json::json;
use spine_testbed::process::Process;
use spine_tests::{compat, http, namespace};

use crate::{
    consul,
    place::{Place, await_output, await_value, put},
};

const CATALOG: &str = "--providers.consulCatalog.endpoint.address=127.0.0.1:8500 \
                       --providers.consulCatalog.exposedByDefault=false --providers.consulCatalog.watch=true";
const CONNECT: &str = "--providers.consulCatalog.connectAware=true";

fn program() -> PathBuf {
    compat::conda_program("traefik", "3.7.1")
}

fn start(place: &Place, program: &Path, providers: &[&str]) -> Process {
    let line = "--global.checkNewVersion=false --global.sendAnonymousUsage=false \
                --entryPoints.web.address=127.0.0.1:8080 --providers.providersThrottleDuration=100ms";
    place.start(&mut place.command(program, &format!("{line} {}", providers.join(" "))))
}

/// Status of a request for a host name, or 0. The server itself is behind all routes.
fn status(host: &str) -> u16 {
    let client = http::builder().build().expect("a client");
    let request = client.get("http://127.0.0.1:8080/livez").header("host", host);
    request.send().map_or(0, |answer| answer.status().as_u16())
}

#[test]
fn routes_follow_the_catalog_and_the_keys() {
    let program = program();
    namespace::sealed("traefik::routes_follow_the_catalog_and_the_keys", || {
        let place = Place::new();
        let _server = place.server("--governance open");
        let route = |root: &str, host: &str| {
            put(&format!("kv/{root}/http/services/s/loadBalancer/servers/0/url"), "http://127.0.0.1:8500");
            put(&format!("kv/{root}/http/routers/r/service"), "s");
            put(&format!("kv/{root}/http/routers/r/rule"), &format!("Host(`{host}`)"));
        };
        route("consul", "a");
        route("etcd", "b");
        let keys = "--providers.consul.endpoints=127.0.0.1:8500 --providers.consul.rootKey=consul \
                    --providers.etcd.endpoints=127.0.0.1:2379 --providers.etcd.rootKey=etcd";
        let _traefik = start(&place, &program, &[CATALOG, keys]);
        await_value(&[200, 200, 404], || ["a", "b", "web"].map(status));
        route("consul", "c");
        route("etcd", "d");
        await_value(&[404, 404, 200, 200], || ["a", "b", "c", "d"].map(status));

        let web = json!({
            "Name": "web", "Address": "127.0.0.1", "Port": 8500, "Tags": ["traefik.enable=true"],
            "Check": {"TTL": "1h", "Status": "passing"},
        });
        put("agent/service/register", &web.to_string());
        await_value(&200, || status("web"));
        put("agent/check/fail/service:web", "");
        await_value(&404, || status("web"));
        put("agent/check/pass/service:web", "");
        await_value(&200, || status("web"));
    });
}

#[test]
fn a_route_leads_into_the_mesh() {
    let (program, consul) = (program(), consul::program());
    namespace::sealed("traefik::a_route_leads_into_the_mesh", || {
        let place = Place::new();
        let _server = place.server("--governance open");
        // The proxy agrees on HTTP/2 with Traefik, so the port for gRPC is behind it.
        let line = "connect proxy -service db -service-addr 127.0.0.1:8502 -listen 127.0.0.1:9443";
        let _proxy = place.start(&mut place.command(consul, line));
        let db = json!({
            "Name": "db", "Address": "127.0.0.1", "Port": 9443, "Connect": {"Native": true},
            "Tags": ["traefik.enable=true", "traefik.consulcatalog.connect=true"],
        });
        put("agent/service/register", &db.to_string());
        let _traefik = start(&place, &program, &[CATALOG, CONNECT]);
        await_value(&200, || status("db"));
    });
}

/// Traefik waits for its certificate, routes nothing from the catalog, and doesn't say why.
#[test]
fn the_servers_log_says_that_a_sealing_key_is_missing() {
    let program = program();
    namespace::sealed("traefik::the_servers_log_says_that_a_sealing_key_is_missing", || {
        let place = Place::new();
        let server = place.server("--governance open --data-dir data");
        let _traefik = start(&place, &program, &[CATALOG, CONNECT]);
        await_output(&server, "a service gets no certificate: the CA can't sign without a sealing key");
        assert!(server.output().contains("traefik"), "{}", server.output());
    });
}
