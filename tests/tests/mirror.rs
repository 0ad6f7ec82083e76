//! `spine mirror` between Spine and a real etcd, a real Consul, and a second Spine that stands in for Consul.
//! Run by `cargo x compat`.

#[path = "mirror/exposure.rs"]
mod exposure;
#[path = "mirror/import.rs"]
mod import;
#[path = "mirror/late.rs"]
mod late;
#[path = "mirror/numbers.rs"]
mod numbers;
#[path = "mirror/restore.rs"]
mod restore;
#[path = "mirror/safeguards.rs"]
mod safeguards;

use std::{path::Path, process::Command, time::Duration};

use serde_json::json;
use spine_testbed::process::{Process, Signal};
use spine_tests::{
    compat, http,
    mirror::{Operator, PATIENCE, healthy_ports, move_clients, put, register},
    server::{REFUSED, Server},
    spine_process::{SpineProcess, free_address},
    wait,
};

fn server(place: &Path, name: &str) -> Server {
    let mut server = Server::new(place, name);
    server.start(&["serve"]);
    server.await_ready();
    server
}

/// Starts a stand-in for Consul, and Spine.
fn two_registries(place: &Path) -> (Server, Server, Operator) {
    let (old, new) = (server(place, "old"), server(place, "new"));
    let operator = Operator { spine: new.grpc, old: format!("consul {}", old.http) };
    (old, new, operator)
}

/// Command that runs etcd, and its URL.
fn etcd_command(place: &Path) -> (Command, String) {
    let [url, peer] = [(); 2].map(|()| format!("http://{}", free_address()));
    let mut command = Command::new("etcd");
    command.current_dir(place).args(["--bcrypt-cost", "4", "--listen-peer-urls", &peer]);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    (command, url)
}

fn await_key(server: &Server, key: &str, value: Option<&str>) {
    wait::until_true(&format!("{key} is copied"), PATIENCE, || server.get(key).as_deref() == value);
}

fn await_ports(server: &Server, service: &str, ports: &[u64]) {
    wait::until_true(&format!("{service} has {ports:?}"), PATIENCE, || {
        healthy_ports(server.http, service) == ports
    });
}

#[test]
fn a_hundred_clients_move_while_the_leader_is_killed() {
    let figures = move_clients(tempfile::tempdir().unwrap().path());
    assert!(figures.lookups > 20);
    assert_eq!(figures.failed_lookups, [""; 0]);
}

#[test]
fn a_prefix_moves_to_spine_and_back() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let session = put(old.http, "/v1/session/create", r#"{"Name": "job"}"#);
    let lock = format!("app/lock?acquire={}", session["ID"].as_str().unwrap());
    for key in ["app/a", "app/gone", "app/ü%20%3F%25?flags=7", "other", &lock] {
        assert!(old.put(key, "1"));
    }
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits("mirror compare OLD", "keys: 5, instances: 0, differences: 0");
    operator.sees("mirror compare OLD", 0, "\"job\"");
    assert_eq!(new.get("app/lock"), None);
    operator.sees("kv put app/a 2", REFUSED, "spine mirror cutover");
    operator.sees("kv put app/a 2", REFUSED, "wait for the end of any cutover");

    for options in ["", "--to old", "--force"] {
        operator.sees(&format!("mirror cutover /app/ {options}"), 2, "without a leading slash");
    }
    let (code, status) = operator.run("mirror status");
    assert!(code == 0 && !status.contains("/app/"), "{status}");
    let (code, notes) = operator.run("mirror cutover app/");
    assert!(code == 0 && notes.contains("can't make the old registry refuse writes"), "{notes}");
    assert!(notes.contains("\"app/lock\" can get a second holder in Spine"), "{notes}");
    for words in ["app/", "app/ --force", "app/inner/"] {
        operator.sees(&format!("mirror cutover {words}"), REFUSED, "Add --to old to give it back");
    }
    let largest = "v".repeat(512 << 10);
    assert!(new.put("app/a", "2") && new.put("app/large", &largest) && !new.put("other", "2"));
    operator.sees("kv delete app/gone", 0, "");
    await_key(&old, "app/large", Some(&largest));
    await_key(&old, "app/gone", None);
    await_key(&old, "app/a", Some("2"));
    assert_eq!(old.get("app/lock").unwrap(), "1");

    assert!(old.put("app/a", "late"));
    operator.awaits("doctor", "late writes in the old registry: 1, the last one to \"app/a\"");
    await_key(&old, "app/a", Some("2"));

    // After the way back, this key would be deleted, because Consul lacks it.
    operator.sees("kv put app/../x 1", 0, "");
    operator.sees("mirror cutover app/ --to old", REFUSED, "\"app/../x\" can't be copied");
    operator.sees("mirror cutover app/ --to spine", 0, "the owner was right already, but: \"app/../x\"");
    operator.sees("kv delete app/../x", 0, "");
    let (code, notes) = operator.run("mirror cutover app/ --to old");
    assert!(code == 0 && notes.contains("the old registry owns \"app/\" now"), "{notes}");
    assert!(notes.contains("\"app/lock\" stay in the old registry, even if"), "{notes}");
    assert!(old.put("app/a", "3") && !new.put("app/a", "4"));
    await_key(&new, "app/a", Some("3"));
}

