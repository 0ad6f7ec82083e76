//! Data directories that earlier releases have written, in `tests/upgrade/data`. With them, each run opens the data
//! of all releases without building one.
//!
//! An archive has the directory of a single server, with rows in a checkpoint and rows in the log after it. It
//! also has `answers.json`: the responses of that release to reads of those rows. `UPDATE_GOLDENFILES=1` builds a
//! release that has no archive, and writes it. An archive is never written again.
//!
//! [`clusters`] has the same for whole clusters.

mod clusters;

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use reqwest::Method;
use serde_json::{Value, json};
use spine_core::{RULES_KNOWN, RULES_MIN};
use spine_tests::{
    compat::must,
    http,
    release::{self, Release},
    server::{PATIENT_STOP, ROOT, Server, key_options},
    spine_process,
};
use tempfile::TempDir;

/// Responses of Consul's API, by their path.
type Answers = BTreeMap<String, Value>;

#[test]
fn the_archived_data_of_each_release_opens_whole() {
    for release in release::all() {
        println!("opening the data of {}", release.version);
        let (place, answers) = unpack(&archive(&release.version, |file| write_archive(&release, file)));
        let mut server = Server::new(place.path(), "n1");
        // Without the file of the management token, which must come from the data.
        let [_, seal_key] = key_options(place.path());
        let options = [&seal_key, PATIENT_STOP];

        server.serve(&options);
        must_answer(server.http, &answers);
        assert_eq!(server.put("stranger", "x"), !is_governed(&release), "the mode is kept");
        assert_eq!(server.metric("spine_rules"), Some(RULES_MIN.into()), "the previous release can return");

        // The rows also outlast the newest feature level, and a checkpoint of this release.
        must_run(spine_process::binary(), &server, &["upgrade", "finalize"]);
        stop_with_checkpoint(&mut server);
        server.serve(&options);
        assert_eq!(server.metric("spine_rules"), Some(RULES_KNOWN.into()));
        must_answer(server.http, &answers);
    }
}

fn must_answer(server: SocketAddr, answers: &Answers) {
    assert!(!answers.is_empty());
    for (path, then) in answers {
        let now = send(server, Method::GET, path, &Value::Null);
        assert!(includes(&now, then), "{path} was\n{then}\nand is\n{now}");
    }
}

/// True if a response has all of an earlier one. Objects may have got further fields.
fn includes(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter().all(|(name, then)| now.get(name).is_some_and(|now| includes(now, then)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| includes(now, then))
        }
        // Release 0.4.0 showed the empty lists and maps of a prepared query. Consul and later releases show null.
        (Value::Null, Value::Array(then)) => then.is_empty(),
        (Value::Null, Value::Object(then)) => then.is_empty(),
        _ => now == then,
    }
}

/// Path of the archive with this name. `write` creates a missing one.
fn archive(name: &str, write: impl FnOnce(&Path)) -> PathBuf {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("upgrade/data/{name}.tar.gz"));
    if !file.exists() {
        let may_write = std::env::var_os("UPDATE_GOLDENFILES").is_some();
        assert!(may_write, "{} is missing; UPDATE_GOLDENFILES=1 writes it", file.display());
        write(&file);
    }
    file
}

fn unpack(archive: &Path) -> (TempDir, Answers) {
    let place = tempfile::tempdir().unwrap();
    must(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(&place));
    let answers = serde_json::from_slice(&fs::read(place.path().join("answers.json")).unwrap()).unwrap();
    (place, answers)
}

/// Writes an archive with the answers, and with these files and directories of `place`.
fn pack(place: &Path, names: &[&str], answers: &Answers, archive: &Path) {
    fs::write(place.join("answers.json"), serde_json::to_vec_pretty(answers).unwrap()).unwrap();
    // Segments of the log are mostly zeros, which tar leaves out only if they are holes.
    let dig_holes = [".", "-type", "f", "-size", "+1M", "-exec", "fallocate", "--dig-holes", "{}", ";"];
    must(Command::new("find").args(dig_holes).current_dir(place));
    let mut tar = Command::new("tar");
    must(tar.args(["--sparse", "-czf"]).arg(archive).args(names).arg("answers.json").current_dir(place));
}

