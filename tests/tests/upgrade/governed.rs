//! Upgrade of a governed server: its credentials, secrets, config entries, leases and sessions keep working.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Method, blocking::Client as HttpClient};
use serde_json::{Value, json};
use spine_client::Client;
use spine_core::RULES_KNOWN;
use spine_tests::{
    cluster::Cluster,
    release::{self, Release},
    server::{PATIENT_STOP, ROOT, key_options},
    spine_process,
};
use tokio::runtime::Runtime;

use super::{restart, run, spine};

/// A single server in the mode `writes`.
struct Governed {
    cluster: Cluster,
    http: HttpClient,
    runtime: Runtime,
}

/// Credential and data of a team. Its keys begin with its name, which is also that of its service.
struct Team {
    name: &'static str,
    token: String,
    /// Consul's session that holds the lock `NAME/lock`.
    session: String,
    /// etcd's lease of the key `NAME/leased`.
    lease: Value,
    /// Client that numbers its writes in a request session.
    numbering: Client,
}

#[test]
fn governed_data_survive_the_upgrade_the_way_back_and_the_new_rules() {
    must_upgrade(&release::previous());
}

#[test]
fn a_snapshot_of_a_governed_server_is_restored() {
    must_restore(&release::previous());
}

/// CI leaves it out, because each release takes minutes to build. Governance began with release 0.4.0.
#[test]
fn governed_data_of_older_releases_are_upgraded_and_restored() {
    let releases = release::all();
    let older = releases.split_last().unwrap().1.iter();
    for release in older.skip_while(|release| release.version != "0.4.0") {
        must_upgrade(release);
        must_restore(release);
    }
}

fn must_upgrade(release: &Release) {
    let old = release.binary();
    let (new, place) = (spine_process::binary(), tempfile::tempdir().unwrap());
    let mut server = Governed::start(place.path(), release);
    let rules = server.cluster.metric(0, "spine_rules");
    assert!(rules.unwrap() < RULES_KNOWN.into());
    let mut teams = vec![server.add_team("checkpointed")];
    server.write_checkpoint();
    teams.push(server.add_team("logged"));

    for (binary, team) in [(new, "upgraded"), (&*old, "returned"), (new, "again")] {
        server.crash_and_run(binary);
        assert_eq!(server.cluster.metric(0, "spine_rules"), rules);
        teams.push(server.add_team(team));
        for team in &teams {
            server.must_serve(team);
        }
        server.write_checkpoint();
    }
    assert_eq!(server.warnings(), [&["rules"], lasting_warnings(release)].concat());

    let output = spine(server.cluster.grpc(0), &["upgrade", "finalize", "--token", ROOT]);
    assert!(output.status.success(), "{output:?}");
    for team in &teams {
        server.must_serve(team);
    }
    // The log now has entries of both feature levels.
    server.crash_and_run(new);
    assert_eq!(server.cluster.metric(0, "spine_rules"), Some(RULES_KNOWN.into()));
    assert_eq!(server.warnings(), lasting_warnings(release));
    for team in &teams {
        server.must_serve(team);
        server.must_end_leases(team);
    }
}

fn must_restore(release: &Release) {
    let old = release.binary();
    let (new, place) = (spine_process::binary(), tempfile::tempdir().unwrap());
    let mut server = Governed::start(place.path(), release);
    let team = server.add_team("saved");
    let (file, data) = (place.path().join("saved"), server.cluster.data(0));
    let (file, address) = (file.to_str().unwrap(), server.cluster.grpc(0).to_string());
    run(&old, &["snapshot", "save", file, "--addr", &address, "--token", ROOT]);

    server.cluster.kill(0);
    std::fs::remove_dir_all(&data).unwrap();
    run(new, &["snapshot", "restore", file, "--data-dir", data.to_str().unwrap()]);
    server.crash_and_run(new);
    assert_eq!(server.warnings(), lasting_warnings(release));
    server.must_serve(&team);
    server.must_end_leases(&team);
}

/// Only release 0.4.0 stores an auth method without audiences.
fn needs_audiences(release: &Release) -> bool {
    release.version != "0.4.0"
}

