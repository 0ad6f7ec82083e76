//! `spine mirror import` from a real Consul with ACLs.

use std::{
    fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use serde_json::{Value, json};
use spine_fixtures::certificates::Certificates;
use spine_testbed::process::Process;
use spine_tests::{
    http,
    mirror::{Operator, put},
    server::REFUSED,
    spine_process::SpineProcess,
};
use tempfile::TempDir;

use super::safeguards::consul;

/// Secret of Consul's management token. Its configuration takes any text.
const ROOT: &str = "secret-of-the-root";
const APP: &str = r#"key_prefix "app/" { policy = "write" }"#;

/// Consul, and a Spine that requires credentials.
struct Move {
    _consul: Process,
    old: SocketAddr,
    new: SpineProcess,
    new_root: &'static str,
    _place: TempDir,
}

impl Move {
    fn start() -> Self {
        let place = tempfile::tempdir().unwrap();
        let (consul, old) = consul(place.path(), ROOT);
        let new = SpineProcess::dev_with(&["--governance", "all", "--dns-addr", "off", "--etcd-addr", "off"]);
        Self { _consul: consul, old, new_root: new.bootstrap(), new, _place: place }
    }

    fn put(&self, path: &str, body: &Value) -> Value {
        put(self.old, &format!("/v1/{path}?token={ROOT}"), &body.to_string())
    }

    /// Returns the id of the new row.
    fn post(&self, path: &str, body: &Value) -> String {
        let answer = http::post(&format!("http://{}/v1/{path}?token={ROOT}", self.old), &body.to_string());
        text(&answer.unwrap().json::<Value>().unwrap()["ID"])
    }

    fn policy(&self, name: &str, rules: &str) -> String {
        text(&self.put("acl/policy", &json!({"Name": name, "Rules": rules}))["ID"])
    }

    /// Creates a token with these policies or roles, and returns its secret.
    fn token(&self, description: &str, field: &str, names: &[&str]) -> String {
        let links: Value = names.iter().map(|name| json!({"Name": name})).collect();
        text(&self.put("acl/token", &json!({"Description": description, field: links}))["SecretID"])
    }

    fn intention(&self, source: &str, destination: &str, action: &str) -> String {
        let body = json!({"SourceName": source, "DestinationName": destination, "Action": action, "Meta": {"a": "b"}});
        self.post("connect/intentions", &body)
    }

    /// Creates an auth method that nobody logs in with, and rules with these types and names.
    fn auth_method(&self, name: &str, rules: &[(&str, &str)]) {
        let ca = fs::read_to_string(Certificates::new().ca()).unwrap();
        let config = json!({"Host": format!("https://{}", self.old), "CACert": ca, "ServiceAccountJWT": JWT});
        self.put("acl/auth-method", &json!({"Name": name, "Type": "kubernetes", "Config": config}));
        for (kind, bound) in rules {
            self.put("acl/binding-rule", &json!({"AuthMethod": name, "BindType": kind, "BindName": bound}));
        }
    }

    /// Imports with a token of Consul, checks the exit code, and returns the output with single spaces.
    #[track_caller]
    fn import(&self, token: &str, options: &str, code: i32) -> String {
        let old = format!("consul {} CONSUL_HTTP_TOKEN={token} SPINE_TOKEN={}", self.old, self.new_root);
        let (seen, output) =
            Operator { spine: self.new.grpc_addr(), old }.run(&format!("mirror import OLD {options}"));
        assert_eq!(seen, code, "{output}");
        assert!([ROOT, JWT, token].iter().all(|secret| !output.contains(secret)), "{output}");
        output.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// Reads from Spine with its own management token.
    fn read(&self, path: &str) -> Option<Value> {
        let separator = if path.contains('?') { '&' } else { '?' };
        http::get_json(&self.new.url(&format!("/v1/{path}{separator}token={}", self.new_root)))
    }

    fn may_write(&self, secret: &str, key: &str) -> bool {
        http::put_key(self.new.http_addr(), &format!("{key}?token={secret}"), "1")
    }

    fn may_call(&self, source: &str, destination: &str) -> bool {
        let path = format!("connect/intentions/check?source={source}&destination={destination}");
        self.read(&path).unwrap()["Allowed"] == true
    }
}

/// Unsigned JWT. Consul only parses it.
const JWT: &str = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJyZXZpZXdlciJ9.c2VjcmV0";

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part} is missing in:\n{output}");
    }
}

