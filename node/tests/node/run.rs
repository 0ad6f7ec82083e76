//! `spine run` on a secure cluster, with the token of `spine app`.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "the test is the world outside")]

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt,
    thread,
};

use serde_json::Value;
use spine_testbed::{
    process::{Process, Signal},
    wait,
};

use crate::support::user::{PATIENCE, SPINE, Server, User};

/// Program that notes each start and reload, and ends on the setting `crash`.
const PROGRAM: &str = r#"
load() {
    echo "$1 $(cat conf)" >> history
    grep -q crash conf || test -e ../down && exit 3
    echo "$(cat conf) $DB" > new && mv new loaded
}
trap 'load reload' HUP
trap 'exit 42' TERM
echo $$ > pid; env > variables; load start
while :; do sleep 0.05; done"#;
const VALUES: &str = "--file conf=key:web/conf --file password=secret:web/file --env DB=secret:web/db";

/// Cluster with the values of the service `web`.
struct Site {
    user: User,
    server: Server,
    /// Health endpoint of all instances. `/NAME` fails if that one has loaded `sick`, or the text of the file `ended`.
    health: SocketAddr,
}

impl Site {
    fn start() -> Self {
        let user = User::new();
        let server = user.founds();
        user.succeeds("app web --out web.token");
        user.succeeds("kv put web/conf first");
        let listener = TcpListener::bind((server.host, 0)).unwrap();
        let (health, home) = (listener.local_addr().unwrap(), user.home.path().to_owned());
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut head =
                    BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let name = head
                    .next()
                    .and_then(|line| Some(line.split(['/', ' ']).nth(2)?.to_owned()))
                    .unwrap_or_default();
                head.for_each(drop);
                let ended = fs::read_to_string(home.join("ended")).unwrap_or("sick".into());
                let loaded = fs::read_to_string(home.join(name).join("loaded")).unwrap_or("sick".into());
                let status = if loaded.contains("sick") || loaded.contains(&ended) { 500 } else { 200 };
                let _ =
                    write!(stream, "HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n{loaded}", loaded.len());
            }
        });
        let site = Self { user, server, health };
        site.put_secret("web/db", "hunter2");
        site.put_secret("web/file", "s3cr3t");
        site
    }

    fn put_secret(&self, name: &str, value: &str) {
        self.user.in_shell(&format!(r#"printf {value} | "$0" secret put {name} --timeout 30s"#));
    }

    /// Starts an instance in a folder of its name.
    fn run(&self, name: &str, options: &str) -> Process {
        let folder = self.user.file(name);
        fs::create_dir_all(&folder).unwrap();
        let check = format!("--http http://{}/{name} --interval 200ms", self.health);
        let timing = "--healthy-for 1s --healthy-within 5s --drain-time 100ms --timeout 30s";
        let mut command = self.user.command(SPINE);
        command.env("SPINE_TOKEN_FILE", self.user.file("web.token")).current_dir(&folder);
        command.args(format!("run web --id {name} {check} {timing} {options}").split_whitespace());
        command.args(["--validate", "! grep -h invalid {} \"$2\"", "--", "sh", "-c", PROGRAM]);
        let mut process = Process::new(name, folder.join("log"));
        process.start(&mut command).unwrap();
        process
    }

    /// Waits until the instances show these words, in any order: their status, and the stage of a change.
    #[track_caller]
    fn shows(&self, wanted: &[&str]) {
        let shown = wait::until_ok(PATIENCE, || {
            let rows: Vec<Value> =
                serde_json::from_str(&self.user.run("service list web -o json").out).unwrap_or_default();
            let words = |row: &Value| {
                let stage = row["meta"]["spine-change"].as_str().and_then(|change| change.split(' ').next());
                format!("{} {}", row["status"].as_str().unwrap(), stage.unwrap_or_default()).trim().to_owned()
            };
            let mut shown: Vec<_> = rows.iter().map(words).collect();
            shown.sort();
            if shown == wanted { Ok(()) } else { Err(shown) }
        });
        assert_eq!(shown, Ok(()), "{wanted:?}\n{}", self.read("a/log"));
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.user.file(file)).unwrap_or_default()
    }

    #[track_caller]
    fn has(&self, file: &str, text: &str) {
        assert!(wait::until_true(PATIENCE, || self.read(file).contains(text)), "{file}: {}", self.read(file));
    }

    /// Starts and reloads of both instances with this setting.
    fn loads_of(&self, setting: &str) -> usize {
        (self.read("a/history") + &self.read("b/history")).matches(setting).count()
    }

    fn is_running(&self, name: &str) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.read(&format!("{name}/pid")).trim()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }
}