#[test]
fn services_flow_both_ways_and_outlive_the_mirror() {
    let place = tempfile::tempdir().unwrap();
    let (mut old, new, operator) = two_registries(place.path());
    let mut mirror = operator.start_mirror(&place.path().join("mirror"), "--no-keys");
    register(old.http, "web", 1);
    register(new.http, "api", 2);
    await_ports(&new, "web", &[1]);
    await_ports(&old, "api", &[2]);
    for (path, ports) in [
        ("check/fail/service:web-1", &[][..]),
        ("check/pass/service:web-1", &[1]),
        ("maintenance?enable=true", &[]),
        ("maintenance?enable=false", &[1]),
    ] {
        put(old.http, &format!("/v1/agent/{path}"), "");
        await_ports(&new, "web", ports);
    }
    old.stop();
    operator.awaits("mirror status", "problem");
    assert_eq!(healthy_ports(new.http, "web"), [1]);
    old.start(&["serve"]);

    // No list of Consul shows the new port of an instance without checks.
    for port in [3, 4, 5] {
        let body = json!({"Node": "db1", "Address": "10.0.0.1", "Service": {"Service": "db", "Port": port}});
        put(old.http, "/v1/catalog/register", &body.to_string());
        await_ports(&new, "db", &[port]);
    }
    put(old.http, "/v1/catalog/deregister", r#"{"Node": "db1"}"#);
    wait::until_true("the empty node is removed", PATIENCE, || {
        !operator.run("nodes").1.contains("mirror-db1")
    });

    operator.sees("mirror end", REFUSED, "still runs");
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.awaits("doctor", &format!("no mirror runs; copies from consul http://{}: up to date", old.http));
    assert_eq!(healthy_ports(new.http, "web"), [1]);
    register(new.http, "web", 1);
    assert_eq!(healthy_ports(new.http, "web"), [1]);
    register(old.http, "later", 6);
    operator.sees("mirror compare OLD", 1, "missing or outdated in Spine");
    operator.sees("mirror end OLD", 0, "removed: 1");
    await_ports(&old, "api", &[]);
    await_ports(&old, "web", &[1]);
}

#[test]
fn ports_and_localities_are_copied_both_ways() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "--no-keys");
    let ports = json!([
        {"Name": "sql", "Port": 5432, "Default": true},
        {"Name": "metrics", "Port": 9187, "Default": false},
    ]);
    let of_node = json!({"Region": "eu", "Zone": "eu-a"});
    let of_instance = json!({"Region": "eu", "Zone": "eu-b"});
    for (service, from, to) in [("db", &old, &new), ("cache", &new, &old)] {
        let body = json!({
            "Node": service, "Address": "10.0.0.1", "Locality": of_node,
            "Service": {"Service": service, "Ports": ports, "Locality": of_instance},
        });
        put(from.http, "/v1/catalog/register", &body.to_string());
        let url = format!("http://{}/v1/health/service/{service}", to.http);
        let copy = wait::until("the instance is copied", PATIENCE, || http::get_json(&url)?.get(0).cloned());
        assert_eq!(copy["Node"]["Locality"], of_node);
        assert_eq!(copy["Service"]["Locality"], of_instance);
        assert_eq!(copy["Service"]["Ports"], ports);
    }
    operator.awaits("mirror compare OLD", "differences: 0");
}

