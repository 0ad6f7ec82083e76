//! `spine init` and `spine join` on one machine. The test program `secure_cluster` has them on several.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, net::Ipv4Addr};

use spine_fixtures::cluster::own_host;
use spine_testbed::{http, process::Process, server::is_ready, wait};

use crate::support::user::{PATIENCE, SPINE, Server, User};

const SECRET: &str = "--founding-secret 0123456789abcdef0123456789abcdef";

fn stop(mut server: Server) {
    assert!(server.process.stop(PATIENCE).unwrap().unwrap().success());
}

#[test]
fn a_wrong_option_is_named_and_leaves_nothing_behind() {
    let user = User::new();
    fs::create_dir(user.file("data")).unwrap();
    let cases = [
        ("--advertise 10.0.0.1:8300".to_owned(), "without a port"),
        ("--advertise 0.0.0.0".into(), "no DNS name or address of one machine"),
        ("--certificate-lifetime 9s".into(), "between 10s and 10y"),
        ("--certificate-lifetime 11y".into(), "between 10s and 10y"),
        ("--servers a,b,c --expect 3".into(), "spine init --prepare"),
        (format!("{SECRET} --servers a,b,c"), "--expect"),
        (format!("{SECRET} --expect 3"), "--servers"),
        ("--founding-secret hunter2".into(), "no founding secret"),
        ("--advertise 10.0.0.1 --http-addr 0.0.0.0:8500".into(), "without TLS (--http-addr)"),
        ("--setup-only --log-level debug".into(), "configuration file"),
    ];
    for (options, wanted) in cases {
        user.fails(&format!("init --data-dir data {options}"), 2, wanted);
    }
    user.fails("join --data-dir data", 2, "spine invite server");
    user.fails("join spine1-server-AAAA@127.0.0.1:1 --data-dir data", 2, "cut or mistyped");
    user.fails("join 127.0.0.1:1 --data-dir data --advertise 127.0.0.1", 2, "need an invitation");
    assert_eq!(fs::read_dir(user.file("data")).unwrap().count(), 0);
    assert!(!user.file("spine-recovery.txt").exists());
}

#[test]
fn no_recovery_file_is_ever_replaced() {
    let user = User::new();
    let read = || ["founding-secret", "spine-recovery.txt"].map(|name| fs::read(user.file(name)).unwrap());
    user.succeeds("init --prepare");
    let first = read();
    user.succeeds("init --prepare");
    user.fails("init --data-dir data --advertise 127.0.0.1", 2, "spine-recovery.txt exists");
    assert_eq!(read(), first);
}

#[test]
fn the_packaged_file_starts_no_open_server_and_needs_no_edit() {
    let (user, host) = (User::new(), own_host());
    let packaged = include_str!("../../../deploy/spine.toml");
    fs::write(user.file("spine.toml"), packaged).unwrap();
    let options = format!("--config spine.toml --data-dir data --http-addr {host}:8500");
    user.fails(&format!("serve {options}"), 2, "spine init");
    user.succeeds(&format!("init --setup-only {options} --advertise {host}"));
    assert_eq!(fs::read_to_string(user.file("spine.toml")).unwrap(), packaged);
    let server = user.start(host, &format!("init {options}"));
    let stranger = format!("kv put a 1 --context none --addr {host} --ca-file data/identity/ca.pem");
    user.fails(&stranger, 4, "no credential");
    stop(server);
}

#[test]
fn a_setting_of_a_trial_founds_no_open_cluster_with_identities() {
    let (user, host) = (User::new(), own_host());
    fs::write(user.file("trial.toml"), "governance = 'open'").unwrap();
    let init = format!("init --setup-only --data-dir data --advertise {host}");
    user.fails(&format!("{init} --config trial.toml"), 4, "spine governance mode open");
    assert!(!user.file("spine-recovery.txt").exists());

    // A tool for configuration writes the file between the setup and the first start.
    user.succeeds(&format!("{init} --config /dev/null"));
    let mut server = Process::new("server", user.file("refused.log"));
    server.start(user.command(SPINE).args(["serve", "--data-dir=data", "--config=trial.toml"])).unwrap();
    assert!(!server.await_end(PATIENCE).unwrap().unwrap().success());
    assert!(server.output().contains("never founded in the mode open"), "{}", server.output());
}

