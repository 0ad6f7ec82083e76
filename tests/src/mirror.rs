//! `spine mirror` as a process under test, and clients that move from one registry to the other while it
//! runs.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use spine_testbed::process::Process;

use crate::{
    cluster::{Cluster, SERVERS},
    http,
    spine_process::{self, SpineProcess},
    wait,
};

/// Time limit for a copy on a busy machine.
pub const PATIENCE: Duration = Duration::from_mins(1);

const CLIENTS: u64 = 100;
const SERVICES: u64 = 4;
/// Interval between two changes of other instances and keys.
const CHANGE_INTERVAL: Duration = Duration::from_millis(50);
/// Number of these changes after which the next client moves.
const CHANGES_PER_MOVE: u64 = 5;

/// Operator of a cluster and of the registry that it replaces.
#[derive(Debug)]
pub struct Operator {
    /// Native API of a server.
    pub spine: SocketAddr,
    /// Kind, address and options of the old registry, as words of a command. A word `NAME=VALUE` sets a
    /// variable.
    pub old: String,
}

impl Operator {
    /// Runs `spine` with these words, in which `OLD` stands for the old registry. Returns the exit code and
    /// the output.
    pub fn run(&self, words: &str) -> (i32, String) {
        let output = self.command(words).output().expect("the binary under test starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().expect("it ends by itself"), text)
    }

    /// Checks the exit code of a command, and that its output contains a text.
    #[track_caller]
    pub fn sees(&self, words: &str, code: i32, text: &str) {
        let seen = self.run(words);
        assert!(seen.0 == code && seen.1.contains(text), "{words}: {seen:?}");
    }

    /// Repeats a command until its output contains a text.
    #[track_caller]
    pub fn awaits(&self, words: &str, text: &str) {
        let is_seen = spine_testbed::wait::until_true(PATIENCE, || self.run(words).1.contains(text));
        assert!(is_seen, "{words}: {:?}\n{}", self.run(words), self.run("mirror status").1);
    }

    /// Waits until the mirror holds deletions with this text in their description, and returns the id of
    /// their plan.
    #[track_caller]
    pub fn held_plan(&self, text: &str) -> String {
        self.awaits("mirror status", text);
        let status: serde_json::Value =
            serde_json::from_str(&self.run("mirror status --output json").1).expect("the status is JSON");
        status["held"][0]["plan"].as_str().expect("a plan is held").to_owned()
    }

    /// Starts a mirror with further options, and doesn't wait for it. Its exports go beside its log.
    pub fn start_mirror(&self, log: &Path, options: &str) -> Process {
        let mut mirror = Process::new("mirror", log.to_owned());
        mirror
            .start(self.command(&format!("mirror OLD {options}")).current_dir(log.with_file_name(".")))
            .expect("the binary under test starts");
        mirror
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(spine_process::binary());
        command.env("SPINE_ADDR", self.spine.to_string());
        for word in words.replace("OLD", &self.old).split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command
    }
}

/// Measurements of a move.
#[derive(Debug)]
pub struct MoveFigures {
    /// Number of lookups on both sides.
    pub lookups: u32,
    /// Descriptions of the lookups that had no answer, or no healthy instance.
    pub failed_lookups: Vec<String>,
    /// Time from the acknowledgement of each change until the other side shows it.
    pub lags: Vec<Duration>,
}

/// Moves 100 clients from a stand-in for Consul to three servers, during 20 other changes a second. Halfway,
/// the leader is killed, which is also the only server that the mirror was given.
///
/// # Panics
/// If a change isn't copied, or an instance is missing or left over in the end.
pub fn move_clients(place: &Path) -> MoveFigures {
    let (old, mut cluster) = (SpineProcess::dev(), Cluster::start(place));
    let leader = cluster.leader();
    let survivor = (leader + 1) % SERVERS;
    let sides = [old.http_addr(), cluster.http(survivor)];
    let service = |client| format!("app{}", client % SERVICES);
    (1..=CLIENTS).for_each(|client| register(sides[0], &service(client), client));
    let mut operator = Operator { spine: cluster.grpc(leader), old: format!("consul {}", sides[0]) };
    let _mirror = operator.start_mirror(&place.join("mirror.log"), "");
    operator.awaits("mirror status", "up to date");

    let is_over = AtomicBool::new(false);
    let figures = thread::scope(|scope| {
        let ending = scopeguard::guard((), |()| is_over.store(true, Ordering::Relaxed));
        let reader = scope.spawn(|| look_up(sides, &is_over));
        let (mut changes, mut due) = (Vec::new(), Instant::now());
        for client in 1..=CLIENTS {
            for number in client * CHANGES_PER_MOVE..(client + 1) * CHANGES_PER_MOVE {
                due += CHANGE_INTERVAL;
                wait::until_true("the next change is due", PATIENCE, || Instant::now() >= due);
                changes.push(scope.spawn(move || lag_of_change(sides, number)));
            }
            if client == CLIENTS / 2 {
                cluster.kill(leader);
            }
            scope.spawn(move || {
                register(sides[1], &service(client), client);
                put(sides[0], &format!("/v1/agent/service/deregister/{}-{client}", service(client)), "");
            });
        }
        let lags = changes.into_iter().map(|change| change.join().expect("it is copied")).collect();
        drop(ending);
        let (lookups, failed_lookups) = reader.join().expect("lookups don't panic");
        MoveFigures { lookups, failed_lookups, lags }
    });

    operator.spine = cluster.grpc(survivor);
    operator.awaits("mirror compare OLD", "differences: 0");
    for side in sides {
        let ports: Vec<_> = (0..SERVICES).flat_map(|number| healthy_ports(side, &service(number))).collect();
        assert_eq!(ports.len() as u64, CLIENTS, "instances at {side}");
        assert_eq!(BTreeSet::from_iter(ports), (1..=CLIENTS).collect());
    }
    figures
}

/// Looks up all services on both sides until the end. Returns the number of all lookups, and the
/// failures.
fn look_up(sides: [SocketAddr; 2], is_over: &AtomicBool) -> (u32, Vec<String>) {
    let (mut all, mut failed) = (0, Vec::new());
    wait::until_true("the move ends", 5 * PATIENCE, || {
        let service = format!("app{}", u64::from(all / 2) % SERVICES);
        for side in sides {
            all += 1;
            let found = ask_healthy_ports(side, &service);
            if !found.as_ref().is_ok_and(|ports| !ports.is_empty()) {
                failed.push(format!("{service} at {side}: {found:?}"));
            }
        }
        is_over.load(Ordering::Relaxed)
    });
    (all, failed)
}

/// Makes a change: a key, or an instance on either side. Returns the time until the other side shows it.
fn lag_of_change([old, spine]: [SocketAddr; 2], number: u64) -> Duration {
    let (from, to) = if number % 3 == 2 { (spine, old) } else { (old, spine) };
    if number.is_multiple_of(3) {
        put(from, &format!("/v1/kv/{number}"), "v");
        return wait::until_true("a key is copied", PATIENCE, || {
            http::is_ok(&format!("http://{to}/v1/kv/{number}?stale"))
        });
    }
    let service = format!("other{}", number % 20);
    register(from, &service, number);
    wait::until_true("an instance is copied", PATIENCE, || healthy_ports(to, &service).contains(&number))
}

/// Registers the healthy instance `SERVICE-PORT`.
pub fn register(server: SocketAddr, service: &str, port: u64) {
    let body = json!({
        "ID": format!("{service}-{port}"), "Name": service, "Address": "127.0.0.1", "Port": port,
        "Check": {"TTL": "1h", "Status": "passing"},
    });
    put(server, "/v1/agent/service/register", &body.to_string());
}

/// Ports of a service's healthy instances.
pub fn healthy_ports(server: SocketAddr, service: &str) -> Vec<u64> {
    ask_healthy_ports(server, service).unwrap_or_default()
}

/// The same, or the reason why the server has given no list.
fn ask_healthy_ports(server: SocketAddr, service: &str) -> Result<Vec<u64>, String> {
    let url = format!("http://{server}/v1/health/service/{service}?passing");
    let answer = http::get(&url).ok_or("no response")?;
    if !answer.status().is_success() {
        return Err(format!("{}: {}", answer.status(), answer.text().unwrap_or_default()));
    }
    let instances: Vec<serde_json::Value> = answer.json().map_err(|error| error.to_string())?;
    Ok(instances.iter().filter_map(|instance| instance["Service"]["Port"].as_u64()).collect())
}

/// Sends a `PUT` until it is accepted. Returns the response, if that is JSON.
pub fn put(server: SocketAddr, path: &str, body: &str) -> serde_json::Value {
    let url = format!("http://{server}{path}");
    let answer =
        wait::until(&url, PATIENCE, || http::put(&url, body).filter(|answer| answer.status().is_success()));
    answer.json().unwrap_or_default()
}