#[test]
fn a_second_mirror_takes_over_from_a_killed_one() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let mut first = operator.start_mirror(&place.path().join("first"), "--prefix app/");
    operator.awaits("mirror status", "up to date");
    let second = operator.start_mirror(&place.path().join("second"), "");
    wait::until_true("the second one waits", PATIENCE, || second.output().contains("another mirror runs"));
    first.kill().unwrap();
    assert!(old.put("app/a", "1"));
    await_key(&new, "app/a", Some("1"));
    assert!(new.put("other", "1"), "a later start adds no prefix");
}

#[test]
fn mirrors_that_outlive_the_migration_do_not_begin_it_again() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    assert!(old.put("app/a", "old"));
    let start = |name| operator.start_mirror(&place.path().join(name), "--prefix app/ --overwrite");
    let first = start("first");
    await_key(&new, "app/a", Some("old"));
    operator.sees("mirror cutover app/", 0, "Spine owns");
    let second = start("second");
    wait::until_true("the second one waits", PATIENCE, || second.output().contains("another mirror runs"));
    for mirror in [&second, &first] {
        mirror.signal(Signal::STOP).unwrap();
    }
    operator.awaits("mirror end OLD", "Spine owns all keys");
    assert!(new.put("app/a", "new") && new.put("app/b", "new"));

    for mirror in [&first, &second] {
        mirror.signal(Signal::CONT).unwrap();
        wait::until_true("the mirror sees the end, or copies", PATIENCE, || {
            mirror.output().contains("the migration has ended") || new.get("app/b").is_none()
        });
        assert_eq!([new.get("app/a"), new.get("app/b")], [Some("new".into()), Some("new".into())]);
    }
    operator.sees("mirror status", 3, "no registry is mirrored");
    for mut mirror in [first, second] {
        assert_eq!(mirror.await_end(Duration::ZERO).unwrap(), None, "a service manager would start another");
        assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    }
}

#[test]
fn a_restart_after_the_end_replaces_keys_only_on_purpose_and_after_an_export() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let start = |name, options| operator.start_mirror(&place.path().join(name), options);
    let session = put(old.http, "/v1/session/create", "{}");
    assert!(old.put(&format!("app/lock?acquire={}", session["ID"].as_str().unwrap()), "1"));
    assert!(old.put("app/a", "old"));
    let mut mirror = start("first", "--overwrite");
    operator.awaits("mirror status", "up to date");
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees("mirror end OLD", 0, "stay behind in the old registry: 1, such as \"app/lock\"");
    assert!(new.put("app/a", "new") && new.put("app/b", "new"));

    for options in ["--overwrite", "--overwrite --prefix app/"] {
        let mut mirror = start("restarted", options);
        assert_eq!(mirror.await_end(PATIENCE).unwrap().expect("it is refused").code(), Some(REFUSED));
        assert!(mirror.output().contains("add --again"), "{}", mirror.output());
    }
    assert_eq!(new.get("app/b").unwrap(), "new");
    operator.sees("mirror status", 3, "no registry is mirrored");

    let mut mirror = start("again", "--overwrite --again --prefix app/");
    await_key(&new, "app/b", None);
    operator.awaits("mirror status", "up to date");
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
    operator.sees("mirror end", 0, "no keys were compared");
    let export = place.path().join("spine-mirror-app-from-spine-export-1.json");
    operator.sees(&format!("kv import {}", export.display()), 0, "2 keys imported");
    assert_eq!([new.get("app/a"), new.get("app/b")], [Some("new".into()), Some("new".into())]);
}

#[test]
fn a_prefix_that_may_be_mistyped_is_named() {
    let place = tempfile::tempdir().unwrap();
    let (_old, _new, operator) = two_registries(place.path());
    let mirror = operator.start_mirror(&place.path().join("mirror"), "--prefix app");
    for warning in ["\"app\" doesn't end with a slash", "the old registry has no key under \"app\""] {
        wait::until_true(warning, PATIENCE, || mirror.output().contains(warning));
    }
}

