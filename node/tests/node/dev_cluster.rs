//! `spine dev --servers 3`, and `spine ui` in front of such a cluster.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "the test is the world outside")]

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
};

use rustix::process::{Pid, kill_process};
use spine_cli::limits::UI_CONNECTIONS_MAX;
use spine_fixtures::cluster::own_host;
use spine_testbed::{
    http,
    process::{Process, Signal},
    wait,
};

use crate::support::user::{PATIENCE, SPINE, User};

/// Program that runs until it is ended.
struct Running(Process);

impl Running {
    fn start(user: &User, line: &str) -> Self {
        let word = line.split(' ').next().unwrap();
        let _ = fs::remove_file(user.file(&format!("{word}.log")));
        let mut process = Process::new(word, user.file(&format!("{word}.log")));
        fs::create_dir_all(user.file("tmp")).unwrap();
        process
            .start(user.command(SPINE).env("TMPDIR", user.file("tmp")).args(line.split_whitespace()))
            .unwrap();
        Self(process)
    }

    /// Waits for a number of lines with a text, and returns the last of them.
    #[track_caller]
    fn line(&self, text: &str, number: usize) -> String {
        let find =
            || self.0.output().lines().filter(|line| line.contains(text)).nth(number - 1).map(str::to_owned);
        wait::until(PATIENCE, find).unwrap_or_else(|| panic!("no {text:?} in:\n{}", self.0.output()))
    }

    /// Process IDs in the table of the servers.
    fn servers(&self) -> [Pid; 3] {
        [1, 2, 3].map(|number| pid(&self.line(&format!("  n{number} (pid "), 1)))
    }
}

fn dev(host: Ipv4Addr, options: &str) -> String {
    let ports = [("http", 8500), ("grpc", 8502), ("etcd", 2379), ("dns", 8600), ("peer", 8300)];
    let ports = ports.map(|(name, port)| format!("--{name}-addr {host}:{port}")).join(" ");
    // With the default times, the load of other tests can cause an election.
    format!("dev --servers 3 --peer-round-trip 400ms {ports} {options}")
}

fn pid(line: &str) -> Pid {
    Pid::from_raw(line.split(['(', ')']).nth(1).unwrap().strip_prefix("pid ").unwrap().parse().unwrap())
        .unwrap()
}

/// A process whose parent is gone may stay a zombie in a container.
fn has_ended(pid: Pid) -> bool {
    !fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()))
        .is_ok_and(|stat| !stat.contains(") Z "))
}