#[test]
fn everything_is_imported_once_and_secrets_go_on_working() {
    let both = Move::start();
    let policy = both.policy("app", APP);
    both.policy("no-secret", r#"key "app/secret" { policy = "deny" }"#);
    both.policy("public", r#"key_prefix "public/" { policy = "write" }"#);
    // So a cutover leaves it.
    both.policy("spine-mirror-moved", r#"key_prefix "moved/" { policy = "read" }"#);
    both.put("acl/role", &json!({"Name": "team", "Policies": [{"Name": "app"}, {"Name": "no-secret"}]}));
    let member = both.token("member", "Roles", &["team"]);
    let moved = both.token("moved", "Policies", &["spine-mirror-moved"]);
    let identity =
        json!({"ExpirationTTL": "1h", "Local": true, "ServiceIdentities": [{"ServiceName": "web"}]});
    let expiring = both.put("acl/token", &identity);
    both.put("acl/token/00000000-0000-0000-0000-000000000002", &json!({"Policies": [{"Name": "public"}]}));
    both.auth_method("pods", &[("role", "team"), ("service", "${serviceaccount.name}")]);
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}),
        json!({"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "5s", "Subsets": {"v1": {}}}),
        json!({"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]}),
        json!({"Kind": "service-router", "Name": "web", "Routes": [{"Match": {"HTTP": {"PathPrefix": "/a"}}}]}),
    ] {
        both.put("config", &entry);
    }
    both.intention("*", "*", "allow");
    let intention = both.intention("web", "db", "deny");
    both.intention("api", "db", "allow");
    let query = both.post("query", &json!({"Name": "q", "Token": member, "Service": {"Service": "web"}}));

    let tables = both.read("acl/tokens");
    let dry_run = both.import(ROOT, "--dry-run", 0);
    assert_has(&dry_run, &["new: 21, replaced: 0, unchanged: 0, left out: 0; a dry run"]);
    assert_eq!((both.read("acl/tokens"), both.read("config/service-resolver/web")), (tables, None));

    let output = both.import(ROOT, "", 0);
    assert_has(&output, &["new: 21, replaced: 0, unchanged: 0, left out: 0\n", "--kubernetes-token-file"]);
    assert!(!output.contains(&member));
    assert!(both.may_write(&member, "app/a") && !both.may_write(&member, "app/secret"));
    assert!(both.may_write(ROOT, "any") && both.may_write(&moved, "moved/a"));
    assert!(both.may_write("", "public/a") && !both.may_write("", "app/a"));
    assert!(both.may_call("api", "db") && !both.may_call("web", "db") && both.may_call("db", "web"));
    assert_eq!(both.read(&format!("connect/intentions/{intention}")).unwrap()["Meta"], json!({"a": "b"}));
    assert_eq!(both.read(&format!("acl/policy/{policy}")).unwrap()["Name"], "app");
    assert_eq!(both.read(&format!("query/{query}/execute")).unwrap()["Service"], "web");
    assert_eq!(both.read("acl/binding-rules").unwrap().as_array().unwrap().len(), 2);
    assert_eq!(both.read("config/service-splitter/web").unwrap()["Splits"][0]["ServiceSubset"], "v1");
    let token = both.read(&format!("acl/token/{}", text(&expiring["AccessorID"]))).unwrap();
    assert_eq!(text(&token["ExpirationTime"])[..19], text(&expiring["ExpirationTime"])[..19]);
    assert_has(&both.import(ROOT, "", 0), &["new: 0, replaced: 0, unchanged: 21, left out: 0"]);

    // Other content under a name may be Spine's own, so it stays unless the operator says otherwise.
    both.put(&format!("acl/policy/{policy}"), &json!({"Name": "app", "Rules": APP.replace("app/", "new/")}));
    let late = both.token("late", "Policies", &["app"]);
    assert_has(
        &both.import(ROOT, "", 1),
        &["policy app left out: Spine has it", "(late) left out: it needs policy app"],
    );
    assert!(both.may_write(&member, "app/a") && !both.may_write(&late, "app/a"));
    assert_has(&both.import(ROOT, "--overwrite", 0), &["new: 1, replaced: 1, unchanged: 20"]);
    assert!(both.may_write(&late, "new/a") && !both.may_write(&member, "app/a"));
}

#[test]
fn what_was_deleted_in_spine_comes_back_only_on_purpose() {
    let both = Move::start();
    both.policy("app", APP);
    let policy = both.policy("unused", APP);
    let token = both.put("acl/token", &json!({"Description": "gone", "Policies": [{"Name": "app"}]}));
    let role = text(&both.put("acl/role", &json!({"Name": "team"}))["ID"]);
    both.auth_method("pods", &[("service", "web")]);
    both.intention("web", "db", "allow");
    let query = both.post("query", &json!({"Name": "q", "Service": {"Service": "web"}}));
    assert_has(&both.import(ROOT, "", 0), &["the CA of the mesh isn't imported"]);
    for path in [
        format!("acl/policy/{policy}"),
        format!("acl/role/{role}"),
        format!("acl/token/{}", text(&token["AccessorID"])),
        "acl/auth-method/pods".to_owned(),
        "config/service-intentions/db".to_owned(),
        format!("query/{query}"),
    ] {
        let url = both.new.url(&format!("/v1/{path}?token={}", both.new_root));
        assert!(http::builder().build().unwrap().delete(url).send().unwrap().status().is_success(), "{path}");
    }
    let (gone, late) = (text(&token["SecretID"]), both.token("late", "Policies", &["app"]));

    let output = both.import(ROOT, "", 1);
    for item in ["policy unused", "role team", "(gone)", "auth-method pods", "service-intentions db", "(q)"] {
        assert_has(&output, &[&format!("{item} left out: it was deleted in Spine")]);
    }
    assert_has(&output, &["an import deletes nothing"]);
    assert!(!output.contains("doesn't show all deletions"), "{output}");
    assert!(both.may_write(&late, "app/a") && !both.may_write(&gone, "app/a") && !both.may_call("web", "db"));

    assert_has(
        &both.import(ROOT, "--overwrite", 0),
        &["policy unused was deleted in Spine, and --overwrite"],
    );
    assert!(both.may_write(&gone, "app/a") && both.may_call("web", "db"));
    assert_has(&both.import(ROOT, "", 0), &["new: 0, replaced: 0"]);
}

/// Name that is as long as it takes for its field to make room for an extension.
const PLACEHOLDER: &str = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";

/// Relay to a server, in whose responses an extension has the place of the [`PLACEHOLDER`].
fn adding_extensions(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let mut responses = TcpStream::connect(server).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), responses.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length @ 1..) = responses.read(&mut buffer) {
                    // Both have the same length.
                    let text = String::from_utf8_lossy(&buffer[..length]).replace(
                        &format!(r#""ExternalSNI":"{PLACEHOLDER}""#),
                        r#""EnvoyExtensions":[{"Name":"builtin/ext-authz"}]"#,
                    );
                    let _ = client.write_all(text.as_bytes());
                }
            });
        }
    });
    address
}

