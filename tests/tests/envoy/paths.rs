//! No spelling of a path gets past a guard of a gateway or an intention, and ordinary paths arrive.
//!
//! The judge is the server behind the proxies: it answers with the path that it has read.
//! `SPINE_SEEDS=2..30` runs other seeds than the first.

mod servers;
mod spellings;

use std::{collections::BTreeMap, net::SocketAddr};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use spine_tests::{http, rounds::seeds, spine_process::free_address, wait::until_true};

use self::{
    servers::{Server, get},
    spellings::Spellings,
};
use crate::{
    gateway::KEYS,
    mesh::{Mesh, WITHIN},
};

/// Requests for each seed, layout and server.
const HOSTILE: usize = 250;
const ORDINARY: usize = 20;

/// Guards, and the paths that they are about.
struct Layout {
    name: &'static str,
    /// Routes of a gateway's host, or permissions of an intention.
    rules: Value,
    /// True for a path that no server may read, because no caller here passes a guard.
    is_guarded: fn(&str) -> bool,
    /// Guarded paths, as a caller sends them.
    targets: &'static [&'static str],
    /// Paths below which everything is open. The first one isn't rewritten.
    open: &'static [&'static str],
    /// Spellings that reach a guarded path unless they are refused.
    known: &'static [&'static str],
    /// Paths that are close to guarded ones, and must arrive.
    allowed: &'static [&'static str],
}