/// Warnings of `spine doctor` about the data of a release that a final upgrade doesn't end.
fn lasting_warnings(release: &Release) -> &'static [&'static str] {
    if needs_audiences(release) { &[] } else { &["login"] }
}

impl Governed {
    fn start(place: &Path, release: &Release) -> Self {
        let binary = &release.binary();
        let [token, key] = key_options(place);
        let mut cluster = Cluster::single(place);
        cluster.serve_etcd(&[&token, &key]);
        cluster.set_binary(0, binary, &[]);
        cluster.start_all();
        let address = cluster.grpc(0).to_string();
        run(binary, &["governance", "mode", "writes", "--addr", &address, "--token", ROOT]);
        // No connection to an earlier run of the server may be used.
        let http = spine_tests::http::builder().pool_max_idle_per_host(0);
        let server = Self { cluster, http: http.build().unwrap(), runtime: Runtime::new().unwrap() };
        // No test logs in with it.
        let mut method =
            json!({ "Name": "ci", "Type": "jwt", "Config": { "OIDCDiscoveryURL": "https://127.0.0.1" } });
        if needs_audiences(release) {
            method["Config"]["BoundAudiences"] = json!(["spine"]);
        }
        server.must(Method::PUT, "acl/auth-method", ROOT, &method);
        server
    }

    fn crash_and_run(&mut self, binary: &Path) {
        self.cluster.kill(0);
        let options: &[_] = if binary == spine_process::binary() { &[PATIENT_STOP] } else { &[] };
        self.cluster.set_binary(0, binary, options);
        self.cluster.start_all();
    }

    /// Stops the server in order after more than a mebibyte of writes, so that it writes a checkpoint.
    fn write_checkpoint(&mut self) {
        let value = Value::from("v".repeat(300 << 10));
        for number in 0..4 {
            self.must(Method::PUT, &format!("kv/filler/{number}"), ROOT, &value);
            self.must(Method::DELETE, &format!("kv/filler/{number}"), ROOT, &Value::Null);
        }
        restart(&mut self.cluster, 0);
    }

    fn add_team(&self, name: &'static str) -> Team {
        let put = |path: &str, token: &str, body: Value| self.must(Method::PUT, path, token, &body);
        let rules = format!(
            r#"key_prefix "{name}/" {{ policy = "write" }} service "{name}" {{ policy = "write" }}
               session_prefix "" {{ policy = "write" }}"#
        );
        put("acl/policy", ROOT, json!({ "Name": name, "Rules": rules }));
        put("acl/role", ROOT, json!({ "Name": name, "Policies": [{ "Name": name }] }));
        let token = put("acl/token", ROOT, json!({ "Roles": [{ "Name": name }] }));
        let token = token["SecretID"].as_str().unwrap().to_owned();
        put(&format!("spine/secret/{name}"), ROOT, json!(1));

        put("agent/service/register", &token, json!({ "Name": name, "Check": { "TTL": "1h" } }));
        put("config", &token, json!({ "Kind": "service-defaults", "Name": name, "Protocol": "http" }));
        put("config", &token, json!({ "Kind": "service-resolver", "Name": name, "ConnectTimeout": "7s" }));
        let session = put("session/create", &token, json!({ "TTL": "1h", "NodeChecks": [] }));
        let session = session["ID"].as_str().unwrap().to_owned();
        assert_eq!(put(&format!("kv/{name}/lock?acquire={session}"), &token, json!(1)), true);
        let lease = self.etcd("lease/grant", &token, &json!({ "TTL": 3600 }))["ID"].clone();

        let inside = self.runtime.enter();
        let numbering = Client::builder(&self.cluster.grpc(0).to_string());
        let numbering = numbering.token(&token).exactly_once(true).build().unwrap();
        drop(inside);
        let team = Team { name, token, session, lease, numbering };
        self.must_serve(&team);
        team
    }

