//! Patroni, which elects the primary of two real Postgres servers through the JSON gateway.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use spine_testbed::process::Process;
use spine_tests::{compat, http, spine_process::free_address, wait};

use crate::{
    program::folder,
    servers::{SOON, Servers},
    tools::{assert_contains, command, outcome},
};

/// Time to live of the leader key. Patroni allows no less.
const TTL: Duration = Duration::from_secs(20);
const GET_LEADER: &str = "get /service/shop/leader";

#[test]
fn patroni_keeps_its_primary_through_killed_leaders() {
    let programs =
        compat::python_environment("patroni", &folder("patroni").join("requirements.txt")).join("bin");
    let mut servers = Servers::three();
    let etcdctl = servers.etcdctl();
    let mut first = Database::start("first", &programs, &servers);
    first.await_role("primary");
    first.sql("create table orders (id int)").unwrap();
    let mut second = Database::start("second", &programs, &servers);
    second.await_role("replica");
    etcdctl.prints(GET_LEADER, "/service/shop/leader first");
    let key = etcdctl.json(GET_LEADER)["kvs"].take();
    let started = first.sql("select pg_postmaster_start_time()").unwrap();

    // Each server dies as the leader, so the one that Patroni uses is among them. The key outlives its time
    // to live.
    let (began, mut kills) = (Instant::now(), 0);
    while kills < 3 || began.elapsed() < TTL {
        servers.make_leader(kills % 3);
        servers.restart_leader();
        kills += 1;
        first.await_contact();
        first.sql(&format!("insert into orders values ({kills})")).unwrap();
        assert_eq!(etcdctl.json(GET_LEADER)["kvs"], key, "the leader key after {kills} kills");
        assert_eq!(second.sql("select pg_is_in_recovery()").unwrap(), "t");
    }
    // A demotion would have restarted the database.
    assert_eq!(first.sql("select pg_postmaster_start_time()").unwrap(), started);
    wait::until_true("the replica has all rows", SOON, || {
        second.sql("select count(*) from orders") == Ok(kills.to_string())
    });

    // The primary's host dies, and its lease expires.
    first.process.kill().unwrap();
    second.await_role("primary");
    etcdctl.prints(GET_LEADER, "/service/shop/leader second");
    wait::until_true("the new primary takes writes", SOON, || second.sql("delete from orders").is_ok());
    let mut list = Command::new(programs.join("patronictl"));
    list.arg("-c").arg(servers.path("second.yml")).args(["list", "--format=tsv"]);
    assert_contains(&compat::output(&mut list), &format!("second\t{}\tLeader", second.postgres));
    let version = compat::output(Command::new(programs.join("patroni")).arg("--version"));
    println!("{}: kept its leader key through {kills} killed leaders, then failed over", version.trim());
}

/// A Patroni with its Postgres server.
struct Database {
    process: Process,
    api: SocketAddr,
    postgres: SocketAddr,
}

impl Database {
    fn start(name: &str, programs: &Path, servers: &Servers) -> Self {
        let (api, postgres) = (free_address(), free_address());
        let file = servers.path(&format!("{name}.yml"));
        fs::write(&file, settings(name, servers, api, postgres).to_string()).unwrap();
        // Postgres refuses to run as root, and outlives Patroni. In these namespaces it has another user, and
        // ends with `unshare`.
        let mut patroni =
            command("unshare --map-user=65534 --map-group=65534 --ipc --pid --mount-proc --kill-child");
        patroni.arg(programs.join("patroni")).arg(file);
        Self { process: servers.background(name, patroni), api, postgres }
    }

    fn await_role(&mut self, role: &str) {
        let url = format!("http://{}/{role}", self.api);
        self.process.await_ready(2 * SOON, || http::is_ok(&url)).unwrap();
    }

    /// Waits until Patroni has been in contact with the servers in three more of its rounds.
    fn await_contact(&self) {
        let last_seen = || http::get_json(&format!("http://{}/patroni", self.api))?["dcs_last_seen"].as_u64();
        for _ in 0..3 {
            let before = last_seen();
            wait::until_true("Patroni reaches a server", SOON, || last_seen() > before);
        }
    }

    fn sql(&self, statement: &str) -> Result<String, String> {
        let mut psql = Command::new(postgres_programs().join("psql"));
        psql.arg(format!("postgresql://postgres@{}/postgres", self.postgres));
        outcome(psql.args(["--no-psqlrc", "--tuples-only", "--command", statement]))
    }
}

fn settings(name: &str, servers: &Servers, api: SocketAddr, postgres: SocketAddr) -> Value {
    json!({
        "scope": "shop",
        "name": name,
        "etcd3": {"hosts": servers.endpoints()},
        "restapi": {"listen": api, "connect_address": api},
        "watchdog": {"mode": "off"},
        "bootstrap": {
            "dcs": {"ttl": TTL.as_secs(), "loop_wait": 1, "retry_timeout": 9},
            "initdb": ["no-sync", {"auth": "trust"}, {"locale": "C"}],
        },
        "postgresql": {
            "listen": postgres,
            "connect_address": postgres,
            "bin_dir": postgres_programs(),
            "data_dir": servers.path(name),
            "pgpass": servers.path(&format!("{name}.pgpass")),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "basebackup": ["no-sync", {"checkpoint": "fast"}],
            "parameters": {"unix_socket_directories": "", "fsync": "off", "dynamic_shared_memory_type": "sysv"},
        },
    })
}

/// Folder with the programs of Debian's Postgres.
fn postgres_programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("the package postgresql is installed");
    let folders = versions.map(|version| version.unwrap().path().join("bin"));
    folders.filter(|folder| folder.join("initdb").exists()).max().unwrap()
}
