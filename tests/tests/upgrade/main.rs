//! Upgrades. A cluster of the newest earlier release is upgraded to this release under load, downgraded, and
//! upgraded again, until an operator makes the upgrade final and turns on TLS and access control. This
//! release also opens the data of earlier releases.
//!
//! `tests/upgrade/releases.toml` names the releases. Run by `cargo x upgrade`, which builds them from the
//! history.

mod governed;
mod secure;
mod unfinalized;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, Instant},
};

use spine_core::RULES_KNOWN;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    http,
    release::{self, Release},
    server::{PATIENT_STOP, Server},
    spine_process, wait,
    writers::{Load, Spread},
};

/// Number of writes between two steps.
const BETWEEN: u64 = 300;
const PATIENCE: Duration = Duration::from_mins(2);
/// Time that this release waits before an upgrade becomes final.
const HOLD: Duration = Duration::from_hours(7 * 24);

/// Release that a server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReleaseInUse {
    Old,
    New,
}

/// Three servers under load. Some run the old release, and some run this one.
struct RollingUpgrade {
    cluster: Cluster,
    old: PathBuf,
    runs: [ReleaseInUse; SERVERS],
    load: Load,
    rolled: Vec<(Instant, Instant)>,
    /// Releases that have led while servers of both releases were in the cluster.
    led: BTreeSet<ReleaseInUse>,
}

impl RollingUpgrade {
    /// Starts all servers with the old release.
    fn start(place: &Path, old: PathBuf) -> Self {
        let data = ["n1", "n2", "n3"].map(|name| place.join(name));
        let mut cluster = Cluster::new(data, place);
        (0..SERVERS).for_each(|at| cluster.set_binary(at, &old, &[]));
        cluster.start_all();
        let load = Load::start(&cluster);
        load.await_more(BETWEEN);
        Self {
            cluster,
            old,
            runs: [ReleaseInUse::Old; SERVERS],
            load,
            rolled: Vec::new(),
            led: BTreeSet::new(),
        }
    }

    /// Stops a server in order and starts it with this release, while the other servers serve.
    fn roll(&mut self, at: usize, to: ReleaseInUse) {
        let began = Instant::now();
        match to {
            ReleaseInUse::Old => self.cluster.set_binary(at, &self.old, &[]),
            ReleaseInUse::New => self.cluster.set_binary(at, spine_process::binary(), &[]),
        }
        self.runs[at] = to;
        restart(&mut self.cluster, at);
        self.load.await_more(BETWEEN);
        self.rolled.push((began, Instant::now()));
        if self.is_mixed() {
            self.led.insert(self.leader_runs());
            self.must_not_be_made_final();
        }
    }

    fn is_mixed(&self) -> bool {
        self.runs.contains(&ReleaseInUse::Old) && self.runs.contains(&ReleaseInUse::New)
    }

    fn leader_runs(&self) -> ReleaseInUse {
        self.runs[self.cluster.leader()]
    }

    /// Restarts the leader until a server with this release leads.
    fn must_be_led_by(&mut self, wanted: ReleaseInUse) {
        wait::until_true("a server of either release leads", PATIENCE, || {
            let leader = self.cluster.leader();
            if self.runs[leader] == wanted {
                return true;
            }
            restart(&mut self.cluster, leader);
            false
        });
        self.load.await_more(BETWEEN);
        self.led.insert(wanted);
    }