fn temporary_files(user: &User) -> Vec<PathBuf> {
    fs::read_dir(user.file("tmp")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn a_killed_leader_is_replaced_and_returns_with_its_data() {
    let (user, host) = (User::new(), own_host());
    let mut cluster = Running::start(&user, &dev(host, ""));
    let ports = format!("http://{host}:8520  {host}:8522  {host}:2399  {host}:8620");
    assert!(cluster.line("  n3 (pid ", 1).ends_with(&ports), "{}", cluster.0.output());
    user.succeeds(&format!("kv put color blue --addr {host}:8502"));

    let leader = cluster.line("is the leader", 1);
    assert!(leader.starts_with("n1 "), "the README kills n1: {leader}");
    kill_process(pid(&leader), Signal::KILL).unwrap();
    assert_eq!(pid(&cluster.line("was killed by signal 9; it returns in 10s", 1)), pid(&leader));
    assert_ne!(pid(&cluster.line("is the leader", 2)), pid(&leader));
    assert_eq!(user.succeeds(&format!("kv get color --addr {host}:8512")).out.trim(), "blue");

    let returned = pid(&cluster.line("serves again", 1));
    assert_eq!(user.succeeds(&format!("kv get color --stale --addr {host}:8502")).out.trim(), "blue");

    cluster.0.signal(Signal::INT).unwrap();
    assert!(cluster.0.await_end(PATIENCE).unwrap().unwrap().success());
    assert!(cluster.servers().into_iter().chain([returned]).all(has_ended));
    assert_eq!(temporary_files(&user), [] as [PathBuf; 0]);
}

#[test]
fn no_server_outlives_a_killed_supervisor_and_only_a_given_directory_stays() {
    let (user, host) = (User::new(), own_host());
    for (options, command) in [
        ("", "kv put color red"),
        ("--data-dir data", "kv put color blue"),
        ("--data-dir data", "kv get color"),
    ] {
        let mut cluster = Running::start(&user, &dev(host, options));
        let servers = cluster.servers();
        let said = user.succeeds(&format!("{command} --addr {host}:8522")).out;
        assert!(said.starts_with("written") || said.trim() == "blue", "{said}");
        cluster.0.kill().unwrap();
        assert!(wait::until_true(PATIENCE, || servers.into_iter().all(has_ended)));
        // A process looks ended before its last thread has closed the ports.
        let is_free = |port| TcpListener::bind((host, port)).is_ok();
        assert!(wait::until_true(PATIENCE, || [8500, 8510, 8520].into_iter().all(is_free)));
        assert_eq!(temporary_files(&user), [] as [PathBuf; 0]);
    }
    fs::write(user.file("dev.toml"), "data-dir = 'data'").unwrap();
    for (servers, options, advice) in [
        ("1", "--data-dir data", "add --servers with their number"),
        ("1", "--config dev.toml", "add --servers with their number"),
        ("5", "--data-dir data", "give an empty directory"),
    ] {
        let line = dev(host, options).replace("--servers 3", &format!("--servers {servers}"));
        Running::start(&user, &line).line(advice, 1);
    }
}

#[test]
fn a_busy_port_and_options_of_one_server_get_a_clear_error() {
    let (user, host) = (User::new(), own_host());
    let error = |line: &str| {
        let mut cluster = Running::start(&user, line);
        let code = cluster.0.await_end(PATIENCE).unwrap().unwrap().code().unwrap();
        format!("{code} {}", cluster.0.output().lines().last().unwrap())
    };
    let _busy = TcpListener::bind((host, 2389)).unwrap();
    assert_eq!(
        error(&dev(host, "")),
        format!(
            "1 error: n2 has failed: --etcd-addr: {host}:2389 is in use by another process; stop that one, or choose \
             another address"
        )
    );
    assert_eq!(temporary_files(&user), [] as [PathBuf; 0]);
    assert!(TcpListener::bind((host, 8500)).is_ok(), "the other servers have ended");

    assert!(error(&dev(host, "--name a")).starts_with("2 error: --name: this describes one server"));
    assert!(
        error(&dev(host, &format!("--metrics-addr {host}:0")))
            .starts_with("2 error: --metrics-addr: with --servers")
    );
    assert!(user.command("mkfifo").arg("pipe").status().unwrap().success());
    assert!(error(&dev(host, "--config pipe")).starts_with("2 error: --config: a pipe can't be used"));
    assert!(error(&dev(host, "--data-dir .")).ends_with("give an empty directory"));
}

/// Sends a request to the link of `spine ui`, and returns the whole response.
fn browse(link: &str, method: &str, page: &str, form: &str) -> String {
    let (address, root) = link.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!("host: {address}\r\nconnection: close\r\ncontent-length: {}", form.len());
    stream.write_all(format!("{method} /{root}{page} HTTP/1.1\r\n{head}\r\n\r\n{form}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_ui_goes_on_with_another_server_and_after_idle_connections() {
    let (user, host) = (User::new(), own_host());
    let cluster = Running::start(&user, &dev(host, ""));
    let [first, ..] = cluster.servers();
    // A server tells its addresses just after it is ready.
    let members = || user.succeeds(&format!("members --stale --addr {host}:8502 -o json")).out;
    assert!(wait::until_true(PATIENCE, || [":8510", ":8520"].iter().all(|port| members().contains(port))));
    let ui = Running::start(&user, &format!("ui --addr {host}:8502 --timeout 1m"));
    let link = ui.line("http://127.0.0.1:", 1);
    assert!(browse(&link, "GET", "", "").contains("dc1 · n1"));
    kill_process(first, Signal::KILL).unwrap();
    cluster.line("was killed", 1);

    let page = browse(&link, "GET", "", "");
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");

    let address: SocketAddr = link.split('/').nth(2).unwrap().parse().unwrap();
    let idle: Vec<_> = (0..UI_CONNECTIONS_MAX).map(|_| http::connect(address, PATIENCE).unwrap()).collect();
    assert!(browse(&link, "GET", "", "").starts_with("HTTP/1.1 200"));
    let is_closed = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).is_ok() && matches!(stream.read(&mut [0]), Ok(0))
    };
    assert!(idle.iter().any(is_closed), "the request has waited for room");

    let hung = TcpListener::bind((host, 0)).unwrap();
    let line = format!("ui --url http://{} --timeout 100ms", hung.local_addr().unwrap());
    user.fails(&line, 1, "no answer within 100ms");
    let line = format!("ui --url http://{},http://{host}:8510 --timeout 5s", hung.local_addr().unwrap());
    Running::start(&user, &line).line("http://127.0.0.1:", 1);
}

#[test]
fn the_ui_has_the_rights_of_a_context_and_keeps_its_credential() {
    let user = User::new();
    let _server = user.founds();
    let invitation = user.succeeds("invite operator").out;
    let invitation = invitation.split_whitespace().max_by_key(|word| word.len()).unwrap().to_owned();
    let laptop = User::new();
    laptop.succeeds(&format!("context add prod {invitation}"));
    let credential = laptop.in_shell(r#"cat "$SPINE_TOKEN_FILE""#);
    user.succeeds("governance mode all");

    let ui = Running::start(&laptop, "ui --timeout 1m");
    let link = ui.line("http://127.0.0.1:", 1);
    let root = &link[link.rfind(':').unwrap()..].split_once('/').unwrap().1;
    let created = browse(&link, "POST", "dc1/kv/create", "key=color&value=blue");
    assert!(created.contains(&format!("location: /{root}dc1/kv/color/view\r\n")), "{created}");
    assert_eq!(user.succeeds("kv get color").out.trim(), "blue");
    for (method, page) in [("GET", "dc1/kv/color/view"), ("GET", "dc1/access"), ("POST", "dc1/logout")] {
        let response = browse(&link, method, page, "");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        for absent in [credential.trim(), "set-cookie", "\"/ui/", "Log out"] {
            assert!(!response.contains(absent), "{page} has {absent}: {response}");
        }
    }

    laptop.fails(
        "ui --url http://staging.invalid:8500",
        2,
        "your credential would go to http://staging.invalid:8500",
    );
    laptop.fails("ui --context nosuch --url http://staging.invalid:8500", 2, "nosuch");
    laptop.fails("ui --url 10.0.0.1", 2, "is no URL such as");
}

#[test]
fn a_lock_and_a_watch_leave_the_hung_server_that_they_were_given() {
    let (user, host) = (User::new(), own_host());
    let cluster = Running::start(&user, &dev(host, ""));
    let [.., given] = cluster.servers();
    let watch = Running::start(&user, &format!("watch color --from 1 --addr {host}:8522"));
    fs::write(user.file("job.sh"), "echo begun; until test -e done; do sleep 0.1; done").unwrap();
    let mut lock = Running::start(&user, &format!("lock job --addr {host}:8522 -- sh job.sh"));
    lock.line("begun", 1);
    user.succeeds(&format!("kv put color blue --addr {host}:8502"));
    watch.line("\"color\"", 1);

    kill_process(given, Signal::STOP).unwrap();
    user.succeeds(&format!("kv put color red --addr {host}:8502"));
    // The watch waits longer for its server than the lock would last without a renewal.
    watch.line("\"color\"", 2);
    fs::write(user.file("done"), "").unwrap();
    assert!(lock.0.await_end(PATIENCE).unwrap().unwrap().success(), "{}", lock.0.output());
    kill_process(given, Signal::CONT).unwrap();
}
