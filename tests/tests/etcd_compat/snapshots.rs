//! Moving in from a real etcd by its snapshot file. Both then get the same requests.

use std::{fs, path::Path, process::Command};

use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::{
    compat,
    spine_process::{binary, free_address},
    wait,
};
use tempfile::TempDir;

use crate::{
    servers::{SOON, Servers},
    tools::{Etcdctl, assert_contains, await_output, command, curl, outcome, words},
};

const COMPACTED: &str = "required revision has been compacted";

/// A running etcd.
struct Etcd {
    process: Process,
    etcdctl: Etcdctl,
    directory: TempDir,
}

impl Etcd {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [url, peer] = [(); 2].map(|()| format!("http://{}", free_address()));
        let mut etcd = command(&format!(
            "etcd --bcrypt-cost=4 --max-request-bytes=4000000 --listen-peer-urls={peer} --listen-client-urls={url} \
             --advertise-client-urls={url}"
        ));
        let mut process = Process::new("etcd", directory.path().join("etcd.log"));
        process.start(etcd.current_dir(directory.path())).unwrap();
        let etcdctl = Etcdctl::new(&url);
        wait::until_true("etcd serves", SOON, || etcdctl.attempt("get a", "").is_ok());
        Self { process, etcdctl, directory }
    }

    /// Writes a history that is compacted at revision 5 and ends at 13. Returns the id of a lease.
    fn fill(&self) -> String {
        let etcdctl = &self.etcdctl;
        let lease = etcdctl.grant(600);
        let leased = format!("put app/leased 1 --lease={lease}");
        for line in ["put app/a 1", "put app/gone 1", "del app/gone", "put app/a 2", &leased, "put app/a 3"] {
            etcdctl.run(line);
        }
        etcdctl.attempt("put app/large", &"0\0é\n".repeat(300_000)).unwrap();
        let puts: Vec<_> = (0..120).rev().map(|key| format!("put many/{key:03} {key:0100}")).collect();
        etcdctl.attempt("txn", &format!("\n{}\n\n\n", puts.join("\n"))).unwrap();
        for line in ["del many/05 --prefix", "put app/gone again", "put other 1", "del app/a", "compaction 5"]
        {
            etcdctl.run(line);
        }
        lease
    }

    fn save(&self, options: &str) -> String {
        let file = self.directory.path().join("etcd.db").display().to_string();
        self.etcdctl.with(options).run(&format!("snapshot save {file}"));
        file
    }
}

fn restore(arguments: &str, directory: &Path) -> Result<String, String> {
    let mut spine = Command::new(binary());
    outcome(spine.args(["snapshot", "restore"]).args(words(arguments)).arg("--data-dir").arg(directory))
}

fn restored(arguments: &str, flags: &[&str]) -> Servers {
    Servers::one_prepared(flags, |directory| drop(restore(arguments, directory).unwrap()))
}

/// Response to a command, with the revision alone as its header.
fn answer(etcdctl: &Etcdctl, line: &str) -> Value {
    let mut response = etcdctl.json(line);
    response["header"] = response["header"]["revision"].take();
    response
}

#[test]
fn with_continued_revisions_spine_answers_as_etcd_does() {
    let etcd = Etcd::start();
    let lease = etcd.fill();
    let mut servers = restored(&format!("{} --continue-revisions", etcd.save("")), &[]);
    // The second server gets the state from the first.
    let joined = servers.cluster.join();
    servers.cluster.await_ready(joined);
    servers.cluster.await_voter(joined);
    let both = [&etcd.etcdctl, &servers.at(joined)];
    let same = |line: &str| assert!(answer(both[0], line) == answer(both[1], line), "{line}");

    for revision in 5..=13 {
        same(&format!("get a --from-key --rev={revision}"));
    }
    for etcdctl in both {
        etcdctl.fails("get app/a --rev=4", COMPACTED);
        etcdctl.fails("get app/a --rev=14", "future revision");
        let shown = etcdctl.run(&format!("lease timetolive {lease} --keys"));
        assert_contains(&shown, "granted with TTL(600s)");
        assert_contains(&shown, "attached keys([app/leased])");
    }
    let watchers = [0, 1]
        .map(|at| servers.background(&format!("watch{at}"), both[at].command("watch a z --rev=6 --prev-kv")));
    for line in
        ["put app/gone later --prev-kv", &format!("lease revoke {lease}"), "put last end", "get a --from-key"]
    {
        same(line);
    }
    let [old, new] = watchers.each_ref().map(|watcher| await_output(watcher, "last\nend\n"));
    assert_contains(&old, "DELETE\nmany/059");
    assert!(old == new, "the watchers got other events");
}

