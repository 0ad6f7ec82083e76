//! Clients that bring revisions of etcd or indexes of Consul, large values, and etcd's compactions.

use std::{
    io::{BufRead, BufReader},
    path::Path,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_testbed::process::Process;
use spine_tests::{
    http,
    mirror::{Operator, PATIENCE, put},
    server::{REFUSED, Server},
    spine_process::free_address,
    wait,
};

use super::{await_key, etcd_command, safeguards::consul, server};

/// Client of the JSON gateway of etcd or Spine.
struct Gateway(String);

impl Gateway {
    fn call(&self, path: &str, body: &Value) -> Value {
        let answer = http::post(&format!("{}/v3/{path}", self.0), &body.to_string()).unwrap();
        assert!(answer.status().is_success(), "{path}: {:?}", answer.text());
        answer.json().unwrap()
    }

    /// Returns the revision of the write.
    fn put(&self, key: &str, value: &str) -> u64 {
        let body = json!({"key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value)});
        number(&self.call("kv/put", &body)["header"]["revision"])
    }

    /// Creates a watch, and returns its later messages.
    fn watch(&self, key: &str, from: u64) -> impl Iterator<Item = Value> + use<> {
        let body = json!({"create_request": {"key": BASE64_STANDARD.encode(key), "start_revision": from}});
        let client = http::builder().timeout(PATIENCE).build().unwrap();
        let answer = client.post(format!("{}/v3/watch", self.0)).body(body.to_string()).send().unwrap();
        let lines = BufReader::new(answer).lines();
        let mut messages =
            lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap()["result"].take());
        assert_eq!(messages.next().unwrap()["created"], true);
        messages
    }

    /// Number of watches that etcd has begun.
    fn watches(&self) -> u64 {
        let metrics = http::get(&format!("{}/metrics", self.0)).unwrap().text().unwrap();
        let mut lines = metrics.lines();
        let line = lines.find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Watch\""));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    }
}

fn number(text: &Value) -> u64 {
    text.as_str().unwrap().parse().unwrap()
}

/// Starts etcd, and Spine with etcd's API.
fn both(place: &Path, etcd_options: &[&str]) -> (Process, Gateway, Server, Operator) {
    let (mut command, url) = etcd_command(place);
    let mut etcd = Process::new("etcd", place.join("etcd.log"));
    etcd.start(command.args(etcd_options)).unwrap();
    etcd.await_ready(PATIENCE, || http::is_ok(&format!("{url}/health"))).unwrap();
    let mut new = Server::new(place, "new");
    new.etcd = Some(free_address());
    new.start(&["serve"]);
    new.await_ready();
    let operator = Operator { spine: new.grpc, old: format!("etcd {url}") };
    (etcd, Gateway(url), new, operator)
}

#[test]
fn a_watch_from_a_revision_of_etcd_is_told_compacted() {
    let place = tempfile::tempdir().unwrap();
    let (_etcd, old, server, operator) = both(place.path(), &[]);
    let new = Gateway(format!("http://{}", server.etcd.unwrap()));
    let seen = (0..50).map(|_| old.put("app/a", "1")).max().unwrap();
    let mut too_early = new.watch("app/a", seen + 1);

    let mut mirror = operator.start_mirror(&place.path().join("mirror"), "--prefix app/");
    let floor = number(&too_early.next().unwrap()["compact_revision"]);
    await_key(&server, "app/a", Some("1"));
    assert!(mirror.output().contains("That compacts Spine's history"), "{}", mirror.output());
    let copy = new.call("kv/range", &json!({"key": BASE64_STANDARD.encode("app/a")}));
    assert!(floor > seen && number(&copy["kvs"][0]["mod_revision"]) > floor);

    // Neither a restart of the mirror nor a cutover ends a watch of Spine's own revisions.
    let mut own = new.watch("app/a", number(&copy["header"]["revision"]) + 1);
    mirror.stop(PATIENCE).unwrap();
    let mirror = operator.start_mirror(&place.path().join("second"), "");
    wait::until_true("the mirror runs", PATIENCE, || mirror.output().contains("up to date"));
    operator.sees("mirror cutover app/", 0, "Spine's revision is above the old registry's");
    let written = new.put("app/a", "2");
    assert_eq!(number(&own.next().unwrap()["events"][0]["kv"]["mod_revision"]), written);
    // etcd has gone on counting.
    for from in [2, seen + 1, old.put("other", "1") + 1] {
        assert_eq!(number(&new.watch("app/a", from).next().unwrap()["compact_revision"]), floor);
    }
    operator.sees("mirror cutover app/ --to old", 0, "restart clients that watch");
}

