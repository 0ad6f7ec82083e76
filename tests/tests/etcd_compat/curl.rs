//! The HTTP endpoints and the JSON gateway, with curl. In base64, `Zm9v` is `foo` and `YmFy` is `bar`.

use serde_json::{Value, json};
use spine_tests::{http, wait};

use crate::{
    servers::{SOON, Servers},
    tools::{assert_contains, await_output, curl, curl_command, curl_json, words},
};

/// Series that etcd's dashboards and alerts query: a prefix, and the names behind it.
const METRICS: &[(&str, &str)] = &[
    ("etcd_server", "has_leader is_leader is_learner leader_changes_seen_total id version"),
    ("etcd_server", "slow_apply_total slow_read_indexes_total read_indexes_failed_total"),
    ("etcd_server", "quota_backend_bytes health_success health_failures heartbeat_send_failures_total"),
    ("etcd_server_proposals", "committed_total applied_total pending failed_total"),
    ("etcd_cluster", "version"),
    ("etcd_disk", "wal_fsync_duration_seconds_bucket backend_commit_duration_seconds_bucket"),
    ("etcd_mvcc", "db_total_size_in_bytes db_total_size_in_use_in_bytes"),
    ("etcd_mvcc", "put_total delete_total txn_total range_total"),
    ("etcd_debugging_mvcc", "keys_total watcher_total slow_watcher_total events_total"),
    ("etcd_debugging_mvcc", "pending_events_total current_revision compact_revision"),
    ("etcd_debugging_lease", "granted_total revoked_total renewed_total"),
    ("etcd_network", "active_peers client_grpc_sent_bytes_total client_grpc_received_bytes_total"),
    ("etcd_network_peer", "round_trip_time_seconds_bucket sent_bytes_total received_bytes_total"),
    ("etcd_network_peer", "sent_failures_total"),
    ("grpc_server", "started_total handled_total"),
    ("process", "cpu_seconds_total resident_memory_bytes open_fds max_fds"),
];

#[test]
fn version_and_probes() {
    let servers = Servers::one_with(&["--etcd-version=3.7.4"]);
    let url = |path| servers.url(0, path);
    assert_eq!(servers.etcdctl().status()["version"], "3.7.4");
    assert_eq!(curl_json(&url("/health"), 200), json!({"health": "true", "reason": ""}));
    assert_eq!(curl(&url("/health -X POST")).0, 405);
    for path in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/non_learner"] {
        assert_eq!(curl(&url(path)), (200, "ok\n".to_owned()), "{path}");
    }
    let (_, checks) = curl(&url("/readyz?verbose"));
    for check in ["data_corruption", "serializable_read", "linearizable_read", "non_learner"] {
        assert_contains(&checks, &format!("[+]{check} ok\n"));
    }
    assert_eq!(curl(&url("/readyz/unknown")).0, 404);
    let version = json!({"etcdserver": "3.7.4", "etcdcluster": "3.7.0", "storage": "3.7.0"});
    assert_eq!(curl_json(&url("/version"), 200), version);
}

#[test]
fn metrics_have_the_names_of_etcd() {
    let servers = Servers::three();
    servers.make_leader(0);
    let etcdctl = servers.at(0);
    for line in ["put a 1", "put a 2", "put b 1", "compaction 3 --physical", "lease grant 600"] {
        etcdctl.run(line);
    }
    let _watch = servers.background("watch", etcdctl.command("watch a"));
    for (at, name, value) in [
        (0, "etcd_server_is_leader", 1.0),
        (1, "etcd_server_is_leader", 0.0),
        (1, "etcd_server_has_leader", 1.0),
        (0, "etcd_mvcc_put_total", 3.0),
        (0, "etcd_debugging_mvcc_watcher_total", 1.0),
        (0, "etcd_debugging_lease_granted_total", 1.0),
        (1, "etcd_debugging_mvcc_keys_total", 2.0),
        (1, "etcd_debugging_mvcc_current_revision", 4.0),
        (1, "etcd_debugging_mvcc_compact_revision", 3.0),
    ] {
        wait::until_true(&format!("{name} is {value} on server {at}"), SOON, || {
            http::metric(servers.cluster.etcd(at), name) == Some(value)
        });
    }
    let mut missing = Vec::new();
    for (prefix, names) in METRICS {
        missing.extend(words(names).iter().map(|name| format!("{prefix}_{name}")));
    }
    // Round trips appear once they were measured.
    let complete = spine_testbed::wait::until_true(SOON, || {
        let (_, page) = curl(&servers.url(0, "/metrics"));
        missing.retain(|name| !page.lines().any(|line| line.split([' ', '{']).next() == Some(name)));
        missing.is_empty()
    });
    assert!(complete, "missing series: {missing:#?}");
    for name in ["sent_failures_total", "round_trip_time_seconds_count"] {
        wait::until_true(&format!("{name} has a series for each follower"), SOON, || {
            let (_, page) = curl(&servers.url(0, "/metrics"));
            page.matches(&format!("etcd_network_peer_{name}{{To=")).count() == 2
        });
    }
}

#[test]
fn the_gateway_speaks_json() {
    let servers = Servers::one();
    let line = |path: &str, body: Value| format!("{}{path} -d {body}", servers.url(0, "/v3/"));
    let post = |path, body| curl_json(&line(path, body), 200);
    let watch = line("watch", json!({"create_request": {"key": "Zm9v"}}));
    let watch = servers.background("watch", curl_command(&watch));
    await_output(&watch, "created");

    assert_eq!(post("lease/grant", json!({"ID": 7, "TTL": "600"}))["ID"], "7");
    assert_eq!(post("lease/keepalive", json!({"ID": "7"}))["result"]["TTL"], "600");
    let put = post("kv/put", json!({"key": "Zm9v", "value": "YmFy", "unknown": 1}));
    assert_eq!(put["header"]["revision"], "2");
    let stored =
        json!({"key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy"});
    assert_eq!(post("kv/range", json!({"key": "AA==", "rangeEnd": "AA=="}))["kvs"], json!([stored]));
    assert_eq!(post("kv/deleterange", json!({"key": "Zm9v"}))["deleted"], "1");
    let output = await_output(&watch, "DELETE");
    let responses = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let events = responses.filter_map(|response| response["result"]["events"].as_array().cloned());
    let deleted = json!({"type": "DELETE", "kv": {"key": "Zm9v", "mod_revision": "3"}});
    assert_eq!(events.flatten().collect::<Vec<_>>(), [json!({"kv": stored}), deleted]);

    let lock = post("lock/lock", json!({"name": "Zm9v", "lease": 7}));
    servers.etcdctl().prints("get foo --prefix", "foo/7");
    post("lock/unlock", json!({"key": lock["key"]}));
    let elected = post("election/campaign", json!({"name": "Zm9v", "lease": 7, "value": "YmFy"}));
    assert_eq!(post("election/leader", json!({"name": "Zm9v"}))["kv"]["value"], "YmFy");
    post("election/resign", json!({"leader": elected["leader"]}));

    for (path, body, status, code, message) in [
        ("kv/put", json!({}), 400, 3, "etcdserver: key is not provided"),
        ("lease/revoke", json!({"ID": 8}), 404, 5, "etcdserver: requested lease not found"),
        ("election/leader", json!({"name": "Zm9v"}), 500, 2, "election: no leader"),
    ] {
        let error = curl_json(&line(path, body), status);
        assert_eq!((&error["code"], &error["message"]), (&json!(code), &json!(message)));
    }
}
