//! The mirror with missing rights, mass deletions, another cluster, and keys that can't move.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use spine_testbed::process::{Process, Signal};
use spine_tests::{
    compat,
    mirror::{Operator, PATIENCE, healthy_ports, put, register},
    server::{REFUSED, Server},
    spine_process::{SpineProcess, free_address},
    wait,
};

use super::{await_key, await_ports, server, two_registries};

const ALL_RIGHTS: &str = r#"key_prefix "" { policy = "write" } service_prefix "" { policy = "write" } node_prefix "" { policy = "write" }"#;

fn stop(mut mirror: Process) {
    assert!(mirror.stop(PATIENCE).unwrap().unwrap().success());
}

/// Sets or deletes the keys `app/0` and so on in one transaction.
fn change_keys(server: &Server, verb: &str, count: usize) {
    let op = |number| json!({"KV": {"Verb": verb, "Key": format!("app/{number}"), "Value": "MQ=="}});
    put(server.http, "/v1/txn", &(0..count).map(op).collect::<Value>().to_string());
}

/// Token for the mirror at a registry with Consul's API, whose rules can be changed.
struct Token {
    server: SocketAddr,
    root: String,
    policy: String,
    secret: String,
}

impl Token {
    fn new(server: SocketAddr, rules: &str) -> Self {
        let field = |path: &str, body: Value, name: &str| {
            put(server, path, &body.to_string())[name].as_str().unwrap().to_owned()
        };
        let root = field("/v1/acl/bootstrap", json!({}), "SecretID");
        let policy =
            field(&format!("/v1/acl/policy?token={root}"), json!({"Name": "mirror", "Rules": rules}), "ID");
        let secret =
            field(&format!("/v1/acl/token?token={root}"), json!({"Policies": [{"ID": policy}]}), "SecretID");
        Self { server, root, policy, secret }
    }

    fn set_rules(&self, rules: &str) {
        self.put(&format!("acl/policy/{}", self.policy), &json!({"Name": "mirror", "Rules": rules}));
    }

    fn put(&self, path: &str, body: &Value) {
        put(self.server, &format!("/v1/{path}?token={}", self.root), &body.to_string());
    }

    fn register(&self, service: &str, port: u64) {
        let instance = json!({"Service": service, "Port": port});
        self.put("catalog/register", &json!({"Node": "host", "Address": "10.0.0.1", "Service": instance}));
    }
}

/// Takes rights away from a running mirror and from a starting one. `acl` is the token's rule for its own
/// rules.
fn lose_rights(place: &Path, token: &Token, acl: &str) {
    let (new, file) = (server(place, "new"), place.join("token"));
    fs::write(&file, format!("{}\n", token.secret)).unwrap();
    token.set_rules(&format!("{acl} {ALL_RIGHTS}"));
    for key in ["kv/conf/a", "kv/conf/secret"] {
        token.put(key, &json!(1));
    }
    token.register("web", 1);
    token.register("db", 2);
    let operator = Operator {
        spine: new.grpc,
        old: format!("consul {} CONSUL_HTTP_TOKEN_FILE={}", token.server, file.display()),
    };
    let mirror = operator.start_mirror(&place.join("mirror"), "--public");
    operator.awaits("mirror status", "up to date");
    for words in ["mirror OLD", "mirror compare OLD"] {
        operator.sees(&format!("{words} CONSUL_HTTP_TOKEN_FILE="), 1, "set CONSUL_HTTP_TOKEN");
    }

    let exceptions = r#"key "conf/secret" { policy = "deny" } service "db" { policy = "deny" }"#;
    token.set_rules(&format!("{acl} {ALL_RIGHTS} {exceptions}"));
    token.register("web", 3);
    await_ports(&new, "web", &[3]);
    operator.awaits("doctor", "no copy is removed, because the check of rights fails");
    operator.awaits("mirror status", "keys under \"\": can't use the old registry");
    operator.sees("mirror cutover conf/", REFUSED, "token may");
    operator.sees("mirror OLD", 1, "token may");
    assert_eq!((new.get("conf/secret").as_deref(), healthy_ports(new.http, "db")), (Some("1"), vec![2]));

    token.put("kv/conf/secret", &json!(2));
    token.register("db", 4);
    token.set_rules(&format!("{acl} {ALL_RIGHTS}"));
    await_key(&new, "conf/secret", Some("2"));
    await_ports(&new, "db", &[4]);
    assert!(!mirror.output().contains("deleted"), "{}", mirror.output());
}