    /// Checks that the upgrade can't become final while servers of both releases are there, and that the
    /// error names the servers to upgrade.
    fn must_not_be_made_final(&self) {
        let is_old = |at: &usize| self.runs[*at] == ReleaseInUse::Old;
        let new = (0..SERVERS).find(|at| !is_old(at)).unwrap();
        let refused = spine(self.cluster.grpc(new), &["upgrade", "finalize"]);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(4), "{said}");
        for at in (0..SERVERS).filter(is_old) {
            let wanted = format!("n{} runs ", at + 1);
            assert!(said.contains(&wanted), "{wanted}: {said}");
        }
        let status = upgrade_status(self.cluster.grpc(new));
        assert_eq!(status["final"], false, "{status}");
        let held_by = status["held_by"].as_array().unwrap();
        assert!(held_by.len() >= (0..SERVERS).filter(is_old).count(), "{status}");
    }

    /// Time for which all servers have run this release. Asks a server that runs it, and waits until that
    /// server knows the time.
    fn all_have_run(&self) -> Duration {
        wait::until("all have told since when they run", PATIENCE, || {
            let status = upgrade_status(self.cluster.grpc(0));
            let left = status["final_in_ms"].as_u64()?;
            Some(HOLD.saturating_sub(Duration::from_millis(left)))
        })
    }
}

/// `cargo x ci` runs this test before all others, so that no compiler runs beside their servers.
#[test]
fn the_previous_release_builds() {
    must_build(&release::previous());
}

fn must_build(release: &Release) {
    let output = Command::new(release.binary()).arg("--version").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains(&release.version), "{}: {printed}", release.version);
}

#[test]
fn three_servers_are_upgraded_under_load_taken_back_and_upgraded_again() {
    let release = release::previous();
    let old = release.binary();
    let place = tempfile::tempdir().unwrap();
    println!("from {} ({}, {})", release.version, release.what, release.commit);
    let mut rolling = RollingUpgrade::start(place.path(), old.clone());
    let rules = rolling.cluster.metric(0, "spine_rules").unwrap();
    assert!(rules < f64::from(RULES_KNOWN));

    // One server has the new release. The leader has the old one, then the new one.
    rolling.roll(0, ReleaseInUse::New);
    rolling.must_be_led_by(ReleaseInUse::Old);
    rolling.must_be_led_by(ReleaseInUse::New);
    rolling.roll(1, ReleaseInUse::New);
    rolling.roll(2, ReleaseInUse::New);
    // A restart doesn't reset this time, whichever server leads.
    wait::until_true("some time has passed", PATIENCE, || rolling.all_have_run() > Duration::from_secs(3));
    let restarted = Instant::now();
    for at in [2, 1, 0] {
        rolling.roll(at, ReleaseInUse::New);
    }
    let ran = rolling.all_have_run();
    assert!(ran > restarted.elapsed(), "{ran:?} after {:?}", restarted.elapsed());
    // All servers return to the old release, and are upgraded again. This resets the time.
    for at in [2, 0, 1] {
        rolling.roll(at, ReleaseInUse::Old);
    }
    for at in [1, 2] {
        rolling.roll(at, ReleaseInUse::New);
    }
    rolling.must_be_led_by(ReleaseInUse::Old);
    rolling.must_be_led_by(ReleaseInUse::New);
    let last = Instant::now();
    rolling.roll(0, ReleaseInUse::New);
    let ran = rolling.all_have_run();
    assert!(ran <= last.elapsed(), "{ran:?} after {:?}", last.elapsed());
    let RollingUpgrade { mut cluster, load, rolled, led, .. } = rolling;
    assert_eq!(
        led,
        BTreeSet::from([ReleaseInUse::Old, ReleaseInUse::New]),
        "both have led while both were there"
    );
    for at in 0..SERVERS {
        assert_eq!(cluster.metric(at, "spine_rules"), Some(rules));
    }

    // An operator makes the upgrade final, at a server that isn't the leader.
    let at = (cluster.leader() + 1) % SERVERS;
    for _ in 0..2 {
        finalize(cluster.grpc(at));
    }
    for at in 0..SERVERS {
        wait::until_true("the rules are raised", PATIENCE, || {
            cluster.metric(at, "spine_rules") == Some(RULES_KNOWN.into())
        });
        let name = format!("new-{at}");
        let (status, said) = txn(cluster.http(at), &register(&name, 0));
        assert_eq!(status, 200, "n{}: {said}", at + 1);
    }
    load.await_more(BETWEEN);
    an_older_release_does_not_come_back(&mut cluster, 2, &old);
    secure::secure(&mut cluster, place.path(), &load);
    let written = load.end();

    println!("{written}");
    let gaps = rolled.iter().map(|(from, to)| written.gap(*from, *to)).collect();
    println!("write gap of a rolled server, s: {}", Spread(gaps));
    written.must_be_there(&cluster);
    cluster.must_agree();
    for at in 0..SERVERS {
        assert_eq!(cluster.metric(at, "spine_digest_mismatches_total"), Some(0.0));
        let said = cluster.output(at);
        assert!(!said.contains("panicked"), "n{}:\n{said}", at + 1);
        for name in ["new-0", "new-1", "new-2"] {
            let url = format!("http://{}/v1/health/service/{name}?passing", cluster.http(at));
            let found = http::get_json(&url).unwrap();
            assert_eq!(found.as_array().map(Vec::len), Some(1), "{found}");
        }
    }
}

