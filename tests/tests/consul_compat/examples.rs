//! The programs in `examples/go-and-javascript.md`, as they are printed there.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use serde_json::json;
use spine_testbed::process::Process;
use spine_tests::{
    compat::{self, client_folder},
    http,
    spine_process::{SpineProcess, free_address},
    tutorial::Blocks,
    wait,
};
use tempfile::TempDir;

/// Time limit for each step. The programs' TTL and their breaker take 10 s each.
const PATIENCE: Duration = Duration::from_secs(45);

#[test]
fn go() {
    let directory = files_of_the_page(&["photo.go", "gateway.go"]);
    for name in ["photo", "gateway"] {
        let program = directory.path().join(name);
        // The module there locks the version of the client.
        compat::must(
            compat::go_build(&program, &program.with_extension("go")).current_dir(client_folder("go_consul")),
        );
    }
    behave_as_described(directory.path(), |name| Command::new(directory.path().join(name)));
}

#[test]
fn javascript() {
    let directory = files_of_the_page(&["registry.js", "photo.js", "gateway.js"]);
    let modules = compat::node_modules("npm_consul", &client_folder("npm_consul"));
    behave_as_described(directory.path(), |name| {
        let mut node = Command::new("node");
        node.env("NODE_PATH", &modules).arg(directory.path().join(name));
        node
    });
}

fn files_of_the_page(names: &[&str]) -> TempDir {
    let page = Blocks::of(include_str!("../../../examples/go-and-javascript.md"));
    let directory = tempfile::tempdir().expect("a temporary directory");
    for name in names {
        fs::write(directory.path().join(name), page.file(name)).expect("an empty directory");
    }
    directory
}

fn behave_as_described(logs: &Path, program: impl Fn(&str) -> Command) {
    let server = SpineProcess::dev();
    let start = |name: &str, address: SocketAddr| {
        let mut process = Process::new(name, logs.join(format!("{name}.log")));
        let mut command = program(name);
        command.arg(address.port().to_string()).env("CONSUL_HTTP_ADDR", server.http_addr().to_string());
        process.start(&mut command).expect("the program starts");
        let ready = process.await_ready(PATIENCE, || http::get(&format!("http://{address}")).is_some());
        ready.expect("the program serves");
        process
    };
    let (gateway, photo) = (free_address(), free_address());
    let ask = || http::get(&format!("http://{gateway}")).expect("the gateway answers");
    let await_check = |field: &str, expected: &str| {
        wait::until_true(&format!("the check's {field} is {expected}"), PATIENCE, || {
            let checks = http::get_json(&server.url("/v1/health/checks/photo"));
            checks.is_some_and(|checks| checks[0][field] == expected)
        });
    };
    let _gateway = start("gateway", gateway);
    assert_eq!(ask().status(), 503, "nothing is registered");

    // An instance that is listed as healthy, but doesn't answer, opens its circuit.
    let dead = json!({"Name": "photo", "ID": "dead", "Address": photo.ip(), "Port": photo.port()});
    server.put("/v1/agent/service/register", &dead.to_string());
    assert_eq!([(); 5].map(|()| ask().status()), [502, 502, 502, 503, 503]);
    server.put("/v1/agent/service/deregister/dead", "");

    let id = format!("photo-{}", photo.port());
    let service = start("photo", photo);
    await_check("Status", "passing");
    // It registers again when the registry has lost it.
    server.put(&format!("/v1/agent/service/deregister/{id}"), "");
    await_check("Status", "passing");
    // Only a heartbeat makes the check pass again.
    server.put(&format!("/v1/agent/check/fail/service:{id}"), "");
    await_check("Output", "alive");
    wait::until_true("the circuit closes", PATIENCE, || ask().status() == 200);
    assert_eq!(ask().text().expect("a body").trim(), id);

    drop(service);
    await_check("Status", "critical");
    assert_eq!(ask().status(), 503, "a critical instance isn't tried");
}