/// Starts Consul 1.7, which never says that it has filtered a list. `root` is the secret of a management
/// token, or empty.
pub(super) fn consul(place: &Path, root: &str) -> (Process, SocketAddr) {
    let [address, serf, rpc] = [(); 3].map(|()| free_address());
    let settings = json!({
        "disable_update_check": true,
        "bind_addr": "127.0.0.1",
        "client_addr": address.ip(),
        "ports": {"http": address.port(), "serf_lan": serf.port(), "server": rpc.port(), "serf_wan": -1, "dns": -1, "grpc": -1},
        "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": root}},
    });
    let file = place.join("consul.json");
    fs::write(&file, settings.to_string()).unwrap();
    let mut command = Command::new(compat::conda_program("consul", "1.7.3"));
    let mut process = Process::new("consul", place.join("consul.log"));
    process.start(command.args(["agent", "-dev", "-config-file"]).arg(file)).unwrap();
    wait::until_true("Consul has tokens", PATIENCE, || process.output().contains("member joined"));
    (process, address)
}

#[test]
fn rows_that_consul_hides_are_not_deleted() {
    let place = tempfile::tempdir().unwrap();
    let (_consul, address) = consul(place.path(), "");
    let token = Token::new(address, "");
    for acl in [r#"acl = "read""#, ""] {
        lose_rights(tempfile::tempdir().unwrap().path(), &token, acl);
    }
}

#[test]
fn rows_that_a_stand_in_hides_are_not_deleted() {
    let (place, old) = (tempfile::tempdir().unwrap(), SpineProcess::governed());
    lose_rights(place.path(), &Token::new(old.http_addr(), ""), "");
}

#[test]
fn the_credential_for_spine_must_read_everything_too() {
    let place = tempfile::tempdir().unwrap();
    let old = server(place.path(), "old");
    let new = SpineProcess::dev_with(&["--governance", "all", "--dns-addr", "off", "--etcd-addr", "off"]);
    let token = Token::new(new.http_addr(), "");
    let operator =
        Operator { spine: new.grpc_addr(), old: format!("consul {} SPINE_TOKEN={}", old.http, token.secret) };
    for resource in ["key", "service", "node"] {
        token.set_rules(&format!(
            r#"operator = "write" {ALL_RIGHTS} {resource} "hidden" {{ policy = "deny" }}"#
        ));
        operator.sees("mirror OLD", REFUSED, &format!("read {resource}"));
    }
}