#[test]
fn an_exported_key_that_is_no_text_is_imported_with_its_exact_name() {
    let place = tempfile::tempdir().unwrap();
    let new = server(place.path(), "new");
    let operator = Operator { spine: new.grpc, old: String::new() };
    let export = place.path().join("export.json");
    let keys = json!([{"key": "a\u{fffd}", "key_base64": "Yf8=", "flags": 0, "value": "MQ=="}]);
    std::fs::write(&export, keys.to_string()).unwrap();
    operator.sees(&format!("kv import {}", export.display()), 0, "1 key imported");
    operator.sees("kv export a", 1, "is not text");
}

#[test]
fn copies_from_a_hung_registry_are_not_up_to_date() {
    let place = tempfile::tempdir().unwrap();
    let (old, _new, operator) = two_registries(place.path());
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits("mirror status", "up to date");
    let status =
        || serde_json::from_str::<serde_json::Value>(&operator.run("mirror status --output json").1).unwrap();
    old.signal(Signal::STOP);
    operator.awaits("mirror status", "the old registry doesn't answer");
    wait::until_true("the copies age", PATIENCE, || status()["age_ms"].as_u64() > Some(8_000));
    old.signal(Signal::CONT);
    wait::until_true("the problem is gone", PATIENCE, || status()["problems"] == json!([]));
}

#[test]
fn a_wrong_start_changes_nothing() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    operator.sees(&format!("mirror consul {}", free_address()), 1, "Connection refused");
    operator.sees("mirror OLD/wrong", 1, "404");
    operator.sees(&format!("mirror etcd {}", old.http), 1, "404");
    operator.sees("mirror cutover app/", REFUSED, "no registry is mirrored");
    assert!(new.put("own", "1"));
    operator.sees("mirror OLD", REFUSED, "--overwrite");
    operator.sees("mirror OLD --prefix own --prefix app/", REFUSED, r#"under "own" and "app/""#);
    for prefix in ["/app/", "app//", "../app"] {
        operator.sees(&format!("mirror OLD --prefix own --prefix {prefix}"), 2, "without a leading slash");
    }
    for directory in [place.path().join("missing"), "/dev/null".into()] {
        operator.sees(&format!("mirror OLD --export-dir {}", directory.display()), 2, "Give --export-dir");
    }
    operator.sees("mirror status", 3, "no registry is mirrored");
}

#[test]
fn spine_is_not_mirrored_into_itself() {
    let (place, etcd) = (tempfile::tempdir().unwrap(), free_address().to_string());
    let spine = SpineProcess::dev_with(&["--etcd-addr", &etcd]);
    wait::until_true("the CA has a root", PATIENCE, || {
        http::get_json(&spine.url("/v1/connect/ca/roots")).is_some_and(|ca| ca["Roots"][0].is_object())
    });
    for (kind, address) in [("consul", spine.http_addr().to_string()), ("etcd", etcd)] {
        let operator = Operator { spine: spine.grpc_addr(), old: format!("{kind} {address}") };
        let mut mirror = operator.start_mirror(&place.path().join(kind), "--overwrite");
        let status = mirror.await_end(PATIENCE).unwrap().expect("it is refused");
        assert_eq!(status.code(), Some(REFUSED));
        assert!(mirror.output().contains("the Spine cluster that the mirror writes to"));
        operator.sees("mirror status", 3, "no registry is mirrored");
    }
}

#[test]
fn a_cutover_makes_consul_refuse_writes() {
    let place = tempfile::tempdir().unwrap();
    let (old, new) = (SpineProcess::governed(), server(place.path(), "new"));
    let secret =
        |path: &str, body: &str| put(old.http_addr(), path, body)["SecretID"].as_str().unwrap().to_owned();
    let root = secret("/v1/acl/bootstrap", "");
    let policy =
        json!({"Name": "spine-mirror-app", "Rules": "key_prefix \"app/\" {\n  policy = \"write\"\n}"});
    put(old.http_addr(), &format!("/v1/acl/policy?token={root}"), &policy.to_string());
    let client =
        secret(&format!("/v1/acl/token?token={root}"), r#"{"Policies": [{"Name": "spine-mirror-app"}]}"#);
    let may_write = || http::put_key(old.http_addr(), &format!("app/a?token={client}"), "1");
    let operator =
        Operator { spine: new.grpc, old: format!("consul {} --old-token {root}", old.http_addr()) };
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "--public");
    assert!(may_write());
    await_key(&new, "app/a", Some("1"));
    operator.sees("mirror cutover app/", 0, "refuses writes that rest on spine-mirror-app");
    assert!(!may_write());
    operator.sees("mirror cutover app/a --to old", 0, "the rule spine-mirror-app stays at read");
    assert!(!may_write());
    operator.sees("mirror cutover app/ --to old", 0, "");
    wait::until_true("the client may write again", PATIENCE, may_write);
}

