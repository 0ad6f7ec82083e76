//! Commands of etcdctl for operators: status, hashes, leadership, alarms, snapshots and copies.

use std::process::Command;

use serde_json::json;
use spine_tests::{compat, spine_process, wait};

use crate::{
    servers::{SOON, Servers},
    tools::{assert_contains, curl_json},
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

#[test]
fn status_health_hashes_and_defragmentation() {
    let mut servers = Servers::three();
    let etcdctl = servers.at(0);
    let [old, new] = ["put a 1", "put a 2"].map(|line| etcdctl.revision(line));
    assert_contains(&etcdctl.run("defrag --cluster"), &servers.url(2, ""));
    let health = etcdctl.json("endpoint health --cluster");
    let statuses = etcdctl.json("endpoint status --cluster");
    for at in 0..3 {
        assert_eq!(health[at]["health"], true, "{health}");
        let (status, next) = (&statuses[at]["Status"], &statuses[(at + 1) % 3]["Status"]);
        assert_eq!(status["header"]["cluster_id"], next["header"]["cluster_id"]);
        assert_ne!(status["header"]["member_id"], next["header"]["member_id"]);
        assert_eq!(status["header"]["revision"], new);
        assert!(status["errors"].is_null(), "{status}");
        for field in ["dbSize", "dbSizeInUse", "leader", "raftIndex", "raftTerm", "raftAppliedIndex"] {
            assert!(status[field].as_u64() > Some(0), "{field} in {status}");
        }
    }

    let hash = |revision: u64| {
        let all = etcdctl.json(&format!("endpoint hashkv --cluster --rev={revision}"));
        let hashes = [0, 1, 2].map(|at| all[at]["HashKV"]["hash"].as_u64().unwrap());
        assert_eq!(hashes, [hashes[0]; 3], "at revision {revision}");
        hashes[0]
    };
    let before = hash(0);
    assert_ne!(hash(old), before);
    etcdctl.run("put b 1");
    servers.restart_leader();
    assert_eq!(hash(new), before);
    etcdctl.fails("endpoint hashkv --rev=99", "future revision");
}

#[test]
fn leadership_is_transferred() {
    let servers = Servers::three();
    for step in [1, 2] {
        let former = servers.leader();
        let term = servers.at(former).status()["raftTerm"].as_u64();
        servers.make_leader((former + step) % 3);
        assert!(servers.at(former).status()["raftTerm"].as_u64() > term);
        servers.at(former).prints("put a 1", "OK");
    }
    let leader = servers.leader();
    servers.at(leader).fails("move-leader 1234", "bad leader transferee");
    // etcdctl never sends the request to a follower.
    let url = servers.url((leader + 1) % 3, "/v3/maintenance/transfer-leadership");
    let refusal = curl_json(&format!("{url} -d {}", json!({"targetID": "1"})), 400);
    assert_eq!(refusal["message"], "etcdserver: not leader");
}

#[test]
fn a_raised_alarm_stops_writes_until_it_is_disarmed() {
    let servers = Servers::three();
    let etcdctl = servers.at(1);
    etcdctl.run("put a 1");
    etcdctl.prints("alarm list", "");
    let member = servers.at(0).status()["header"]["member_id"].to_string();
    let alarm = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": member});
    curl_json(&format!("{} -d {alarm}", servers.url(0, "/v3/maintenance/alarm")), 200);

    let listed = format!("memberID:{member} alarm:NOSPACE");
    etcdctl.prints("alarm list", &listed);
    assert_contains(&etcdctl.status()["errors"].to_string(), "alarm:NOSPACE");
    assert_eq!(curl_json(&servers.url(1, "/health"), 503)["reason"], "ALARM NOSPACE");
    curl_json(&servers.url(1, "/health?exclude=NOSPACE"), 200);
    etcdctl.fails("put b 1", NO_SPACE);
    etcdctl.fails("lease grant 10", NO_SPACE);
    etcdctl.prints("get a", "a 1");
    etcdctl.prints("del a", "1");
    etcdctl.prints("alarm disarm", &listed);
    etcdctl.prints("alarm list", "");
    etcdctl.prints("put b 1", "OK");
}

/// Unlike etcd, which needs a defragmentation and `alarm disarm`.
#[test]
fn the_alarm_of_a_full_store_clears_itself() {
    let servers = Servers::one_with(&["--state-quota-bytes=16777216"]);
    let (etcdctl, value) = (servers.etcdctl(), "v".repeat(1 << 20));
    let refusal = (0..64).find_map(|key| etcdctl.attempt(&format!("put big/{key}"), &value).err());
    assert_contains(&refusal.expect("the quota is enforced"), NO_SPACE);
    wait::until_true("the alarm is raised", SOON, || etcdctl.run("alarm list").contains("NOSPACE"));
    etcdctl.run(&format!("compaction {} --physical", etcdctl.revision("del big/ --prefix")));
    wait::until_true("the alarm clears", SOON, || etcdctl.run("alarm list").is_empty());
    etcdctl.attempt("put big/again", &value).unwrap();
}

#[test]
fn a_snapshot_of_etcdctl_is_restored() {
    let mut servers = Servers::three();
    let nobody = servers.at((servers.leader() + 1) % 3);
    let lease = nobody.grant(600);
    for key in 0..12 {
        let value = format!("{key:04}\0é\n").repeat(key * 4000 + 1);
        nobody.attempt(&format!("put app/{}", key % 10), &value).unwrap();
    }
    nobody.run("del app/5");
    nobody.run(&format!("put app/leased v --lease={lease}"));
    nobody.enable_auth();
    let (root, file) = (nobody.with("--user=root:secret"), servers.path("saved"));
    let (list, save) = ("get app/ --prefix", format!("snapshot save {}", file.display()));
    let saved = root.json(list);
    assert_eq!(saved["count"], 10);
    nobody.with("--user=app:secret").fails(&save, "permission denied");
    root.run(&save);
    let last = root.revision("put app/later v");

    (0..3).for_each(|at| servers.cluster.kill(at));
    (0..3).for_each(|at| servers.cluster.wipe(at));
    let mut restore = Command::new(spine_process::binary());
    restore.args(["snapshot", "restore"]).arg(file);
    compat::must(restore.arg("--data-dir").arg(servers.cluster.data(0)));
    servers.cluster.begin_alone(0);
    servers.cluster.start_all();

    for at in 0..3 {
        // Two of them join as learners, which refuse most of etcd's calls.
        let reader = servers.at(at).with("--user=app:secret");
        wait::until_true("the server votes", SOON, || reader.attempt("get app/leased", "").is_ok());
        servers.at(at).fails(list, "user name is empty");
        let restored = reader.json(list);
        assert!(restored["kvs"] == saved["kvs"], "server {at} has other keys");
        assert_ne!(restored["header"]["cluster_id"], saved["header"]["cluster_id"]);
    }
    let app = servers.at(0).with("--user=app:secret");
    assert!(app.revision("put app/new v") > last, "a revision is given twice");
    assert_contains(&app.run(&format!("lease timetolive {lease}")), "TTL(600s)");
    app.run(&format!("lease revoke {lease}"));
    app.prints("get app/leased", "");
}

#[test]
fn make_mirror_copies_and_follows() {
    let (source, copy) = (Servers::one(), Servers::one());
    let copied = |expected: &str| {
        wait::until_true(expected, SOON, || copy.etcdctl().run("get a --from-key") == expected);
    };
    let etcdctl = source.etcdctl();
    etcdctl.run("put m/a 1");
    let mirror = format!("make-mirror --prefix=m/ --dest-prefix=c/ {}", copy.cluster.etcd(0));
    let _mirror = source.background("mirror", etcdctl.command(&mirror));
    copied("c/a\n1");
    for line in ["put other 1", "del m/a", "put m/b 2"] {
        etcdctl.run(line);
    }
    copied("c/b\n2");
}