#[test]
fn a_bad_value_stops_at_one_instance_and_a_good_one_reaches_all() {
    let site = Site::start();
    let _both = ["a", "b"].map(|name| site.run(name, &format!("{VALUES} --reload HUP")));
    site.shows(&["passing", "passing"]);

    for (setting, loads) in [("invalid", 0), ("crash", 1), ("sick", 1)] {
        let written = site.user.succeeds(&format!("kv put web/conf {setting}")).out;
        let index = written.split_whitespace().last().unwrap();
        let is_listed = |stage| site.user.run("service list web").out.contains(&format!("{stage} {index}"));
        assert!(wait::until_true(PATIENCE, || is_listed("refused") && is_listed("blocked")), "{setting}");
        site.shows(&["passing blocked", "passing refused"]);
        assert_eq!(site.loads_of(setting), loads, "{setting}");
        assert_eq!([site.read("a/conf"), site.read("b/conf")], ["first", "first"]);
        let finding = format!("web: the values of index {index} were refused by ");
        assert!(site.user.run("overview").out.contains(&finding));
    }

    site.user.succeeds("kv put web/conf sick --rewrite");
    assert!(wait::until_true(PATIENCE, || site.loads_of("sick") == 2));
    site.user.succeeds("kv put web/conf second");
    for history in ["a/history", "b/history"] {
        site.has(history, "reload second");
    }
    site.shows(&["passing", "passing"]);
    assert_eq!(site.loads_of("sick"), 2);

    site.user.succeeds("kv put web/conf invalid");
    site.shows(&["passing blocked", "passing refused"]);
    site.user.succeeds("kv delete web/conf");
    site.has("a/log", "the key \"web/conf\" was deleted");
    site.shows(&["passing", "passing"]);
    assert_eq!(site.read("a/conf"), "second");
}

#[test]
fn instances_that_fail_on_their_old_password_take_the_refused_new_one() {
    let site = Site::start();
    let _both = ["a", "b"].map(|name| site.run(name, VALUES));
    site.shows(&["passing", "passing"]);
    fs::write(site.user.file("ended"), "n3w").unwrap();
    site.put_secret("web/db", "n3w");
    site.shows(&["passing blocked", "passing refused"]);

    // A bad key doesn't keep the password from them.
    site.user.succeeds("kv put web/conf invalid");
    fs::write(site.user.file("ended"), "hunter2").unwrap();
    for loaded in ["a/loaded", "b/loaded"] {
        site.has(loaded, "first n3w");
    }
    site.shows(&["passing refused", "passing refused"]);
    let shown = site.read("a/log") + &site.read("b/log") + &site.user.run("service list web -o json").out;
    assert!(!shown.contains("hunter2") && !shown.contains("n3w"), "{shown}");
}

#[test]
fn an_instance_outlasts_a_time_in_which_neither_its_new_nor_its_former_values_start() {
    let site = Site::start();
    let _only = site.run("a", VALUES);
    site.shows(&["passing"]);
    fs::write(site.user.file("down"), "").unwrap();
    site.user.succeeds("kv put web/conf crash");
    site.shows(&["critical refused"]);
    fs::remove_file(site.user.file("down")).unwrap();
    site.shows(&["passing refused"]);
}

#[test]
fn a_file_with_a_secret_is_private_and_nothing_outlasts_the_command() {
    let site = Site::start();
    for (signal, options, code) in [
        (Signal::TERM, "", Some(42)),
        (Signal::TERM, "--stop-signal usr1", Some(138)),
        (Signal::KILL, "", None),
    ] {
        let mut command = site.run("a", &format!("{VALUES} {options}"));
        site.shows(&["passing"]);
        let password = site.user.file("a/password");
        assert_eq!(fs::metadata(&password).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!site.read("a/variables").contains("SPINE_TOKEN"));

        command.signal(signal).unwrap();
        assert_eq!(command.await_end(PATIENCE).unwrap().unwrap().code(), code);
        assert!(wait::until_true(PATIENCE, || !site.is_running("a")));
        site.user.fails("service list web", 3, "no instance");
        assert!(!password.exists());
    }
}

