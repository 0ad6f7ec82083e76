//! Client libraries, each driven by its program in `tests/compat/clients/`.
//!
//! A program takes the address of a server and the name of a suite. It prints one line for each check:
//! `ok NAME`, or `FAIL NAME` and the reason. Then it may print `unused NAME` for each call of the library
//! that the suite hasn't made. No call may be unused in all suites, so a new version of a library fails here
//! until its new calls have checks.

use std::{
    collections::BTreeSet,
    io::Write,
    process::{Command, Stdio},
};

use spine_tests::{
    cluster::Cluster,
    compat::{self, client_folder},
    spine_process::{self, SpineProcess, free_address},
};

/// Names of a library's calls that a suite hasn't made.
type UnusedCalls = BTreeSet<String>;

#[test]
fn pypi_python_consul() {
    open_suite(33, python("python_consul"));
}

#[test]
fn pypi_py_consul() {
    let client = || python("py_consul");
    assert_every_call_is_made(&[
        open_suite(56, client()),
        acl_suite(6, client()),
        cluster_suite(3, client()),
        host_suite(1, client()),
    ]);
}

#[test]
fn npm_consul() {
    let folder = client_folder("npm_consul");
    let client = || {
        let mut node = Command::new("node");
        node.env("NODE_PATH", compat::node_modules("npm_consul", &folder));
        node.arg(folder.join("main.js"));
        node
    };
    assert_every_call_is_made(&[open_suite(29, client()), acl_suite(2, client())]);
}

#[test]
fn go_consul_api() {
    let program = compat::go_program("go_consul", &client_folder("go_consul"));
    let client = || Command::new(&program);
    assert_every_call_is_made(&[
        open_suite(77, client()),
        acl_suite(17, client()),
        cluster_suite(9, client()),
        listeners_suite(2, client()),
        host_suite(1, client()),
    ]);
}

#[test]
fn hms_spine() {
    let mut key = tempfile::NamedTempFile::new().expect("a temporary file");
    key.write_all(b"a sealing key has 32 bytes: here").expect("a fresh file");
    let server = SpineProcess::dev_with(&["--seal-key", &key.path().to_string_lossy()]);
    let package = concat!(env!("CARGO_MANIFEST_DIR"), "/../client/python/src");
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", format!("{package}:{}", client_folder("python_common").display()));
    python.arg("-B").arg(client_folder("hms_spine").join("main.py"));
    passes(2, python.arg(server.http_addr().to_string()));
}

fn python(name: &str) -> Command {
    let client = client_folder(name);
    let environment = compat::python_environment(name, &client.join("requirements.txt"));
    let mut python = Command::new(environment.join("bin/python"));
    // No bytecode beside the sources, so that the checkout doesn't change.
    python.arg("-B").arg(client.join("main.py"));
    python.env("PYTHONPATH", client_folder("python_common"));
    python
}

/// Runs `client` against a server that requires no credentials.
fn open_suite(checks: usize, mut client: Command) -> UnusedCalls {
    let server = SpineProcess::dev();
    passes(checks, client.args([&server.http_addr().to_string(), "open"]))
}

/// Runs `client` against a server that requires a credential for everything.
fn acl_suite(checks: usize, mut client: Command) -> UnusedCalls {
    let server = SpineProcess::governed();
    passes(checks, client.args([&server.http_addr().to_string(), "acl"]))
}

/// Runs `client` against an agent of such a server.
fn host_suite(checks: usize, mut client: Command) -> UnusedCalls {
    let server = SpineProcess::governed();
    let token = server.bootstrap();
    let address = free_address();
    let (join, own) = (server.http_addr().to_string(), address.to_string());
    let arguments =
        ["agent", "--name=host", "--data-dir=data", "--dns-addr=off", "--join", &join, "--http-addr", &own];
    let place = tempfile::tempdir().expect("a temporary directory");
    let mut agent = spine_testbed::process::Process::new("agent", place.path().join("agent.log"));
    let mut command = Command::new(spine_process::binary());
    command.args(arguments).env("SPINE_TOKEN", token).current_dir(place.path());
    agent.start(&mut command).expect("the binary under test starts");
    // An agent is of use once it passes requests on to a server.
    let knows_leader = || {
        let leader = spine_tests::http::get_json(&format!("http://{address}/v1/status/leader"));
        leader.is_some_and(|leader| leader.as_str().is_some_and(|name| !name.is_empty()))
    };
    let ready = agent.await_ready(std::time::Duration::from_secs(30), knows_leader);
    ready.unwrap_or_else(|error| panic!("{error}"));
    passes(checks, client.args([&own, "host", token]))
}

/// Runs `client` against four servers, which it may remove and kill.
fn cluster_suite(checks: usize, mut client: Command) -> UnusedCalls {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // With the default, elections time out while compilers keep the disk busy.
    let mut cluster = Cluster::start_with(directory.path(), &["--peer-round-trip", "300ms"]);
    let fourth = cluster.join();
    cluster.await_voter(fourth);
    client.args([&cluster.http(0).to_string(), "cluster"]);
    for at in cluster.running() {
        let process = cluster.process_id(at).expect("it runs");
        client.arg(format!("{process}@{}", cluster.http(at)));
    }
    passes(checks, &mut client)
}

/// Runs `client` against a server with HTTPS and a Unix socket.
fn listeners_suite(checks: usize, mut client: Command) -> UnusedCalls {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let (directory, https) = (temporary.path().to_string_lossy(), free_address().to_string());
    compat::must(Command::new(spine_process::binary()).args(["tls", "init", "--dir", &directory]));
    let server = SpineProcess::dev_with(&[
        &format!("--https-addr={https}"),
        &format!("--tls-cert={directory}/server.pem"),
        &format!("--tls-key={directory}/server.key"),
        &format!("--tls-client-ca={directory}/ca.pem"),
        "--tls-client-auth=require",
        &format!("--http-socket={directory}/http.sock"),
    ]);
    passes(checks, client.args([&server.http_addr().to_string(), "listeners", &https, &directory]))
}

/// Runs a program. Exactly `checks` checks must pass, so that a missing one is noticed.
fn passes(checks: usize, client: &mut Command) -> UnusedCalls {
    let ran = client.stdin(Stdio::null()).stderr(Stdio::inherit()).output().expect("the client is installed");
    let output = String::from_utf8_lossy(&ran.stdout);
    let results: Vec<&str> = output.lines().filter(|line| !line.starts_with("unused ")).collect();
    println!("{}", results.join("\n"));
    let (passed, failed): (BTreeSet<&str>, _) = results.into_iter().partition(|line| line.starts_with("ok "));
    assert_eq!((passed.len(), failed.len()), (checks, 0), "checks that passed and failed");
    assert!(ran.status.success(), "the client ended with {}", ran.status);
    let unused = output.lines().filter_map(|line| line.strip_prefix("unused "));
    unused.map(str::to_owned).collect()
}

fn assert_every_call_is_made(suites: &[UnusedCalls]) {
    // No suite makes all calls by itself.
    assert!(suites.iter().all(|unused| !unused.is_empty()), "the program doesn't find the library's calls");
    let mut unused = suites[0].clone();
    unused.retain(|call| suites.iter().all(|suite| suite.contains(call)));
    assert!(unused.is_empty(), "calls without a check: {unused:#?}");
}
