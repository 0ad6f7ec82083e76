//! Revisions, users and leases across kills and pauses of servers.

use spine_tests::wait;

use crate::{
    servers::{SOON, Servers},
    tools::{Etcdctl, assert_contains},
};

/// After the compaction no key remains from which the revision could be told.
#[test]
fn a_kill_after_a_compaction_and_a_change_of_users_takes_nothing_back() {
    let mut servers = Servers::one();
    let etcdctl = servers.etcdctl();
    etcdctl.run("put a 1");
    let revision = etcdctl.revision("del a");
    etcdctl.enable_auth();
    let (root, app) = (etcdctl.with("--user=root:secret"), etcdctl.with("--user=app:secret"));
    // A replay under the later rights would apply this put.
    app.fails("put other 1", "permission denied");
    root.run("role grant-permission app readwrite other");
    root.run(&format!("compact {revision}"));
    servers.cluster.kill(0);
    servers.cluster.start_all();
    assert_eq!(app.revision("get other"), revision);
    root.fails(&format!("get a --rev={}", revision - 1), "has been compacted");
    assert_eq!(app.revision("put other 2"), revision + 1);
}

#[test]
fn a_paused_leader_serves_nothing_stale_and_ends_no_renewed_lease() {
    let mut servers = Servers::three();
    servers.make_leader(0);
    let (old, other) = (servers.at(0), servers.at(1));
    let lease = other.grant(10);
    let _renewals = servers.background("renewals", other.command(&format!("lease keep-alive {lease}")));
    other.run(&format!("put a old --lease={lease}"));
    servers.cluster.pause(0);
    servers.cluster.await_leader_beside(0);
    other.outlive_lease(10);
    other.run("put a new --ignore-lease");
    servers.cluster.resume(0);
    old.prints("get a", "a new");
    old.outlive_lease(2);
    old.prints("get a", "a new");
}

#[test]
fn a_lease_keeps_its_remaining_time_and_its_keys() {
    let mut servers = Servers::three();
    let etcdctl = servers.etcdctl();
    let lease = etcdctl.grant(600);
    etcdctl.run(&format!("put a 1 --lease={lease}"));
    // A new leader continues from the last time that it has heard, which may be a fraction of a second old.
    wait::until_true("time passes", SOON, || remaining(&etcdctl, &lease) < 590);
    servers.restart_leader();
    assert!((500..592).contains(&remaining(&etcdctl, &lease)));
    etcdctl.run("put b 1");
    (0..3).for_each(|at| servers.cluster.kill(at));
    servers.cluster.start_all();
    assert!((500..592).contains(&remaining(&etcdctl, &lease)));
    assert_contains(&etcdctl.run(&format!("lease timetolive {lease} --keys")), "keys([a])");
}

fn remaining(etcdctl: &Etcdctl, lease: &str) -> i64 {
    etcdctl.json(&format!("lease timetolive {lease}"))["ttl"].as_i64().unwrap()
}