fn write_archive(release: &Release, file: &Path) {
    let (binary, place) = (release.binary(), tempfile::tempdir().unwrap());
    let mut server = Server::new(place.path(), "n1");
    server.set_binary(&binary);
    let keys = key_options(place.path());
    let is_governed = is_governed(release);
    let options: &[&str] = if is_governed { &[&keys[0], &keys[1]] } else { &[] };
    server.serve(options);
    if is_governed {
        must_run(&binary, &server, &["governance", "mode", "writes"]);
    }
    let mut paths = write_rows(release, server.http, "checkpointed");
    stop_with_checkpoint(&mut server);
    server.serve(options);
    paths.extend(write_rows(release, server.http, "logged"));
    let answers = read_answers(server.http, paths);
    server.kill();
    pack(place.path(), &["n1"], &answers, file);
}

fn read_answers(server: SocketAddr, paths: Vec<String>) -> Answers {
    paths.into_iter().map(|path| (path.clone(), send(server, Method::GET, &path, &Value::Null))).collect()
}

/// Writes rows of this name, of the kinds that the server knows. Returns the paths that read them.
fn write_rows(release: &Release, server: SocketAddr, name: &str) -> Vec<String> {
    let put = |path: &str, body: Value| send(server, Method::PUT, path, &body);
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    for (flags, key) in ["plain", "größe", "changed", "changed", "deleted"].into_iter().enumerate() {
        put(&format!("kv/{name}/{key}?flags={flags}"), json!({ key: flags }));
    }
    send(server, Method::DELETE, &format!("kv/{name}/deleted"), &Value::Null);
    let check = json!({ "TTL": "1h", "Status": "passing" });
    put(
        "agent/service/register",
        json!({ "Name": name, "Port": 80, "Tags": ["blue"], "Meta": { "version": "2" }, "Check": check }),
    );
    let mut paths = vec![
        format!("kv/{name}/?recurse"),
        format!("catalog/service/{name}"),
        format!("health/checks/{name}"),
    ];
    if !is_governed(release) {
        return paths;
    }

    let session = text(&put("session/create", json!({ "TTL": "1h", "NodeChecks": [] }))["ID"]);
    put(&format!("kv/{name}/lock?acquire={session}"), json!("held"));
    let rules = format!(r#"key_prefix "{name}/" {{ policy = "write" }}"#);
    put("acl/policy", json!({ "Name": name, "Rules": rules }));
    put("acl/role", json!({ "Name": name, "Policies": [{ "Name": name }] }));
    let token = text(&put("acl/token", json!({ "Roles": [{ "Name": name }] }))["AccessorID"]);
    put(&format!("spine/secret/{name}"), json!("sealed"));
    put("config", json!({ "Kind": "service-defaults", "Name": name, "Protocol": "http" }));
    let sources = json!([{ "Name": "web", "Action": "allow" }]);
    put("config", json!({ "Kind": "service-intentions", "Name": name, "Sources": sources }));
    let query = json!({ "Name": name, "Service": { "Service": name } });
    let query = text(&send(server, Method::POST, "query", &query)["ID"]);
    paths.extend([
        format!("session/info/{session}"),
        format!("acl/policy/name/{name}"),
        format!("acl/role/name/{name}"),
        format!("acl/token/{token}"),
        format!("spine/secret/{name}"),
        format!("config/service-defaults/{name}"),
        format!("config/service-intentions/{name}"),
        format!("query/{query}"),
    ]);
    paths
}

fn stop_with_checkpoint(server: &mut Server) {
    fill_log(server.http);
    server.stop();
}

/// Writes more than a mebibyte, so that a server writes a checkpoint when it stops in order.
fn fill_log(server: SocketAddr) {
    for letter in ["a", "b", "c", "d"] {
        send(server, Method::PUT, "kv/filler", &letter.repeat(300 << 10).into());
    }
}

fn must_run(binary: &Path, server: &Server, arguments: &[&str]) {
    let mut command = spine_process::without_contexts(Command::new(binary));
    command.args(arguments).args(["--timeout=30s", "--token", ROOT, "--addr", &server.grpc.to_string()]);
    must(&mut command);
}

/// True for the releases whose archives have access control, the mesh and all that came with 0.4.0.
fn is_governed(release: &Release) -> bool {
    !["0.1.0", "0.2.0", "0.3.0"].contains(&&*release.version)
}

/// JSON of a successful response of Consul's API to the management token, or null if it has no body.
fn send(server: SocketAddr, method: Method, path: &str, body: &Value) -> Value {
    let (status, text) = http::consul(server, method, path, ROOT, body);
    assert_eq!(status, 200, "{path}: {text}");
    serde_json::from_str(&text).unwrap_or_default()
}