#[test]
fn a_failed_validation_at_the_start_shows_no_secret_and_replaces_no_file() {
    let site = Site::start();
    fs::create_dir(site.user.file("a")).unwrap();
    fs::write(site.user.file("a/conf"), "earlier").unwrap();
    site.put_secret("web/file", "invalid-s3cr3t");
    let mut command = site.run("a", VALUES);
    assert_eq!(command.await_end(PATIENCE).unwrap().unwrap().code(), Some(1));
    site.has("a/log", "error: --validate has ended with exit status: 1: <hidden>");
    assert_eq!(site.read("a/conf"), "earlier");
    assert!(!site.user.file("a/pid").exists() && !site.user.file("a/password").exists());
}

#[test]
fn a_missing_value_or_right_is_an_error_before_the_program_starts() {
    let site = Site::start();
    site.user.succeeds("kv put other/conf x");
    let too_many =
        (0..65).fold("web".to_owned(), |line, number| format!("{line} --env A{number}=key:web/{number}"));
    for (options, code, text) in [
        (too_many.as_str(), 2, "at most 64 keys and secrets"),
        ("web --env A=key:web/none", 3, "there is no key \"web/none\""),
        ("web --env A=secret:web/none", 3, "there is no secret \"web/none\""),
        ("web --env A=key:other/conf", 4, "read key \"other/conf\""),
        ("web --env A=secret:other/db", 4, "read secret \"other/db\""),
        ("other", 4, "write service \"other\""),
        ("web --file none/conf=key:web/conf", 2, "--file none/conf: its folder"),
        ("web --file f=key:web/conf --file ./f=secret:web/db", 2, "--file ./f has two sources"),
        ("web --port 80 --http health", 2, "write a path such as /health"),
        ("web --env A=web/conf", 2, "write NAME=key:KEY"),
    ] {
        site.user.fails(
            &format!("run {options} --token-file web.token --timeout 30s -- touch started"),
            code,
            text,
        );
    }
    assert!(!site.user.file("started").exists());
    site.user.fails("run web --timeout 30s -- ./absent", 127, "./absent");
    site.user.fails("service list web", 3, "no instance");
}

#[test]
fn an_outage_neither_stops_a_program_nor_keeps_one_without_values_from_starting() {
    let site = Site::start();
    let _first = site.run("a", &format!("{VALUES} --ttl 2s"));
    site.shows(&["passing"]);
    site.server.process.signal(Signal::STOP).unwrap();
    let mut second = Process::new("b", site.user.file("b.log"));
    second
        .start(site.user.command(SPINE).args(["run", "web", "--", "sh", "-c", "echo begun; exec sleep 600"]))
        .unwrap();
    site.has("b.log", "registering it once that is possible");
    site.has("b.log", "begun");
    site.has("a/log", "can't report to the cluster");

    site.server.process.signal(Signal::CONT).unwrap();
    site.shows(&["passing", "passing"]);
    assert_eq!(site.read("a/history"), "start first\n");
    site.user.succeeds("kv put web/conf second");
    site.has("a/history", "start second");
}

#[test]
fn a_program_that_listens_only_on_loopback_is_found_out() {
    let site = Site::start();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, host) = (listener.local_addr().unwrap().port(), site.server.host);
    let mut command = Process::new("a", site.user.file("a.log"));
    let line = format!("run web --address {host} --port {port} -- sleep 600");
    command.start(site.user.command(SPINE).args(line.split(' '))).unwrap();
    site.has("a.log", "the program listens only on loopback");
    site.shows(&["critical"]);
}

#[test]
fn an_existing_policy_of_an_application_gains_its_secrets_only_on_purpose() {
    let site = Site::start();
    fs::write(site.user.file("rules.hcl"), "service \"web\" { policy = \"write\" }\n").unwrap();
    site.user.succeeds("policy write app-web rules.hcl");
    site.user.succeeds("app web --out web.token");
    site.user.fails("secret get web/db --token-file web.token", 4, "read secret");
    site.user.fails("watch --secret web/db --token-file web.token", 4, "read secret");
    site.user.succeeds("app web --out web.token --replace");
    site.user.succeeds("app web --out web.token");
    site.put_secret("web/other", "x");
    let event = site.user.succeeds("watch --secret web/other --from 1 --count 1 --token-file web.token").out;
    assert!(event.ends_with("\"type\":\"secret\",\"name\":\"web/other\"}\n"), "{event}");
}
