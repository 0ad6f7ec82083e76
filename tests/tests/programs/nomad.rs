//! Nomad, with its workload identities, on a server and on a host agent.

use std::{
    fs,
    os::unix::{fs::chown, process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use spine_testbed::process::Process;
use spine_tests::{compat, http, namespace, spine_process, wait};

use crate::place::{MANAGEMENT, PATIENCE, Place, await_value, get, put, url};

/// User as whom Nomad runs. As root it would change the control groups of the machine.
const NOBODY: u32 = 65_534;

fn program() -> PathBuf {
    compat::conda_program("nomad", "1.11.3")
}

/// Nomad's server and client, in a place.
struct Nomad<'a> {
    place: &'a Place,
    process: Process,
}

impl<'a> Nomad<'a> {
    /// Starts Nomad with the Consul at `address`.
    fn start(place: &'a Place, program: &Path, address: &str) -> Self {
        // That user may be unable to reach the installation.
        fs::copy(program, place.path("nomad")).expect("the program is installed");
        chown(place.path(""), Some(NOBODY), Some(NOBODY)).expect("root may");
        place.copy("nomad", "agent.hcl");
        let mut agent = command(place, "agent -config agent.hcl -data-dir");
        agent.arg(place.path("data")).env("CONSUL_HTTP_ADDR", address).uid(NOBODY).gid(NOBODY);
        Self { place, process: place.serve(&mut agent, "http://127.0.0.1:4646/v1/agent/health") }
    }

    fn run(&self, line: &str) -> String {
        compat::output(&mut command(self.place, line))
    }

    /// Attributes of its node that describe Consul.
    fn consul_attributes(&self) -> Value {
        let id = wait::until("the node is registered", PATIENCE, || {
            Some(ask("nodes")[0]["ID"].as_str()?.to_owned())
        });
        let log = self.process.output();
        assert!(!log.contains("unable to fingerprint consul"), "{log}");
        let mut attributes = ask(&format!("node/{id}"))["Attributes"].clone();
        attributes.as_object_mut().expect("attributes").retain(|name, _| name.contains("consul."));
        attributes
    }

    /// Content of a file that the task of each running allocation has.
    fn task_files(&self, file: &str) -> Vec<String> {
        let allocations = ask("job/shop/allocations");
        let all = allocations.as_array().into_iter().flatten();
        let running = all.filter(|allocation| allocation["ClientStatus"] == "running");
        let path = |allocation: &Value| format!("data/alloc/{}/work/local/{file}", text(&allocation["ID"]));
        running.map(|allocation| self.place.read(path(allocation)).trim().to_owned()).collect()
    }
}

fn command(place: &Place, line: &str) -> Command {
    let mut command = place.command(place.path("nomad"), line);
    command.env("CONSUL_HTTP_TOKEN", MANAGEMENT);
    command
}

fn ask(path: &str) -> Value {
    http::get_json(&format!("http://127.0.0.1:4646/v1/{path}")).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn attributes(name: &str, is_server: bool, grpc: &str, dns: &str) -> Value {
    json!({
        "consul.connect": "true", "consul.datacenter": "dc1", "consul.dns.port": dns,
        "consul.ft.namespaces": "false", "consul.grpc": grpc, "consul.server": is_server.to_string(),
        "consul.sku": "oss", "consul.version": "1.22.0", "unique.consul.name": name,
    })
}

/// Runs a job whose service and task log in, on the node `node`.
fn run_job(nomad: &Nomad<'_>, node: &str) {
    nomad.run("setup consul -y");
    let greet = |greeting| put(&format!("kv/shop/greeting?token={MANAGEMENT}"), greeting);
    greet("hello");
    nomad.place.copy("nomad", "job.hcl");
    nomad.run("job run -detach job.hcl");
    let passing = || {
        let found = get(&format!("health/service/shop?passing&tag=blue&token={MANAGEMENT}"));
        found.as_array().into_iter().flatten().filter(|found| found["Node"]["Node"] == node).count()
    };
    await_value(&2, passing);
    await_value(&["hello"; 2], || nomad.task_files("greeting"));
    let tokens = wait::until("the tasks have written their tokens", PATIENCE, || {
        Some(nomad.task_files("token")).filter(|tokens| tokens.iter().all(|token| !token.is_empty()))
    });
    let role = |token: &String| get(&format!("acl/token/self?token={token}"))["Roles"][0]["Name"].clone();
    let valid_tokens = || tokens.iter().filter(|token| role(token) == "nomad-default-tasks").count();
    assert_eq!(valid_tokens(), 2);
    let write = http::put(&url(&format!("kv/shop/greeting?token={}", tokens[0])), "mine");
    assert_eq!(write.expect("the server answers").status(), 403);

    // An allocation that ends logs out. The other has the same subject, and must keep its token.
    await_value(&json!("successful"), || ask("job/shop/deployment")["Status"].clone());
    nomad.run("job scale -detach shop 1");
    await_value(&1, passing);
    await_value(&1, valid_tokens);
    greet("again");
    await_value(&["again"], || nomad.task_files("greeting"));

    nomad.run("job stop -detach shop");
    await_value(&json!([]), || get(&format!("catalog/service/shop?token={MANAGEMENT}")));
    await_value(&0, valid_tokens);
}

#[test]
fn a_job_runs_on_a_server() {
    let program = program();
    namespace::sealed("nomad::a_job_runs_on_a_server", || {
        let place = Place::new();
        let _server = place.governed_server("");
        let nomad = Nomad::start(&place, &program, "127.0.0.1:8500");
        assert_eq!(nomad.consul_attributes(), attributes("n1", true, "8502", "8600"));
        run_job(&nomad, "n1");

        // Nomad's archives are Consul's. Its command decodes every record, as Consul's does since 1.9.
        let snapshot = http::get(&url(&format!("snapshot?token={MANAGEMENT}")));
        fs::write(place.path("spine.snap"), snapshot.unwrap().bytes().unwrap()).unwrap();
        let inspected = nomad.run("operator snapshot inspect spine.snap");
        assert!(inspected.contains("Unknown(127)"), "{inspected}");
    });
}

#[test]
fn a_job_runs_on_a_host_agent() {
    let program = program();
    namespace::sealed("nomad::a_job_runs_on_a_host_agent", || {
        let place = Place::new();
        let _server = place.governed_server("");
        let line = format!(
            "agent --name web7 --join 127.0.0.1:8500 --data-dir agent --token {MANAGEMENT} \
             --http-addr 127.0.0.1:9500 --grpc-addr 127.0.0.1:9502 --dns-addr 127.0.0.1:9600"
        );
        let mut agent = place.command(spine_process::binary(), &line);
        let _agent = place.serve(&mut agent, "http://127.0.0.1:9500/readyz");
        let nomad = Nomad::start(&place, &program, "127.0.0.1:9500");
        assert_eq!(nomad.consul_attributes(), attributes("web7", false, "9502", "9600"));
        run_job(&nomad, "web7");
    });
}