#[test]
fn a_change_is_copied_although_spine_hid_it_between_two_checks_of_rights() {
    let place = tempfile::tempdir().unwrap();
    let old = server(place.path(), "old");
    let new = SpineProcess::dev_with(&["--governance", "all", "--dns-addr", "off", "--etcd-addr", "off"]);
    let rights = format!(r#"operator = "write" {ALL_RIGHTS}"#);
    let token = Token::new(new.http_addr(), &rights);
    let operator =
        Operator { spine: new.grpc_addr(), old: format!("consul {} SPINE_TOKEN={}", old.http, token.secret) };
    let mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits(&format!("mirror status SPINE_TOKEN={}", token.root), "up to date");
    operator.sees(&format!("mirror cutover app/ SPINE_TOKEN={}", token.root), 0, "Spine owns");
    // The second value comes through the watch, which therefore runs.
    for value in ["1", "2"] {
        token.put("kv/app/a", &value.parse().unwrap());
        await_key(&old, "app/a", Some(value));
    }
    token.register("web", 1);
    await_ports(&old, "web", &[1]);

    mirror.signal(Signal::STOP).unwrap();
    wait::until_true("the mirror is suspended", PATIENCE, || mirror.is_suspended());
    token.set_rules(r#"operator = "write""#);
    token.put("kv/app/a", &json!(3));
    token.register("web", 2);
    token.register("db", 3);
    token.set_rules(&rights);
    mirror.signal(Signal::CONT).unwrap();
    await_key(&old, "app/a", Some("3"));
    await_ports(&old, "web", &[2]);
    await_ports(&old, "db", &[3]);
}

#[test]
fn a_mass_deletion_waits_for_the_confirmation_of_its_plan() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let start = || operator.start_mirror(&place.path().join("mirror"), "");
    change_keys(&old, "set", 40);
    let mirror = start();
    operator.awaits("mirror status", "up to date");
    change_keys(&old, "delete", 6);
    await_key(&new, "app/5", None);
    wait::until_true("the log names the deletion", PATIENCE, || {
        mirror.output().contains("deleted 6 keys in Spine")
    });
    stop(mirror);

    change_keys(&old, "delete", 12);
    let mirror = start();
    let plan = operator.held_plan("deletion of 6 keys in Spine");
    operator.awaits("doctor", &format!("spine mirror confirm {plan}"));
    assert!(old.put("app/added", "1"));
    await_key(&new, "app/added", Some("1"));
    operator.sees("mirror cutover app/", REFUSED, &plan);
    operator.sees("mirror confirm 0123", REFUSED, "no plan \"0123\" is held");
    stop(mirror);
    operator.sees("mirror end", REFUSED, &plan);
    assert_eq!(new.get("app/11").unwrap(), "1");

    operator.sees(&format!("mirror confirm {plan}"), 0, "deletion of 6 keys");
    let _mirror = start();
    operator.awaits("mirror compare OLD", "keys: 29, instances: 0, differences: 0");
    operator.sees(&format!("mirror confirm {plan}"), REFUSED, "no plan");
}

#[test]
fn copies_of_instances_are_held_if_all_vanish() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    for service in ["web", "db"] {
        let body = json!({"Node": "host", "Address": "10.0.0.1", "Service": {"Service": service, "Port": 1}});
        put(old.http, "/v1/catalog/register", &body.to_string());
    }
    let _mirror = operator.start_mirror(&place.path().join("mirror"), "--no-keys");
    operator.awaits("mirror status", "up to date");
    put(old.http, "/v1/catalog/deregister", r#"{"Node": "host"}"#);
    let plan = operator.held_plan("deletion of 2 copies of instances in Spine");
    register(old.http, "api", 2);
    await_ports(&new, "api", &[2]);
    assert_eq!(healthy_ports(new.http, "web"), [1]);
    operator.sees(&format!("mirror confirm {plan}"), 0, "");
    await_ports(&new, "web", &[]);
    await_ports(&new, "db", &[]);
}

#[test]
fn another_cluster_at_the_same_address_is_refused() {
    let place = tempfile::tempdir().unwrap();
    let (mut old, new, operator) = two_registries(place.path());
    assert!(old.put("app/a", "1"));
    let mirror = operator.start_mirror(&place.path().join("mirror"), "");
    operator.awaits("mirror status", "up to date");
    old.stop();
    old.set_data_dir(&place.path().join("empty"));
    old.start(&["serve"]);
    old.await_ready();
    operator.awaits("mirror status", "another cluster");
    stop(mirror);

    let (code, refusal) = operator.run("mirror OLD --overwrite");
    assert_eq!(code, REFUSED, "{refusal}");
    let option = refusal[refusal.find("--old-cluster").unwrap()..].lines().next().unwrap();
    let _mirror = operator.start_mirror(&place.path().join("mirror"), option);
    operator.held_plan("not known to be deleted by a client");
    // The way to give the old registry its keys back.
    operator.sees("mirror cutover app/ --force", 0, "forced, although");
    await_key(&old, "app/a", Some("1"));
    assert_eq!(new.get("app/a").unwrap(), "1");
}

#[test]
fn a_missing_key_stops_cutover_and_end_and_survives_their_force() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let start = || operator.start_mirror(&place.path().join("mirror"), "");
    assert!(old.put("app/a", "1") && old.put("app/gone", "1"));
    let mirror = start();
    operator.awaits("mirror status", "up to date");
    let (_, notes) = operator.run("mirror cutover app/");
    let export = PathBuf::from(notes.split_once("exported to ").unwrap().1.lines().next().unwrap());
    assert!(new.put("app/a", "2") && new.put("app/new", "2"));
    await_key(&old, "app/new", Some("2"));
    let exported: Value = serde_json::from_slice(&fs::read(&export).unwrap()).unwrap();
    assert_eq!(exported[0], json!({"key": "app/a", "flags": 0, "value": "MQ=="}));
    assert_eq!(fs::metadata(&export).unwrap().permissions().mode() & 0o777, 0o600);
    stop(mirror);

    // Spine's history proves these deletions. Nothing proves one of the late key.
    operator.sees("kv delete app/gone", 0, "");
    operator.sees("kv delete app/new", 0, "");
    assert!(old.put("app/late", "1"));
    operator.sees("mirror end OLD", REFUSED, "\"app/late\" is left over in the old registry");
    let mirror = start();
    operator.held_plan("deletion of 1 key in the old registry, such as \"app/late\"");
    await_key(&old, "app/gone", None);
    await_key(&old, "app/new", None);

    operator.sees("kv put app/../x 1", 0, "");
    operator.sees("mirror cutover app/ --to old", REFUSED, "\"app/../x\" can't be copied");
    operator.sees("mirror cutover app/ --to old --force", 0, "the old registry owns \"app/\" now");
    await_key(&new, "app/late", Some("1"));
    operator.held_plan("deletion of 1 key in Spine, such as \"app/../x\"");
    stop(mirror);
    operator.sees("mirror end", REFUSED, "\"app/../x\"");
    operator.sees("mirror end --force", 0, "Spine owns all keys");
    operator.sees("kv get app/../x", 0, "1");
}