/// State of the upgrade, as `spine upgrade status` prints it.
fn upgrade_status(server: SocketAddr) -> serde_json::Value {
    let output = spine(server, &["upgrade", "status", "--output", "json"]);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Makes the upgrade final, after which no downgrade is possible.
fn finalize(server: SocketAddr) {
    let output = spine(server, &["upgrade", "finalize"]);
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8_lossy(&output.stdout);
    let wanted = format!("the upgrade is final: rules {RULES_KNOWN} are in force");
    assert!(said.contains(&wanted), "{said}");
    assert_eq!(upgrade_status(server)["final"], true);
}

/// Runs a command of this release against a server.
fn spine(server: SocketAddr, arguments: &[&str]) -> Output {
    let mut command = Command::new(spine_process::binary());
    let command = command.args(arguments).args(["--timeout", "30s", "--addr", &server.to_string()]);
    command.output().unwrap()
}

/// Checks that a server with the older release can't return to the cluster once the new feature level is in
/// force, and that it reports the reason.
fn an_older_release_does_not_come_back(cluster: &mut Cluster, at: usize, old: &Path) {
    cluster.ask_to_stop(at);
    assert!(cluster.await_stopped(at).success());
    cluster.set_binary(at, old, &[]);
    let before = cluster.output(at).len();
    cluster.spawn(at);
    // The reason comes from its own log, its own checkpoint, or the other servers, whichever is first.
    let reasons = [
        "take the release that the servers of this cluster run",
        "start this server with that release again",
        "start it with a newer release",
    ];
    let why = wait::until("the older release is refused", PATIENCE, || {
        let said = cluster.output(at)[before..].to_owned();
        let why = said.lines().find(|line| reasons.iter().any(|reason| line.contains(reason)));
        why.map(ToOwned::to_owned)
    });
    println!("the older release is refused: {why}");
    let ready = format!("http://{}/readyz", cluster.http(at));
    assert!(!http::is_ok(&ready), "it must not serve");
    cluster.kill(at);
    cluster.set_binary(at, spine_process::binary(), &[]);
    cluster.spawn(at);
    cluster.await_ready(at);
}

/// A server whose next log entry is purged installs a snapshot, whichever releases it and the leader run.
#[test]
fn a_state_is_sent_from_one_release_to_the_other_both_ways() {
    let old = release::previous().binary();
    let new = spine_process::binary();
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.path().join(name)), place.path());
    (0..SERVERS).for_each(|at| cluster.set_binary(at, &old, &[PATIENT_STOP]));
    cluster.start_all();
    let (mut keys, late) = (0, 2);

    // An old leader, and a follower that returns with the new release.
    cluster.kill(late);
    outrun(&mut cluster, late, &mut keys);
    cluster.set_binary(late, new, &[]);
    is_sent_the_state(&mut cluster, late, keys);

    // A new leader, and a follower that returns with the old release.
    cluster.kill(late);
    for at in (0..SERVERS).filter(|at| *at != late) {
        cluster.set_binary(at, new, &[PATIENT_STOP]);
        // So that both checkpoints that purge the log are written with that option.
        restart(&mut cluster, at);
    }
    outrun(&mut cluster, late, &mut keys);
    cluster.set_binary(late, &old, &[]);
    is_sent_the_state(&mut cluster, late, keys);

    // The follower continues with the new release.
    cluster.set_binary(late, new, &[]);
    restart(&mut cluster, late);
    write_more(&mut cluster, &mut keys);
    cluster.must_agree();
}