#[test]
fn keys_move_from_etcd_and_back() {
    let place = tempfile::tempdir().unwrap();
    let (mut command, url) = etcd_command(place.path());
    let mut etcd = Process::new("etcd", place.path().join("etcd.log"));
    let mut restart = || {
        etcd.kill().unwrap();
        etcd.start(&mut command).unwrap();
        etcd.await_ready(PATIENCE, || http::is_ok(&format!("{url}/health"))).unwrap();
    };
    restart();
    let etcdctl = |words: &str| {
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.args(["--endpoints", &url]).args(words.split(' '));
        etcdctl
    };
    let as_client = |words: &str| {
        String::from_utf8(etcdctl(&format!("--user app:pw {words}")).output().unwrap().stdout).unwrap()
    };
    http::post(&format!("{url}/v3/lease/grant"), r#"{"ID": 7, "TTL": 600}"#).unwrap();
    for words in [
        "put /app/a 1",
        "put /app/gone 1",
        "put /app/leased 1 --lease 7",
        "role add spine-mirror-app",
        "role grant-permission spine-mirror-app --prefix readwrite /app/",
        "user add app:pw",
        "user grant-role app spine-mirror-app",
        "user add root:pw",
        "auth enable",
    ] {
        compat::must(&mut etcdctl(words));
    }
    let new = server(place.path(), "new");
    let operator = Operator { spine: new.grpc, old: format!("etcd {url} --old-user root:pw") };
    operator.sees("mirror OLD", REFUSED, "Spine would show them to everybody");
    let mut mirror = operator.start_mirror(&place.path().join("mirror"), "--public");
    operator.awaits("mirror compare OLD", "keys: 3, instances: 0, differences: 0");
    operator.sees("mirror compare OLD", 0, "lease 0000000000000007");
    operator.sees("kv get /app/leased", 3, "");
    as_client("del /app/gone");
    operator.awaits("mirror compare OLD", "keys: 2, instances: 0, differences: 0");
    restart();
    as_client("put /app/a second");
    operator.awaits("kv get /app/a", "second");

    operator.sees(
        &format!("mirror etcd ETCDCTL_USER=app ETCDCTL_PASSWORD=pw ETCDCTL_ENDPOINTS={url}"),
        1,
        "the user may not read all keys under \"\"",
    );
    operator.sees(
        &format!("mirror etcd {url} ETCDCTL_USER=app:wrong"),
        1,
        "password; check the name and the password",
    );
    operator.sees(
        &format!("mirror etcd {url}"),
        1,
        "user name is empty; etcd has authentication enabled, so set ETCDCTL_USER",
    );
    operator.sees("mirror cutover /app/", 0, "locked or leased: \"/app/leased\"");
    assert_eq!(as_client("put /app/a refused"), "");
    operator.sees("kv put /app/a third", 0, "");
    wait::until_true("etcd has the copy", PATIENCE, || as_client("get /app/a") == "/app/a\nthird\n");
    // After the way back, this value would end with etcd's lease.
    operator.sees("kv put /app/leased mine", 0, "");
    operator.sees(
        "mirror cutover /app/ --to old",
        REFUSED,
        "may be outdated: 1, the first is \"/app/leased\"",
    );
    compat::must(&mut etcdctl("--user root:pw lease revoke 7"));
    operator.sees("mirror cutover /app/ --to old", 0, "");
    wait::until_true("the client may write again", PATIENCE, || as_client("put /app/a fourth") == "OK\n");
    operator.awaits("kv get /app/a", "fourth");
    assert_eq!(as_client("get /app/leased"), "/app/leased\nmine\n");

    as_client(&format!("put /app/{} 1", "k".repeat(5_000)));
    operator.awaits("mirror status", "1 can't be copied");
    mirror.stop(PATIENCE).unwrap();
    operator.sees("mirror end", REFUSED, "1 can't be copied, such as \"/app/kkk");
}