#[test]
fn without_a_mode_a_member_keeps_its_own_and_a_first_token_founds_a_governed_cluster() {
    for (first, code) in [("--governance open", 0), ("", 4)] {
        let (user, host) = (User::new(), own_host());
        let serve = format!("serve --data-dir data --http-addr {host}:8500 --grpc-addr {host}:8502");
        stop(user.start(host, &format!("{serve} {first}")));
        // This start has no token either.
        let mut server = Process::new("server", user.file("again.log"));
        server.start(user.command(SPINE).args(serve.split(' '))).unwrap();
        server.await_ready(PATIENCE, || is_ready((host, 8500).into(), PATIENCE)).unwrap();
        assert_eq!(user.run(&format!("kv put a 1 --addr {host}")).code, code, "{first}");
    }
}

#[test]
fn only_a_server_whose_own_data_has_no_identity_starts_without_one() {
    let (old, new) = (User::new(), User::new());
    let (plain, host) = (own_host(), own_host());
    let ports = format!("--data-dir data --http-addr {plain}:8500 --grpc-addr {plain}:8502");
    stop(old.start(plain, &format!("serve --governance open {ports}")));
    let init =
        format!("init {SECRET} --servers {plain},{host} --expect 2 --fallback-settings governance='open'");
    let _plain = old.start(plain, &format!("{init} {ports}"));
    old.succeeds(&format!("kv put a 1 --addr {plain}"));
    assert!(!old.file("data/identity/settings.toml").exists());

    let mut empty = Process::new("server", new.file("server.log"));
    let line = format!("{init} --data-dir data --advertise {host}");
    empty.start(new.command(SPINE).args(line.split(' '))).unwrap();
    let waits = format!("looking for the other servers: {plain}:8502");
    assert!(wait::until_true(PATIENCE, || empty.output().contains(&waits)), "{}", empty.output());
    assert!(new.file("data/identity/settings.toml").exists());
    new.fails(&format!("probe http://{host}:8500/readyz"), 1, "503");
}