/// The real Consul of these tests has no extensions, so a second Spine stands in for it.
#[test]
fn a_service_with_an_extension_is_not_opened_without_it() {
    let (old, new) = (SpineProcess::dev(), SpineProcess::dev());
    for entry in [
        json!({"Kind": "service-defaults", "Name": "api", "ExternalSNI": PLACEHOLDER}),
        json!({"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "allow"}]}),
    ] {
        old.put("/v1/config", &entry.to_string());
    }
    let operator =
        Operator { spine: new.grpc_addr(), old: format!("consul {}", adding_extensions(old.http_addr())) };
    operator.sees("mirror import OLD", 1, "builtin/ext-authz");
    operator.sees("mirror import OLD --overwrite", 1, "it needs service-defaults api");
    for kind in ["service-defaults", "service-intentions"] {
        assert_eq!(http::get_json(&new.url(&format!("/v1/config/{kind}"))), Some(json!([])));
    }
}

#[test]
fn nothing_is_imported_without_its_denies() {
    let both = Move::start();
    both.policy("app", APP);
    // Consul ignores the second rule, and Spine refuses it.
    both.policy("limits", r#"key "app/secret" { policy = "deny" } keys "x" { policy = "deny" }"#);
    both.put("acl/role", &json!({"Name": "team-a", "Policies": [{"Name": "app"}, {"Name": "limits"}]}));
    let direct = both.token("direct", "Policies", &["app", "limits"]);
    let member = both.token("member", "Roles", &["team-a"]);
    let whole = both.token("whole", "Policies", &["app"]);
    let legacy = text(&both.put("acl/create", &json!({"Name": "old", "Type": "client", "Rules": APP}))["ID"]);
    both.auth_method("pods", &[("service", "web"), ("role", "team-${serviceaccount.namespace}")]);
    both.post("query", &json!({"Name": "q", "Token": direct, "Service": {"Service": "web"}}));
    both.intention("*", "*", "allow");
    both.intention("web", "db", "deny");
    let own =
        json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "own", "Action": "allow"}]});
    both.new.put(&format!("/v1/config?token={}", both.new_root), &own.to_string());

    for options in ["--dry-run", ""] {
        let output = both.import(ROOT, options, 1);
        assert_has(
            &output,
            &[
                "policy limits left out: ",
                "role team-a left out: it needs policy limits",
                "(direct) left out: it needs policy limits",
                "(member) left out: it needs role team-a",
                "(old) left out: it is a legacy token",
                "auth-method pods left out: it needs binding-rule",
                "(q) left out: it needs token",
                "service-intentions * left out: it needs service-intentions db",
                "left out: 11",
            ],
        );
        assert!([&direct, &member, &whole, &legacy].iter().all(|secret| !output.contains(*secret)));
    }
    let may_write = [&direct, &member, &legacy, &whole].map(|secret| both.may_write(secret, "app/a"));
    assert_eq!(may_write, [false, false, false, true]);
    assert_eq!(both.read("acl/auth-methods").unwrap(), json!([]));
    assert!(!both.may_call("web", "db") && both.may_call("own", "db"));
}