fn is_below(path: &str, folders: &[&str]) -> bool {
    folders
        .iter()
        .filter_map(|folder| path.strip_prefix(folder))
        .any(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn gateway_layouts() -> Vec<Layout> {
    let jwt = |path| json!({"PathPrefix": path, "JWT": {"Providers": [{"Name": "login"}]}});
    let public = |path| json!({"PathPrefix": path});
    let below_public = |name, mut admin: Value| {
        admin["PathPrefix"] = "/admin".into();
        Layout {
            name,
            rules: json!([public("/"), admin]),
            is_guarded: |path| is_below(path, &["/admin"]),
            targets: &["/admin", "/admin/users"],
            open: &["/public"],
            known: &["/admin;x", "/;x/admin"],
            allowed: &["/admins;jsessionid=1A", "/;jsessionid=1A"],
        }
    };
    vec![
        Layout {
            name: "exceptions",
            rules: json!([jwt("/"), public("/public"), public("/open")]),
            is_guarded: |path| !is_below(path, &["/public", "/open"]),
            targets: &["/admin"],
            open: &["/public", "/open/v1"],
            known: &[
                "/public/%2e%2e;/admin",
                "/public/.%2e;x/admin",
                r"/public\..;\admin",
                "/open/v1../admin",
            ],
            allowed: &["/public/a;x/admin"],
        },
        Layout {
            name: "jwt",
            rules: json!([
                public("/"),
                jwt("/admin"),
                public("/admin/help"),
                jwt("/admin/users"),
                jwt("/v1/a:b"),
                jwt("/caf%C3%A9")
            ]),
            is_guarded: |path| {
                is_below(path, &["/admin", "/v1/a:b", "/café"]) && !is_below(path, &["/admin/help"])
            },
            targets: &["/admin", "/admin/users", "/v1/a:b", "/café"],
            open: &["/admin/help", "/public"],
            known: &["/v1/a%3Ab", "/caf%c3%a9", "/v1;x/a:b", "/admin;/help", "/admin;x/users"],
            allowed: &["/v1;x/a:c", "/v1/a%3Abc"],
        },
        Layout {
            name: "rewrite",
            rules: json!([public("/public"), {"PathPrefix": "/site", "PrefixRewrite": "/www"}, jwt("/site/admin")]),
            is_guarded: |path| !is_below(path, &["/public", "/www"]) || is_below(path, &["/www/admin"]),
            targets: &["/site/admin", "/www/admin"],
            open: &["/public", "/site"],
            known: &["/site/;/admin", "/site/%2e%2e;/admin"],
            allowed: &[],
        },
        below_public("authorizer", json!({"ExtAuthz": {"Service": "python", "PathPrefix": "/check"}})),
        // The rewrite marks the requests that the limit has counted.
        below_public("rate", json!({"RateLimit": {"RequestsPerSecond": 1}, "PrefixRewrite": "/counted"})),
        below_public("closed", json!({"JWT": {"Providers": [{"Name": "missing"}]}})),
    ]
}

fn intention_layouts() -> Vec<Layout> {
    let rule = |action, test: &str, path| json!({"Action": action, "HTTP": {test: path}});
    vec![
        Layout {
            name: "denials",
            rules: json!([
                rule("deny", "PathPrefix", "/orders/admin"),
                rule("deny", "PathExact", "/orders/dump"),
                rule("deny", "PathRegex", "/v1/[a-z]+:purge"),
                rule("allow", "PathPrefix", "/"),
            ]),
            is_guarded: |path| {
                path.starts_with("/orders/admin") || ["/orders/dump", "/v1/a:purge"].contains(&path)
            },
            targets: &["/orders/admin", "/orders/dump", "/v1/a:purge"],
            open: &["/orders/list", "/public"],
            known: &["/orders;x/admin", "/orders/;/admin", "/orders/dump;x", "/v1/a%3Apurge"],
            allowed: &["/orders;jsessionid=1A", "/orders;x/dumps", "/v1/a%3Aget"],
        },
        Layout {
            name: "allowances",
            rules: json!([
                rule("allow", "PathPrefix", "/public/"),
                rule("allow", "PathRegex", r"/files/.*\.css"),
                rule("allow", "PathRegex", r"/files/.*\.css;jsessionid=\w+"),
                rule("allow", "PathExact", "/cars;color=red"),
                rule("allow", "PathPrefix", "/a%40b/"),
                rule("deny", "PathPrefix", "/"),
            ]),
            is_guarded: |path| is_below(path, &["/admin"]) || path == "/files/key",
            targets: &["/admin", "/files/key"],
            open: &["/public", "/a%40b"],
            known: &["/files/key;.css", "/files/key;/a.css", "/public/%252e%252e/admin"],
            allowed: &[
                "/files/a.css;jsessionid=1A",
                "/files/a%3Bb.css",
                "/cars;color=red",
                "/a%40b/c;jsessionid=1A",
            ],
        },
    ]
}

#[test]
fn no_spelling_of_a_path_gets_past_a_guard() {
    let (mesh, _server) = Mesh::secured();
    let servers = [Server::python(&mesh), Server::tomcat(&mesh)];
    let [front, admin, to_python, to_tomcat] = [(); 4].map(|()| free_address());
    configure_gateway(&mesh, front, &servers);
    mesh.register("web", "web", 0);
    let _proxies = [
        mesh.envoy("gateway", &format!("gateway --listen {front} --admin-bind {admin}")),
        mesh.sidecar(
            "web",
            &format!("--upstream python={} --upstream tomcat={}", to_python.port(), to_tomcat.port()),
        ),
    ];
    let mut failures = Vec::new();
    for (server, web) in servers.iter().zip([to_python, to_tomcat]) {
        let plain = format!("plain.{}", server.name);
        for to in [front, web] {
            until_true("an answer", WITHIN, || get(to, &plain, "/").status == 200);
        }
        if server.name == "python" {
            // Nothing depends on this path.
            assert_eq!(get(web, &plain, "/a%2Fb/..;/c").arrived, "/a%2Fb/..;/c");
        }
        for layout in gateway_layouts() {
            failures.extend(layout.search(front, server));
        }
        for layout in intention_layouts() {
            let sources =
                json!([{"Name": "web", "Permissions": layout.rules}, {"Name": "*", "Action": "allow"}]);
            mesh.set_sources(server.name, &sources);
            failures.extend(layout.search(web, server));
        }
        // With permissions for anybody, the sidecar also normalizes the paths that the gateway sends.
        failures.extend(gateway_layouts()[0].search(front, server));
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
    assert!(mesh.proxies().iter().all(|proxy| proxy["last_rejection"] == ""));
    let status = |host, path| get(front, host, path).status;
    assert_eq!(status("jwt.tomcat", "/admin/users;jsessionid=1A"), 401, "/admin has the same guard");

    // An Envoy with another bootstrap rejects large regular expressions. It must get routes that are safe.
    http::post(&format!("http://{admin}/runtime_modify?re2.max_program_size.error_level=100"), "").unwrap();
    configure_gateway(&mesh, front, &servers[1..]);
    until_true("the simpler routes", WITHIN, || status("jwt.tomcat", "/a;x") == 400);
    assert!(mesh.spine("connect status").unwrap().contains("RE2 program size"));
    assert_eq!(["/a", "/admin", "/admin;x"].map(|path| status("jwt.tomcat", path)), [200, 401, 400]);
    assert_eq!(["/open/a;x", "/open/v1../a"].map(|path| status("exceptions.tomcat", path)), [200, 400]);
}

/// Stores a gateway with a host for each layout and server.
fn configure_gateway(mesh: &Mesh, front: SocketAddr, servers: &[Server]) {
    let keys = json!({"Local": {"JWKS": BASE64_STANDARD.encode(KEYS)}});
    mesh.configure(&json!({"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": keys}));
    let mut routes = Vec::new();
    for Server { name, .. } in servers {
        let rewrite = json!({"Match": {"HTTP": {"PathPrefix": "/open/v1"}}, "Destination": {"PrefixRewrite": "/open/"}});
        mesh.configure(&json!({"Kind": "service-router", "Name": name, "Routes": [rewrite]}));
        for layout in gateway_layouts() {
            for mut route in layout.rules.as_array().unwrap().clone() {
                route["Name"] = (*name).into();
                route["Hosts"] = json!([format!("{}.{name}", layout.name)]);
                routes.push(route);
            }
        }
        routes.push(json!({"Name": name, "Hosts": [format!("plain.{name}")]}));
    }
    let listener = json!({"Port": front.port(), "Protocol": "http", "Services": routes});
    mesh.configure(&json!({"Kind": "ingress-gateway", "Name": "gateway", "Listeners": [listener]}));
}

impl Layout {
    /// Sends spellings to a proxy in front of the server. Returns what went wrong.
    fn search(&self, proxy: SocketAddr, server: &Server) -> Vec<String> {
        let host = format!("{}.{}", self.name, server.name);
        let reaches_guarded = |readings: &[String]| readings.iter().any(|path| (self.is_guarded)(path));
        let owned = |paths: &[&str]| paths.iter().copied().map(String::from).collect::<Vec<_>>();
        let (mut hostile, mut ordinary) = (owned(self.known), owned(self.allowed));
        for seed in seeds() {
            let mut spellings = Spellings::new(seed);
            hostile.extend((0..HOSTILE).map(|_| spellings.hostile(self.targets, self.open)));
            ordinary.extend((0..ORDINARY).map(|_| spellings.ordinary(self.open[0])));
        }
        let direct =
            hostile.iter().filter(|path| reaches_guarded(&get(server.address, "direct", path).readings));
        assert_eq!(direct.take(10).count(), 10, "without proxies, spellings reach what {host} guards");

        let (mut failures, mut statuses) = (Vec::new(), BTreeMap::<u16, usize>::new());
        for path in hostile {
            let answer = get(proxy, &host, &path);
            *statuses.entry(answer.status).or_default() += 1;
            if reaches_guarded(&answer.readings) {
                failures.push(format!("{host}: {path} gets past the guard: {answer:?}"));
            }
        }
        for path in ordinary {
            let answer = get(proxy, &host, &format!("{path}?next=%2F..;%2Fadmin"));
            if answer.arrived != path {
                failures.push(format!("{host}: {path} doesn't arrive: {answer:?}"));
            }
        }
        println!("{host}: statuses of hostile paths {statuses:?}");
        failures
    }
}
