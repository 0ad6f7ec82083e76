//! Three real servers with different limits of memory: the majority decides how far the state may grow.

use std::time::Duration;

use spine_tests::{
    cluster::{Cluster, SERVERS},
    http, spine_process, wait,
};

const MIB: f64 = 1_048_576.0;
const PATIENCE: Duration = Duration::from_mins(1);

fn restart_with(cluster: &mut Cluster, at: usize, limit: &str) {
    cluster.kill(at);
    cluster.set_binary(at, spine_process::binary(), &["--memory-limit", limit]);
    cluster.start_all();
}

fn until_capacity(cluster: &Cluster, mib: f64) {
    for at in 0..SERVERS {
        let is_known = |bytes: f64| (bytes - mib * MIB).abs() < 1.0;
        let what = format!("n{} knows the capacity of {mib} MiB", at + 1);
        wait::until_true(&what, PATIENCE, || {
            cluster.metric(at, "spine_state_capacity_bytes").is_some_and(is_known)
        });
    }
}

/// Puts a large value. Returns the text of the refusal, if the state has no room for it.
fn refusal(cluster: &Cluster, at: usize, key: &str) -> Option<String> {
    wait::until("a put is decided", PATIENCE, || {
        let answer = http::put(&format!("http://{}/v1/kv/{key}", cluster.http(at)), &"v".repeat(512 << 10))?;
        match answer.status().as_u16() {
            200 => Some(None),
            429 => Some(Some(answer.text().unwrap())),
            _ => None,
        }
    })
}

/// Output of a command, with that on standard error.
fn spine(cluster: &Cluster, words: &[&str]) -> String {
    let mut command = spine_process::client_command();
    let output = command.args(words).env("SPINE_ADDR", cluster.grpc_of_all(0)).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn growth_is_refused_where_most_servers_have_no_room_and_follows_their_limits() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.path().join(name)), place.path());
    for (at, limit) in ["256MiB", "256MiB", "1GiB"].into_iter().enumerate() {
        cluster.set_binary(at, spine_process::binary(), &["--memory-limit", limit]);
    }
    cluster.start_all();
    until_capacity(&cluster, 64.0);
    let accepted = (0..200).find(|number| refusal(&cluster, 0, &format!("a/{number}")).is_some());
    assert!((110..128).contains(&accepted.unwrap()), "{accepted:?}");
    for at in 0..SERVERS {
        assert!(refusal(&cluster, at, "more").unwrap().contains("--memory-limit"));
    }
    assert_eq!(refusal(&cluster, 0, "a/1"), None, "a value that is no longer than the old one");
    let locked = spine(&cluster, &["lock", "failover", "--", "echo", "has the lock"]);
    assert!(locked.contains("has the lock"), "{locked}");
    let put = |path: &str, body| {
        http::put(&format!("http://{}/v1/{path}", cluster.http(0)), body).unwrap().status()
    };
    assert_eq!(put("agent/maintenance?enable=true", ""), 200);
    assert_eq!(put("agent/service/register", r#"{"Name":"new"}"#), 200, "instances have a reserve");
    assert_eq!(put("agent/service/deregister/new", ""), 200);
    let status = spine(&cluster, &["upgrade", "status"]);
    assert!(status.contains("growth is refused") && status.contains("--memory-limit 3"), "{status}");

    spine(&cluster, &["kv", "delete", "a/0"]);
    assert_eq!(refusal(&cluster, 0, "instead"), None);
    assert!(refusal(&cluster, 0, "more").is_some());

    // Now the first server alone is small. It lowers nothing, not even as the leader.
    restart_with(&mut cluster, 1, "512MiB");
    until_capacity(&cluster, 192.0);
    wait::until_true("the small server leads", PATIENCE, || {
        spine(&cluster, &["members", "transfer", "n1"]);
        cluster.leader() == 0
    });
    wait::until_true("the state grows", PATIENCE, || refusal(&cluster, 0, "more").is_none());
    let findings: Vec<serde_json::Value> = {
        let output = spine(&cluster, &["doctor", "-o", "json"]);
        serde_json::Deserializer::from_str(&output).into_iter().next().unwrap().unwrap()
    };
    let of_memory = findings.iter().filter(|finding| finding["check"] == "memory");
    let of_memory: Vec<_> =
        of_memory.map(|finding| format!("{} {}", finding["server"], finding["result"])).collect();
    assert_eq!(of_memory, [r#""n1" "fail""#]);
}