#[test]
fn a_blocking_query_with_an_index_of_consul_returns() {
    let place = tempfile::tempdir().unwrap();
    let ((_consul, address), new) = (consul(place.path(), "root"), server(place.path(), "new"));
    put(address, "/v1/kv/app/a?token=root", "1");
    // Only the catalog has the newest index.
    for port in 1..=200 {
        let body =
            json!({"Node": "host", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": port}});
        put(address, "/v1/catalog/register?token=root", &body.to_string());
    }
    let index_at = |url: String| -> u64 {
        let answer = http::builder().timeout(PATIENCE).build().unwrap().get(url).send().unwrap();
        answer.headers()["x-consul-index"].to_str().unwrap().parse().unwrap()
    };
    let seen = index_at(format!("http://{address}/v1/health/service/web?token=root"));
    let blocking = |path: &str| index_at(format!("http://{}/v1/{path}index={seen}&wait=10m", new.http));
    let operator = Operator { spine: new.grpc, old: format!("consul {address} --old-token root") };

    let _mirror = std::thread::scope(|scope| {
        // No copy touches this key.
        let too_early = scope.spawn(|| blocking("kv/unused?stale&"));
        let mirror = operator.start_mirror(&place.path().join("mirror"), "--public");
        assert!(too_early.join().unwrap() >= seen + 1_000_000_000);
        mirror
    });
    operator.sees("mirror cutover app/", 0, "Spine's index is above the old registry's");
    for path in
        ["kv/app/a?", "kv/app/a?stale&", "health/service/web?", "health/service/none?", "session/list?"]
    {
        assert!(blocking(path) > seen, "{path}");
    }
}

#[test]
fn values_up_to_etcds_limit_move_and_a_larger_one_stops_the_end() {
    let place = tempfile::tempdir().unwrap();
    let (_etcd, old, server, operator) = both(place.path(), &["--max-request-bytes", "2000000"]);
    let largest = "v".repeat(1_536 << 10);
    old.put("app/large", &largest);
    let mut mirror = operator.start_mirror(&place.path().join("mirror"), "");
    await_key(&server, "app/large", Some(&largest));
    operator.sees("mirror cutover app/", 0, "equal on both sides: 1 key\n");
    Gateway(format!("http://{}", server.etcd.unwrap())).put("app/back", &largest[..1_500 << 10]);
    operator.awaits("mirror compare OLD", "keys: 2, instances: 0, differences: 0");

    old.put("other/larger", &format!("{largest}v"));
    operator.sees("mirror cutover other/", REFUSED, "values of up to 1.5 MiB");
    mirror.stop(PATIENCE).unwrap();
    operator.sees("mirror end", REFUSED, "the last cutover was refused: \"other/larger\" can't be copied");
    operator.sees("mirror end OLD", REFUSED, "\"other/larger\" is missing or outdated in Spine");
}

#[test]
fn a_compaction_beside_a_quiet_prefix_is_no_problem() {
    let place = tempfile::tempdir().unwrap();
    let (_etcd, old, server, operator) = both(place.path(), &[]);
    old.put("quiet/a", "1");
    let mirror = operator.start_mirror(&place.path().join("mirror"), "--prefix quiet/");
    wait::until_true("the mirror watches", PATIENCE, || old.watches() > 0);
    let newest = (0..3).map(|_| old.put("busy", "1")).max().unwrap();
    old.call("kv/compaction", &json!({"revision": newest}));
    // The second watch is overtaken, and the third follows a list.
    wait::until_true("the watch is renewed", PATIENCE, || old.watches() > 2);
    old.put("quiet/a", "2");
    await_key(&server, "quiet/a", Some("2"));
    assert!(!mirror.output().contains("cancelled the watch"), "{}", mirror.output());
}