#[test]
fn intentions_that_spine_would_confuse_by_case_are_left_out() {
    let both = Move::start();
    both.put(
        "catalog/register",
        &json!({"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "Web"}}),
    );
    for (source, destination, action) in [
        ("ok", "PAY", "allow"),
        ("evil", "pay", "deny"),
        ("web", "db", "allow"),
        ("shop", "web", "allow"),
        ("web", "cache", "deny"),
        ("shop", "Orders", "allow"),
        ("*", "*", "allow"),
    ] {
        both.intention(source, destination, action);
    }
    for options in ["--dry-run", "", "--overwrite"] {
        assert_has(
            &both.import(ROOT, options, 1),
            &[
                r#"service-intentions PAY left out: Consul has "PAY" and "pay""#,
                r#"service-intentions pay left out: Consul has "pay" and "PAY""#,
                r#"service-intentions db left out: Consul has "web" and "Web""#,
                r#"service-intentions web left out: Consul has "web" and "Web""#,
                "service-intentions * left out: it needs service-intentions pay",
                "left out: 5",
            ],
        );
    }
    assert!(!both.may_call("evil", "pay") && !both.may_call("Web", "db") && both.may_call("shop", "Orders"));
}

#[test]
fn rules_that_would_reach_another_spelling_are_left_out() {
    let both = Move::start();
    let instance = json!({"Node": "DB-1", "Address": "127.0.0.1", "Service": {"Service": "Web"}});
    both.put("catalog/register", &instance);
    both.policy("exact", r#"service "web" { policy = "write" }"#);
    both.policy("prefix", r#"session_prefix "db-" { policy = "write" }"#);
    both.policy("each", r#"node_prefix "db-" { policy = "read" } node_prefix "DB-" { policy = "read" }"#);
    both.policy("narrow", r#"service "web" { policy = "deny" } key "web" { policy = "write" }"#);
    both.token("holder", "Policies", &["exact"]);
    both.put("acl/role", &json!({"Name": "identity", "ServiceIdentities": [{"ServiceName": "web"}]}));
    both.auth_method("pods", &[("service", "${serviceaccount.name}")]);
    assert_has(
        &both.import(ROOT, "", 1),
        &[
            r#"policy exact left out: Consul has "web" and "Web""#,
            r#"policy prefix left out: Consul has "db-" and "DB-""#,
            "policy each new",
            "policy narrow new",
            "(holder) left out: it needs policy exact",
            "role identity left out: Consul has",
            "auth-method pods left out: it needs binding-rule",
            "left out: 6",
        ],
    );
}

#[test]
fn a_rule_that_consul_ignores_gives_no_right() {
    let both = Move::start();
    both.policy("secret", r#"secret_prefix "" { policy = "read" }"#);
    both.policy("mesh", r#"mesh = "write""#);
    both.policy("peering", r#"{"peering": "read"}"#);
    both.policy("importer", r#"acl = "write""#);
    both.token("holder", "Policies", &["secret"]);
    let importer = both.token("importer", "Policies", &["importer"]);
    assert_has(
        &both.import(ROOT, "", 1),
        &[
            "policy secret left out: Consul ignores its rule for `secret`",
            "policy mesh left out: Consul before 1.11 ignores its rule for `mesh`, and Spine wouldn't\n",
            "policy peering left out: Consul before 1.13",
            "(holder) left out: it needs policy secret",
            "left out: 4",
        ],
    );
    assert_has(&both.import(&importer, "", 1), &["wouldn't: import with a token that may read the agent"]);
}

#[test]
fn what_consul_hides_is_listed() {
    let both = Move::start();
    let rules = r#"acl = "read" query_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
        service "db" { policy = "read" intentions = "deny" }"#;
    both.policy("reader", rules);
    let (reader, nobody) =
        (both.token("reader", "Policies", &["reader"]), both.token("nobody", "Policies", &[]));
    both.post("query", &json!({"Name": "q", "Token": ROOT, "Service": {"Service": "web"}}));
    both.intention("*", "*", "allow");
    both.intention("web", "db", "deny");

    assert_has(&both.import(&nobody, "", 1), &["token (unread) left out", "new: 0"]);
    assert_has(&both.import("no-such-secret", "", 1), &["ACL not found"]);
    assert_has(
        &both.import(&reader, "", 1),
        &[
            "policy reader new",
            "(nobody) left out: Consul hides its secret",
            "(q) left out: Consul hides its token",
            "service-intentions * left out: it needs service-intentions (unread)",
        ],
    );
    assert!(!both.may_call("web", "db") && !both.may_write("%3Chidden%3E", "a"));
    // Warnings follow the report.
    let output = both.import(ROOT, "--output json", 0);
    let report: Value = serde_json::Deserializer::from_str(&output).into_iter().next().unwrap().unwrap();
    assert_eq!(
        report["items"][0],
        json!({"kind": "policy", "name": "reader", "state": "unchanged", "reason": null})
    );
}

/// The real Consul of these tests has no templated policies, so a second Spine stands in for it.
#[test]
fn rights_that_the_datacenter_or_the_mode_would_widen_are_refused() {
    let start = |mode, datacenter| {
        let ports = ["--dns-addr", "off", "--etcd-addr", "off"];
        SpineProcess::dev_with(&[["--governance", mode, "--datacenter", datacenter], ports].concat())
    };
    let (old, new) = (start("all", "old"), start("writes", "new"));
    let (old_root, new_root) = (old.bootstrap(), new.bootstrap());
    for (name, datacenters) in [("only-new", json!(["new"])), ("both", json!(["old", "new"]))] {
        let templated = json!([{"TemplateName": "builtin/dns", "Datacenters": datacenters}]);
        let role = json!({"Name": name, "TemplatedPolicies": templated});
        old.put(&format!("/v1/acl/role?token={old_root}"), &role.to_string());
    }
    let recent = json!({"Name": "recent", "Rules": r#"mesh = "write" peering = "read""#});
    old.put(&format!("/v1/acl/policy?token={old_root}"), &recent.to_string());
    let words = format!("consul {} CONSUL_HTTP_TOKEN={old_root} SPINE_TOKEN={new_root}", old.http_addr());
    let operator = Operator { spine: new.grpc_addr(), old: words };
    operator.sees("mirror import OLD", REFUSED, "Spine would show them to everybody");
    let (_, output) = operator.run("mirror import OLD --dry-run --public");
    assert_has(
        &output.split_whitespace().collect::<Vec<_>>().join(" "),
        &["role only-new left out: it is limited to datacenters", "role both new", "policy recent new"],
    );
}