#[test]
fn by_default_the_revision_skips_ahead_and_old_watches_are_compacted() {
    let etcd = Etcd::start();
    etcd.fill();
    let file = etcd.save("");
    let saved = etcd.etcdctl.json("get a --from-key");
    let missed = etcd.etcdctl.revision("put missed 1");
    let servers = restored(&file, &[]);
    let etcdctl = servers.etcdctl();
    let found = etcdctl.json("get a --from-key");
    assert!(found["kvs"] == saved["kvs"], "the keys or their revisions differ");
    assert_eq!(found["header"]["revision"], 1_000_000_013);
    for revision in [13, missed + 1] {
        etcdctl.fails(&format!("watch a z --rev={revision}"), COMPACTED);
    }

    let url = format!("http://{}/v1/snapshot", servers.cluster.http(0));
    let (status, refusal) = curl(&format!("--upload-file {file} {url}"));
    assert_eq!(status, 400);
    assert_contains(&refusal, "can only begin a new cluster: use `spine snapshot restore");
}

#[test]
fn users_keep_their_passwords_and_rights_and_strangers_get_none() {
    const TOKEN: &str = "the-first-management-token";
    let etcd = Etcd::start();
    etcd.fill();
    etcd.etcdctl.enable_auth();
    let file = etcd.save("--user=root:secret");
    // The server is started with the mode `open`. That of the file holds.
    let servers = restored(&file, &[]);
    for nobody in [&etcd.etcdctl, &servers.etcdctl()] {
        nobody.fails("get app/gone", "user name is empty");
        nobody.with("--user=app:wrong").fails("get app/gone", "authentication failed");
        let app = nobody.with("--user=app:secret");
        app.prints("get app/gone", "app/gone again");
        app.prints("put app/new 1", "OK");
        app.fails("get other", "permission denied");
    }
    let [old, new] = [&etcd.etcdctl, &servers.etcdctl()].map(|nobody| nobody.with("--user=root:secret"));
    for line in ["user list", "user get app", "role list", "role get app", "get other"] {
        assert_eq!(old.run(line), new.run(line));
    }
    let consul = |servers: &Servers, path: &str| format!("http://{}/v1/{path}", servers.cluster.http(0));
    assert_eq!(curl(&consul(&servers, "kv/other?raw")).0, 403);
    let (status, refusal) = curl(&format!("--request PUT {}", consul(&servers, "acl/bootstrap")));
    assert_eq!(status, 403, "{refusal}");

    let secret = etcd.directory.path().join("token");
    fs::write(&secret, TOKEN).unwrap();
    compat::must(Command::new("chmod").arg("600").arg(&secret));
    let option = format!("--initial-management-token-file={}", secret.display());
    let managed = restored(&file, &[&option]);
    let read = consul(&managed, &format!("kv/other?raw&token={TOKEN}"));
    wait::until_true("the configured token counts", SOON, || curl(&read) == (200, "1".into()));
}

#[test]
fn what_spine_cannot_hold_is_named_and_nothing_is_written() {
    let etcd = Etcd::start();
    etcd.etcdctl.attempt("put huge", &"v".repeat(2_000_000)).unwrap();
    let directory = etcd.directory.path().join("restored");
    let too_large = r#"key "huge" has a value of 2000000 bytes"#;
    assert_contains(&restore(&etcd.save(""), &directory).unwrap_err(), too_large);

    etcd.etcdctl.run("put huge small");
    let file = etcd.save("");
    let refusal = restore(&format!("{file} --continue-revisions"), &directory).unwrap_err();
    assert_contains(&refusal, &format!("in the history, at revision 2, {too_large}"));
    assert!(!directory.exists());
    restore(&file, &directory).unwrap();
}

#[test]
fn the_database_of_a_stopped_etcd_is_restored_on_request() {
    let mut etcd = Etcd::start();
    etcd.fill();
    // The save commits the last writes, which etcd otherwise has only in its log for a moment.
    etcd.save("");
    let saved = answer(&etcd.etcdctl, "get a --from-key");
    etcd.process.kill().unwrap();
    let file = etcd.directory.path().join("default.etcd/member/snap/db").display().to_string();
    assert_contains(&restore(&file, &etcd.directory.path().join("restored")).unwrap_err(), "--without-hash");
    let servers = restored(&format!("{file} --without-hash --continue-revisions"), &[]);
    assert!(answer(&servers.etcdctl(), "get a --from-key") == saved, "the keys differ");
}