    /// Checks that a team finds its data, can use its session and its leases, and has no further rights.
    fn must_serve(&self, team: &Team) {
        let Team { name, token, session, lease, numbering } = team;
        let get = |path: String| self.must(Method::GET, &path, ROOT, &Value::Null);
        let put = |path: String| self.must(Method::PUT, &path, token, &Value::Null);
        assert_eq!(get(format!("spine/secret/{name}"))["Value"], "MQ==");
        assert_eq!(get(format!("config/service-defaults/{name}"))["Protocol"], "http");
        assert_eq!(get(format!("config/service-resolver/{name}"))["ConnectTimeout"], "7s");
        assert_eq!(get(format!("discovery-chain/{name}"))["Chain"]["Protocol"], "http");
        for (method, path) in
            [(Method::PUT, "kv/other".into()), (Method::GET, format!("spine/secret/{name}"))]
        {
            assert_eq!(self.consul(method, &path, token, &Value::Null).0, 403, "{path}");
        }

        for (verb, passing) in [("fail", 0), ("pass", 1)] {
            put(format!("agent/check/{verb}/service:{name}"));
            let found = get(format!("health/service/{name}?passing"));
            assert_eq!(found.as_array().unwrap().len(), passing, "{name}");
        }

        assert_eq!(put(format!("session/renew/{session}"))[0]["ID"], **session);
        assert_eq!(get(format!("kv/{name}/lock"))[0]["Session"], **session);
        for verb in ["release", "acquire"] {
            assert_eq!(put(format!("kv/{name}/lock?{verb}={session}")), true, "{name}: {verb}");
        }

        let renewed = self.etcd("lease/keepalive", token, &json!({ "ID": lease }));
        assert_eq!(renewed["result"]["TTL"], "3600", "{name}: {renewed}");
        let key = BASE64_STANDARD.encode(format!("{name}/leased"));
        self.etcd("kv/put", token, &json!({ "key": key, "value": "MQ==", "lease": lease }));

        let index = self.cluster.metric(0, "spine_index").unwrap().to_string();
        let numbered = numbering.kv.put(format!("{name}/numbered"), index.clone());
        self.runtime.block_on(numbered).unwrap();
        assert_eq!(get(format!("kv/{name}/numbered?raw")).to_string(), index);
    }

    /// Checks that a team can end its session and its lease, and that this releases the lock and deletes the
    /// key.
    fn must_end_leases(&self, team: &Team) {
        let Team { name, token, session, lease, .. } = team;
        let read = |key: &str| self.consul(Method::GET, &format!("kv/{name}/{key}"), token, &Value::Null);
        self.must(Method::PUT, &format!("session/destroy/{session}"), token, &Value::Null);
        let (status, lock) = read("lock");
        assert!(status == 200 && !lock.contains(session), "{lock}");
        assert_eq!(read("leased").0, 200);
        self.etcd("lease/revoke", token, &json!({ "ID": lease }));
        assert_eq!(read("leased").0, 404);
    }

    /// Those checks of `spine doctor` that warn of what an upgrade has left to do.
    fn warnings(&self) -> Vec<String> {
        let output = spine(self.cluster.grpc(0), &["doctor", "--output", "json", "--token", ROOT]);
        let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        let warnings = findings.iter().filter(|finding| finding["result"] == "warn");
        let checks = warnings.map(|finding| finding["check"].as_str().unwrap().to_owned());
        checks.filter(|check| check == "rules" || check == "login").collect()
    }

    /// Status and body of a response of Consul's API.
    fn consul(&self, method: Method, path: &str, token: &str, body: &Value) -> (u16, String) {
        spine_tests::http::consul(self.cluster.http(0), method, path, token, body)
    }

    /// JSON of a successful response of Consul's API, or null if it has no body.
    fn must(&self, method: Method, path: &str, token: &str, body: &Value) -> Value {
        let (status, text) = self.consul(method, path, token, body);
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// JSON of a successful response of etcd's API.
    fn etcd(&self, path: &str, token: &str, body: &Value) -> Value {
        let request = self.http.post(format!("http://{}/v3/{path}", self.cluster.etcd(0)));
        let response = request.header("authorization", token).json(body).send().unwrap();
        let (status, text) = (response.status(), response.text().unwrap());
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).unwrap()
    }
}
