//! A server that has lost the others.

use serde_json::json;

use crate::{
    program::{go, passes},
    servers::{SOON, Servers},
    tools::{assert_contains, await_output, curl, curl_command, curl_json},
};

#[test]
fn a_follower_without_a_quorum() {
    lose_quorum(1);
}

#[test]
fn a_leader_without_a_quorum() {
    lose_quorum(0);
}

/// Kills all servers but the first, while `leader` leads.
fn lose_quorum(leader: usize) {
    let clientv3 = go("leaderless");
    let mut servers = Servers::three();
    servers.make_leader(leader);
    let etcdctl = servers.at(0);
    etcdctl.run("put foo before");
    // The watch of etcdctl has the metadata `hasleader`; that of curl doesn't.
    let mut with_leader = servers.background("etcdctl", etcdctl.command("watch foo --rev=1"));
    let request = json!({"create_request": {"key": "Zm9v"}});
    let plain = curl_command(&format!("{} -d {request}", servers.url(0, "/v3/watch")));
    let plain = servers.background("curl", plain);
    await_output(&with_leader, "before");
    await_output(&plain, "created");

    servers.cluster.kill(2);
    servers.cluster.kill(1);
    with_leader.await_end(SOON).unwrap().expect("the watch ends");
    assert_contains(&with_leader.output(), "etcdserver: no leader");
    etcdctl.prints("get foo --consistency=s", "foo before");
    for line in ["get foo", "put other 1", "endpoint health"] {
        etcdctl.with("--command-timeout=1s").attempt(line, "").expect_err(line);
    }
    let status = etcdctl.status();
    assert!(status["leader"].is_null(), "{status}");
    assert_eq!(status["errors"], json!(["etcdserver: no leader"]));
    passes(3, clientv3, &mut servers);

    let url = |path| servers.url(0, path);
    assert_eq!(curl_json(&url("/health"), 503), json!({"health": "false", "reason": "RAFT NO LEADER"}));
    for path in ["/health?serializable=true", "/livez", "/readyz?exclude=linearizable_read"] {
        assert_eq!(curl(&url(path)).0, 200, "{path}");
    }
    let (status, checks) = curl(&url("/readyz"));
    assert_eq!(status, 503);
    assert_contains(&checks, "[-]linearizable_read failed");
    assert_contains(&curl(&url("/metrics")).1, "\netcd_server_has_leader 0");

    servers.cluster.start_all();
    etcdctl.prints("put foo bar", "OK");
    await_output(&plain, "YmFy");
}