/// Stops a server in order, and starts it with its configured binary.
fn restart(cluster: &mut Cluster, at: usize) {
    cluster.ask_to_stop(at);
    let status = cluster.await_stopped(at);
    assert!(status.success(), "{status}:\n{}", cluster.output(at));
    cluster.spawn(at);
    cluster.await_ready(at);
}

/// Writes, and restarts the running servers, until none of them has the next log entry that the server `late`
/// needs.
///
/// A server that is stopped in order writes a checkpoint if a mebibyte was logged since the last one. It then
/// purges its log up to the checkpoint before. No release has an option to keep less.
fn outrun(cluster: &mut Cluster, late: usize, keys: &mut usize) {
    for _ in 0..2 {
        for at in (0..SERVERS).filter(|at| *at != late) {
            write_more(cluster, keys);
            restart(cluster, at);
        }
    }
}

/// Writes more than a mebibyte.
fn write_more(cluster: &mut Cluster, keys: &mut usize) {
    let (server, value) = (cluster.http(cluster.leader()), "v".repeat(100 << 10));
    for _ in 0..16 {
        assert!(http::put_key(server, &format!("state/{keys}"), &value));
        *keys += 1;
    }
}

/// Starts a server, and checks that it installs a snapshot and then has the same data as the other servers.
fn is_sent_the_state(cluster: &mut Cluster, at: usize, keys: usize) {
    let (leader, before) = (cluster.leader(), [0, 1, 2].map(|at| cluster.output(at).len()));
    cluster.spawn(at);
    cluster.await_ready(at);
    let says = |at: usize, what: &str| cluster.output(at)[before[at]..].contains(what);
    wait::until_true("the state has come", PATIENCE, || says(at, "a snapshot has come and is durable"));
    assert!(says(leader, "a snapshot is sent"), "{}", cluster.output(leader));
    let list = format!("http://{}/v1/kv/state/?keys", cluster.http(at));
    let there = http::get_json(&list).unwrap();
    assert_eq!(there.as_array().map(Vec::len), Some(keys));
    cluster.must_agree();
    let (from, to) = (version(cluster, leader), version(cluster, at));
    assert_ne!(from, to);
    println!("a state of {keys} keys was sent from {from} to {to}");
}

/// Release that a server reports.
fn version(cluster: &Cluster, at: usize) -> String {
    let page = http::get(&format!("http://{}/metrics", cluster.http(at))).unwrap();
    let page = page.text().unwrap();
    let (_, version) = page.split_once("spine_build_info{version=\"").unwrap();
    version.split('"').next().unwrap().to_owned()
}

#[test]
fn the_data_of_the_previous_release_is_read() {
    must_read_data_of(&release::previous());
}

/// CI leaves it out, because each release takes minutes to build.
#[test]
fn the_data_of_older_releases_is_read() {
    for release in release::all().split_last().unwrap().1 {
        must_build(release);
        must_read_data_of(release);
    }
}

/// Checks that this release reads what a single server of `release` has written.
fn must_read_data_of(release: &Release) {
    let place = tempfile::tempdir().unwrap();
    let mut server = Server::new(place.path(), "n1");
    server.set_binary(&release.binary());
    server.serve(&[]);
    fill(server.http);
    let index = server.metric("spine_index").unwrap();
    server.stop();

    server.set_binary(spine_process::binary());
    server.serve(&[]);
    assert!(server.metric("spine_index").unwrap() >= index);
    must_have_all(server.http);
    finalize(server.grpc);
    let (status, said) = txn(server.http, &register("new", 0));
    assert_eq!(status, 200, "{said}");
    server.stop();
    println!("what a server of {} ({}) wrote is read", release.version, release.what);
}

