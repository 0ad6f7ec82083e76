//! Each way to hold a lock, with each way and moment to lose it: a hold never serves the former holder, wakes
//! its watchers, and goes on serving the others.

use spine_core::{
    Entry, Index, Query, RULES_KNOWN, ServiceHealth, ServiceName, State, Status, Time, WallTime, limits,
};

use crate::script::requests_of;

/// Moment at which the hosts were last heard, in seconds.
const CUT: u64 = 100;
/// Moment at which they are missed, and the hold begins.
const MISSED: u64 = CUT + 30;

/// Ways in which a program at 10.0.0.1 takes the key `leader` with lease 1. `TTL` is replaced.
const LOCKS: [[&str; 2]; 6] = [
    ["lease_open 1 ttl=TTL node=h1", "txn 'lock leader 1'"],
    ["lease_open 1 ttl=TTL node=h1 end=delete", "txn 'lock leader 1'"],
    ["lease_open 1 ttl=TTL node=s1", "txn 'lock leader 1' sender='10.0.0.1:9'"],
    ["lease_grant 1 TTL", "txn 'when version leader eq 0' 'put leader lease=1' sender='10.0.0.1:9'"],
    ["lease_grant 1 TTL", "nested_txn 'when version leader eq 0' 'put leader lease=1' sender='10.0.0.1:9'"],
    ["lease_open 1 ttl=TTL", "txn 'lock leader 1' sender='[::ffff:10.0.0.1]:9'"],
];
/// Ways to lose it. The pulse finds the lease expired.
const LOSSES: [&str; 4] = [
    "pulse",
    "lease_revoke 1 sender='10.9.9.9:9'",
    "delete leader sender='10.9.9.9:9'",
    "delete prefix=le sender='10.9.9.9:9'",
];

#[derive(Clone)]
struct Cluster {
    state: State,
    now: u64,
}

impl Cluster {
    /// Two hosts with 13 instances each, which are last heard at [`CUT`], and one that stays. With agents the
    /// instances are on their nodes. Without, they are on a server's, and have checks of their own.
    fn new(level: u32, has_agents: bool) -> Self {
        let mut cluster = Self { state: State::new(), now: 0 };
        cluster.run(&format!("rules_raise {level}"));
        cluster.run("member_up s1 host=10.0.9.1");
        for (host, ttl) in [(1, MISSED - CUT), (2, MISSED - CUT), (3, 9_999)] {
            let check = |id: &str| format!("'{id}:ttl:{ttl}s,status=passing'");
            if has_agents {
                cluster.run(&format!(
                    "registration h{host} node-address=10.0.0.{host} {} host-lease=yes",
                    check("lease")
                ));
            }
            for service in (0..if host == 3 { 1 } else { 13 }).map(|number| format!("svc{number}")) {
                let id = format!("{service}-{host}");
                cluster.run(&if has_agents {
                    format!("register h{host} service={service} id={id}")
                } else {
                    let check = check(&format!("{id}@{id}"));
                    format!("register s1 service={service} id={id} address=10.0.0.{host} {check}")
                });
            }
        }
        cluster
    }