#[test]
fn init_prints_an_invitation_for_each_server_and_no_process_shows_one() {
    let (founder, first) = (User::new(), own_host());
    let mut terminal = Process::new("terminal", founder.file("terminal.log"));
    // A server outlives the hangup of its terminal.
    let init =
        format!("exec setpriv --pdeathsig KILL {SPINE} init --name n1 --data-dir data --advertise {first}");
    let mut script = founder.command("script");
    script.env("SHELL", "/bin/sh").args(["--quiet", "--flush", "--command", &init, "/dev/null"]);
    terminal.start(&mut script).unwrap();
    let invitations = wait::until(PATIENCE, || {
        let output = terminal.output();
        let words = output.split_whitespace().filter(|word| word.starts_with("spine1-"));
        <[String; 2]>::try_from(words.map(str::to_owned).collect::<Vec<_>>()).ok()
    });
    let [second, third] = invitations.unwrap_or_else(|| panic!("{}", terminal.output()));
    let assert_hidden = |server: &Server| {
        let line = fs::read_to_string(format!("/proc/{}/cmdline", server.process.id().unwrap())).unwrap();
        assert!(line.contains("--data-dir") && !line.contains("spine1-"), "{line}");
    };

    let (joiner, host) = (User::new(), own_host());
    let server = joiner.start(host, &format!("join {second} --name n2 --data-dir data --advertise {host}"));
    assert_hidden(&server);
    let (late, options) =
        (User::new(), "--name n3 --data-dir data --advertise 127.0.0.1 --setup-only --config /dev/null");
    assert_eq!(late.run(&format!("join {second} {options}")).code, 4);
    late.succeeds(&format!("join {third} {options}"));

    let (machine, host) = (User::new(), own_host());
    let invitation = founder.succeeds("invite host").out;
    let ports = format!("--http-addr {host}:8500 --grpc-addr off --dns-addr off --advertise-addr {host}");
    let line = format!("agent --join={} --name web7 --data-dir data {ports}", invitation.trim());
    assert_hidden(&machine.start(host, &line));
    terminal.stop(PATIENCE).unwrap();
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the writer of a named pipe waits for its reader")]
fn setting_up_reads_a_named_pipe_once() {
    let user = User::new();
    assert!(user.command("mkfifo").arg("pipe").status().unwrap().success());
    let pipe = user.file("pipe");
    let writer = std::thread::spawn(|| fs::write(pipe, "data-dir = 'piped'"));
    user.succeeds("init --setup-only --config pipe --advertise 127.0.0.1");
    writer.join().unwrap().unwrap();
    assert!(user.file("piped/identity").is_dir());
}

#[test]
fn setting_up_stores_all_addresses_of_a_port() {
    let user = User::new();
    let (host, second) = (own_host(), own_host());
    let addresses = format!("--metrics-addr {host}:2381 --metrics-addr {second}:2381");
    user.succeeds(&format!(
        "init --setup-only --config /dev/null --data-dir data --advertise {host} {addresses}"
    ));
    let server = user.start(host, "init --data-dir data");
    user.succeeds(&format!("probe http://{host}:2381/readyz"));
    user.succeeds(&format!("probe http://{second}:2381/readyz"));
    stop(server);
}

#[test]
fn servers_that_were_set_up_with_the_log_in_sled_keep_it() {
    let (founder, joiner) = (User::new(), User::new());
    let (first, second) = (own_host(), own_host());
    let set_up = "--setup-only --config /dev/null --data-dir data --log-engine";
    founder.succeeds(&format!("init {set_up} sled --name n1 --advertise {first}"));
    let leader = founder.start(first, "serve --data-dir data");
    let invitation = founder.succeeds("invite server --context data/identity/context.env").out;
    let join = format!("join {invitation} --data-dir data --name n2 --advertise {second} --log-engine sled");
    stop(joiner.start(second, &join));
    joiner.fails(&format!("join {set_up} segment"), 4, "was made with --log-engine sled");

    let follower = joiner.start(second, "serve --data-dir data");
    joiner.succeeds("kv put a 1 --context data/identity/context.env");
    for (user, server) in [(joiner, follower), (founder, leader)] {
        stop(server);
        assert!(user.file("data/log-sled").exists() && !user.file("data/log").exists());
    }
}

#[test]
fn a_server_without_an_identity_keeps_the_engine_of_its_log() {
    let (user, host) = (User::new(), own_host());
    let serve =
        format!("serve --data-dir data --governance open --http-addr {host}:8500 --grpc-addr {host}:8502");
    let server = user.start(host, &format!("{serve} --log-engine sled"));
    user.succeeds(&format!("kv put a 1 --addr {host}"));
    stop(server);
    let server = user.start(host, &serve);
    assert_eq!(user.succeeds(&format!("kv get a --addr {host}")).out.trim(), "1");
    stop(server);
    user.fails(&format!("{serve} --log-engine segment"), 4, "was made with --log-engine sled");
}

#[test]
fn a_server_keeps_no_signing_key_logs_no_invitation_and_starts_again_as_it_was() {
    let user = User::new();
    let server = user.founds();
    let host = server.host;
    user.succeeds("kv put a 1");
    user.succeeds(&format!("probe http://{host}:8500/readyz"));
    let log = server.process.output();
    assert!(log.contains("`spine invite server`") && !log.contains("spine1-"), "{log}");
    let settings = || fs::read_to_string(user.file("data/identity/settings.toml")).unwrap();
    let before = settings();
    user.fails("init --data-dir data --advertise 127.0.0.1", 1, "in use");
    stop(server);
    user.fails("init --data-dir data --name n2", 2, "its own --data-dir");
    assert_eq!(settings(), before);
    user.fails(&format!("probe http://{host}:8500/readyz"), 1, "refused");

    let recovery = fs::read_to_string(user.file("spine-recovery.txt")).unwrap();
    let key = recovery.lines().skip_while(|line| !line.contains("BEGIN")).nth(1).unwrap();
    for file in fs::read_dir(user.file("data/identity")).unwrap() {
        assert!(!String::from_utf8_lossy(&fs::read(file.unwrap().path()).unwrap()).contains(key));
    }
    for command in ["init", "join", "serve"] {
        let server = user.start(host, &format!("{command} --data-dir data"));
        let grant =
            user.succeeds("grant issue --authority spine-recovery.txt --subject s --write key:a --ttl 1h");
        user.succeeds(&format!("SPINE_TOKEN={} kv put a {command}", grant.out.trim()));
        user.fails(
            &format!("kv put a stranger --context none --addr {host} --ca-file data/identity/ca.pem"),
            4,
            "no credential",
        );
        stop(server);
    }
}

#[test]
fn a_damaged_file_of_the_identity_is_repaired_or_named() {
    let user = User::new();
    let server = user.founds();
    let host = server.host;
    stop(server);
    let file = |name: &str| user.file(&format!("data/identity/{name}"));
    let read = |name| fs::read(file(name)).unwrap();
    let flipped = |name, at: usize, bit: u8| {
        let mut bytes = read(name);
        bytes[at] ^= 1 << bit;
        bytes
    };
    let changed =
        |name, from: &str, to| fs::read_to_string(file(name)).unwrap().replace(from, to).into_bytes();
    let cases = [
        ("token", read("token")[..3].to_vec(), 1),
        ("token", flipped("token", 3, 7), 1),
        ("seal.key", flipped("seal.key", 3, 0), 1),
        ("authority.json", changed("authority.json", r#""generation": 1"#, r#""generation": 3"#), 1),
        ("settings.toml", changed("settings.toml", "etcd-addr", "etcd-adds"), 2),
    ];
    for (n, (name, damaged, code)) in cases.into_iter().enumerate() {
        let whole = read(name);
        fs::write(file(name), damaged).unwrap();
        let mut server = Process::new("server", user.file("damaged.log"));
        server.keep_errors_apart(user.file(&format!("damaged-{n}.err")));
        server.start(user.command(SPINE).args(["serve", "--data-dir", "data"])).unwrap();
        assert_eq!(server.await_end(PATIENCE).unwrap().and_then(|end| end.code()), Some(code), "{name}");
        assert!(server.error_output().contains(&format!("{name} is damaged")), "{name}");
        fs::write(file(name), whole).unwrap();
    }

    let roots = read("ca.pem");
    for name in ["ca.pem", "certificate.pem", "context.env"] {
        fs::write(file(name), &read(name)[..20]).unwrap();
    }
    let server = user.start(host, "init --data-dir data");
    user.succeeds("kv put a 1");
    assert_eq!(read("ca.pem"), roots);
    stop(server);

    let certificate = read("certificate.pem");
    stop(user.start(host, "init --data-dir data"));
    assert_eq!(read("certificate.pem"), certificate, "a restart keeps a good certificate");
}

#[test]
fn an_open_cluster_switches_server_by_server_and_takes_writes_throughout() {
    let user = User::new();
    let hosts = [own_host(), own_host(), own_host()];
    let founders: Vec<_> = hosts.iter().enumerate().map(|(n, host)| format!("n{n}={host}:8300")).collect();
    let start = |n: usize, line: String| {
        let mut process = Process::new("server", user.file(&format!("n{n}.log")));
        let line = format!("{line} --name n{n} --data-dir n{n} --peer-round-trip 300ms");
        process.start(user.command(SPINE).args(line.split(' '))).unwrap();
        process
    };
    let until_ready = |process: &mut Process, host: Ipv4Addr| {
        process.await_ready(PATIENCE, || is_ready((host, 8500).into(), PATIENCE)).unwrap();
    };
    let write_through = |host: Ipv4Addr| user.succeeds(&format!("kv put a 1 --context none --addr {host}"));
    let mut servers = [0, 1, 2].map(|n| {
        let ports = format!("--http-addr {0}:8500 --grpc-addr {0}:8502", hosts[n]);
        start(n, format!("serve --governance open {ports} --initial-cluster {}", founders.join(",")))
    });
    servers.iter_mut().zip(hosts).for_each(|(server, host)| until_ready(server, host));

    for (n, host) in hosts.into_iter().enumerate() {
        servers[n].stop(PATIENCE).unwrap();
        write_through(hosts[(n + 1) % 3]);
        user.fails(&format!("init --data-dir n{n}"), 2, "all its servers need the same secret");
        servers[n] = start(n, format!("init {SECRET} --advertise {host} --grpc-tls prefer"));
        until_ready(&mut servers[n], host);
        write_through(host);
    }
    for server in &servers {
        assert!(wait::until_true(PATIENCE, || server.output().contains("every member speaks TLS")));
    }
    assert!(wait::until_true(PATIENCE, || user.run("identity list").out.matches(" valid ").count() == 3));
    for role in ["server", "host", "operator"] {
        user.fails(&format!("invite {role} --context none --addr {}", hosts[0]), 4, "management token");
    }
    user.succeeds("invite server");
    for line in ["governance mode all", "authority revoke root", "identity revoke host web7"] {
        user.fails(&format!("{line} --context none --addr {}", hosts[0]), 4, "no credential");
    }
    user.succeeds("governance mode writes");
    user.fails(&format!("kv put a 2 --context none --addr {}", hosts[2]), 4, "no credential");
    user.succeeds("kv put a 2");

    // The cluster has stored the root of the first founder. That of another one is no damage.
    servers[1].stop(PATIENCE).unwrap();
    servers[1] = start(1, "init".to_owned());
    until_ready(&mut servers[1], hosts[1]);
    assert!(!servers[1].output().contains("lacks the cluster's CA"));
}

#[test]
fn a_new_cluster_shows_services_and_no_keys_and_a_stricter_server_shows_neither() {
    let user = User::new();
    let server = user.founds();
    let host = server.host;
    let get = |path| http::get((host, 8500).into(), path, PATIENCE).unwrap();
    assert!(user.succeeds("governance").out.contains("all --keep-discovery"));
    user.succeeds("kv put pay/password secret");
    assert!(get("/v1/catalog/nodes").text().contains("n1"));
    assert!(get("/v1/kv/pay/?recurse").text().contains("Keys need a right"));
    stop(server);

    let server = user.start(host, "serve --data-dir data --governance all");
    assert_eq!(get("/v1/catalog/nodes").text().trim(), "[]");
    user.succeeds("kv put pay/password new");
    user.fails("governance mode writes --yes", 4, "n1 (--governance all)");
    stop(server);

    // The mode with which `init` has founded the cluster binds no later start.
    let server = user.start(host, "serve --data-dir data");
    user.succeeds("governance mode writes --yes");
    assert_eq!(get("/v1/kv/pay/password?raw").text(), "new");
    stop(server);
}

#[test]
fn a_founder_that_has_found_no_cluster_takes_an_invitation() {
    let (founder, second) = (User::new(), User::new());
    let (first, host) = (founder.founds(), own_host());
    let options = format!("--name n2 --data-dir data --advertise {host}");
    second.succeeds(&format!(
        "init {SECRET} --servers {} --expect 3 {options} --setup-only --config /dev/null",
        first.host
    ));
    let invitation = founder.succeeds("invite server").out;
    let _joined = second.start(host, &format!("join {invitation} {options}"));
    assert!(founder.succeeds("identity list").out.contains("n2"));
    assert_eq!(founder.succeeds("invite list").out.matches(" founding ").count(), 1);
}