#[test]
fn a_value_that_was_written_under_a_lock_is_copied_before_the_owner_changes() {
    let place = tempfile::tempdir().unwrap();
    let (old, new, operator) = two_registries(place.path());
    let mirror = operator.start_mirror(&place.path().join("mirror"), "");
    assert!(old.put("app/leader", "1"));
    await_key(&new, "app/leader", Some("1"));
    let session = put(old.http, "/v1/session/create", "{}")["ID"].as_str().unwrap().to_owned();
    assert!(old.put(&format!("app/leader?acquire={session}"), "2"));

    let note = "may be outdated: 1, the first is \"app/leader\"";
    operator.awaits("mirror status", note);
    operator.sees("mirror compare OLD", 0, "blocks a cutover");
    stop(mirror);
    operator.sees("mirror end", REFUSED, note);
    operator.sees("mirror end OLD", REFUSED, note);

    let _mirror = operator.start_mirror(&place.path().join("second"), "");
    operator.awaits("mirror cutover app/ --to spine", note);
    assert!(!new.put("app/leader", "3"));
    assert!(old.put(&format!("app/leader?release={session}"), "2"));
    // These have no copy, so they block nothing.
    for number in 0..50 {
        assert!(old.put(&format!("app/{number}?acquire={session}"), "1"));
    }
    operator.sees("mirror cutover app/", 0, "and 30 more");
    assert_eq!([&old, &new].map(|side| side.get("app/leader").unwrap()), ["2", "2"]);
}

#[test]
fn the_advice_for_a_new_address_replaces_no_key_of_spine() {
    let place = tempfile::tempdir().unwrap();
    let (mut old, new, operator) = two_registries(place.path());
    let mirror = operator.start_mirror(&place.path().join("mirror"), "--prefix app/");
    operator.awaits("mirror status", "up to date");
    stop(mirror);
    old.stop();
    old.http = free_address();
    old.start(&["serve"]);
    old.await_ready();
    assert!(new.put("own/a", "mine") && old.put("app/a", "1"));

    let operator = Operator { old: format!("consul {}", old.http), ..operator };
    operator.sees("mirror OLD --prefix app/ --prefix own/", REFUSED, "with --overwrite and without --prefix");
    let mut refused = operator.start_mirror(&place.path().join("refused"), "--prefix own/ --overwrite");
    assert_eq!(refused.await_end(PATIENCE).unwrap().expect("it is refused").code(), Some(REFUSED));
    let _mirror = operator.start_mirror(&place.path().join("second"), "--overwrite");
    await_key(&new, "app/a", Some("1"));
    assert_eq!(new.get("own/a").unwrap(), "mine");
}