#[test]
fn what_an_earlier_release_saved_is_restored() {
    let release = release::previous();
    let (binary, place) = (release.binary(), tempfile::tempdir().unwrap());
    let at = |name: &str| place.path().join(name);
    let mut before = Server::new(&at("before"), "n1");
    before.set_binary(&binary);
    before.serve(&[]);
    fill(before.http);
    let addr = before.grpc.to_string();
    let file = at("saved");
    let file = file.to_str().unwrap();
    run(&binary, &["snapshot", "save", file, "--addr", &addr]);
    let index = modify_index(before.http, "key/0");
    // A write after the snapshot isn't in it, and its index is never used again.
    assert!(before.put("late", "x"));
    let late = modify_index(before.http, "late");
    before.stop();

    let mut after = Server::new(&at("after"), "n1");
    let data = after.data();
    let restored = ["snapshot", "restore", file, "--data-dir", data.to_str().unwrap()];
    run(spine_process::binary(), &restored);
    after.serve(&[]);
    must_have_all(after.http);
    assert_eq!(
        after.metric("spine_rules"),
        Some(RULES_KNOWN.into()),
        "this release restored it: there is no way back from there"
    );
    let gone = http::get(&format!("http://{}/v1/kv/late", after.http)).unwrap();
    assert_eq!(gone.status(), 404);
    assert_eq!(modify_index(after.http, "key/0"), index);
    assert!(after.put("key/0", "changed"));
    assert!(modify_index(after.http, "key/0") > late, "the index goes on");
    after.stop();
}

/// Starts a server as a cluster of its own, and waits until it is ready.
fn run(binary: &Path, arguments: &[&str]) {
    let output = Command::new(binary).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Writes the data that [`must_have_all`] checks.
fn fill(server: SocketAddr) {
    for number in 0..500 {
        assert!(http::put_key(server, &format!("key/{number}"), &format!("value {number}")));
    }
    let service = r#"{"Name":"kiosk","ID":"k1","Port":80,"Check":{"TTL":"1h","Status":"passing"}}"#;
    let url = format!("http://{server}/v1/agent/service/register");
    assert!(http::put(&url, service).unwrap().status().is_success());
}

fn must_have_all(server: SocketAddr) {
    let keys = http::get_json(&format!("http://{server}/v1/kv/key/?recurse")).unwrap();
    assert_eq!(keys.as_array().map(Vec::len), Some(500));
    let url = format!("http://{server}/v1/health/service/kiosk?passing");
    assert_eq!(http::get_json(&url).unwrap().as_array().map(Vec::len), Some(1));
}

/// Index of the last change of a key.
fn modify_index(server: SocketAddr, key: &str) -> u64 {
    let rows = http::get_json(&format!("http://{server}/v1/kv/{key}")).unwrap();
    rows[0]["ModifyIndex"].as_u64().unwrap()
}

/// Transaction that sets a node, a service on it, and a key.
fn register(name: &str, index: u64) -> String {
    serde_json::json!([
        {"Node": {"Verb": "set", "Node": {"Node": "outside", "Address": "10.0.0.1"}}},
        {"Service": {"Verb": "cas", "Node": "outside",
            "Service": {"ID": name, "Service": name, "Port": 80, "ModifyIndex": index}}},
        {"KV": {"Verb": "set", "Key": name, "Value": "MQ=="}},
    ])
    .to_string()
}

fn txn(server: SocketAddr, body: &str) -> (u16, String) {
    let answer = http::put(&format!("http://{server}/v1/txn"), body).expect("a server that is ready answers");
    (answer.status().as_u16(), answer.text().unwrap())
}