    fn run(&mut self, line: &str) {
        let requests = requests_of(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        let batch = self.state.apply(&Entry { time: Time(self.now * 1_000), wall: WallTime(0), requests });
        assert!(batch.applied.iter().all(|applied| applied.result.is_ok()), "{line}: {batch:?}");
    }

    /// Lets time pass. All checks get their reports until [`CUT`].
    fn advance(&mut self, until: u64) {
        while self.now < until {
            self.now += 10;
            if self.now <= CUT {
                let checks =
                    self.state.health().checks().filter(|check| check.definition.kind.as_str() == "ttl");
                for key in checks.map(|check| check.key()).collect::<Vec<_>>() {
                    self.run(&format!("check_update {}/{} passing", key.node, key.id));
                }
            }
            if self.now < until {
                self.run("pulse");
            }
        }
    }

    /// Last digits of the addresses that are served for the service on all three hosts, and the index.
    fn served(&self) -> (String, Index) {
        let answer = ServiceHealth(ServiceName::parse("svc0").expect("a name")).ask(&self.state);
        let passing = answer.value.iter().filter(|endpoint| endpoint.status() == Status::Passing);
        (passing.filter_map(|endpoint| endpoint.address().chars().last()).collect(), answer.index)
    }

    /// Takes the lock, and loses it at a moment. Returns the hosts that are served during the hold.
    fn lose(mut self, lock: [&str; 2], loss: &str, at: u64) -> String {
        let ttl = if loss == "pulse" { at } else { 9_999 };
        for line in lock {
            self.run(&line.replace("TTL", &format!("{ttl}s")));
        }
        // A deletion of so many keys has one event for all.
        for number in 0..if loss.contains("prefix") { limits::DELETE_ARCHIVED_AT_ONCE_MAX } else { 0 } {
            self.run(&format!("put less{number}"));
        }
        self.advance(at);
        let before = self.served();
        self.run(loss);
        let after = self.served();
        assert!(before.0 == after.0 || before.1 < after.1, "no watcher is woken: {lock:?}, {loss} at {at}");
        self.advance(MISSED + 60);
        assert_eq!(self.state.hold().map(|hold| hold.suspects), Some(26));
        self.served().0
    }
}

#[test]
fn a_hold_serves_no_host_that_has_lost_a_lock() {
    let noticed = CUT - limits::LOST_LOCK_NOTICED_WITHIN.0 / 1_000;
    for has_agents in [true, false] {
        let cluster = Cluster::new(RULES_KNOWN, has_agents);
        for lock in LOCKS.into_iter().filter(|lock| has_agents || !lock[0].contains("h1")) {
            for loss in LOSSES {
                for at in [noticed - 10, noticed, CUT + 20, MISSED, MISSED + 30] {
                    let expected = if at < noticed { "123" } else { "23" };
                    let served = cluster.clone().lose(lock, loss, at);
                    assert_eq!(served, expected, "{lock:?}, {loss} at {at}, agents: {has_agents}");
                }
            }
        }
    }
}

#[test]
fn a_session_that_ends_with_the_hosts_lease_counts_also_if_it_is_older_than_level_9() {
    let mut cluster = Cluster::new(8, true);
    cluster.run("lease_open 1 node=h1 check=lease");
    cluster.run("txn 'lock leader 1'");
    cluster.run("rules_raise 9");
    cluster.advance(MISSED + 10);
    assert_eq!(cluster.served().0, "23");
}

#[test]
fn a_session_in_a_backup_of_level_8_counts_after_a_restore() {
    let mut cluster = Cluster::new(8, true);
    cluster.run("lease_open 1 node=h1 check=lease");
    cluster.run("txn 'lock leader 1'");
    cluster.state = cluster.state.migrated(WallTime(0));
    cluster.advance(MISSED + 10);
    assert_eq!(cluster.served().0, "23");
}

#[test]
fn a_release_by_the_holder_and_a_lease_without_a_lock_cost_no_protection() {
    let plain_key = ["lease_grant 1 TTL", "put leader lease=1 sender='10.0.0.1:9'"];
    for (lock, end) in [
        (LOCKS[0], "txn 'unlock leader 1'"),
        (LOCKS[2], "txn 'unlock leader 1' sender='10.0.0.1:10'"),
        (LOCKS[3], "delete leader sender='10.0.0.1:10'"),
        (LOCKS[4], "lease_revoke 1 sender='10.0.0.1:10'"),
        (["lease_open 1 ttl=TTL node=h1", "put leader"], "pulse"),
        (plain_key, "pulse"),
    ] {
        assert_eq!(Cluster::new(RULES_KNOWN, true).lose(lock, end, CUT), "123", "{lock:?}, {end}");
    }
    let by_another = "txn 'unlock leader 1' sender='10.9.9.9:9'";
    assert_eq!(Cluster::new(RULES_KNOWN, true).lose(LOCKS[0], by_another, CUT), "23");
}
