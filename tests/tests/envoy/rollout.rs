//! `spine rollout` under load: through sidecars, and with the Rust and Python clients alone.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use axum::Router;
use serde_json::{Value, json};
use spine_client::Client;
use spine_testbed::process::{Process, Signal};
use spine_tests::{
    cluster::Cluster, sidecar_metrics::Prometheus, spine_process::free_address, wait::until_true,
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    application::Application,
    load::{Answers, Caller},
    mesh::{Mesh, WITHIN},
    wire,
};

/// Starts a rollout, and waits until it has printed this text.
fn start(mesh: &Mesh, name: &str, options: &str, text: &str) -> Process {
    let rollout = mesh.start(name, &format!("rollout api {options}"));
    until_true(text, WITHIN, || rollout.output().contains(text));
    rollout
}

#[track_caller]
fn assert_ends(mut rollout: Process, code: i32, text: &str) {
    let status = rollout.await_end(2 * WITHIN).unwrap().unwrap();
    assert!(status.code() == Some(code) && rollout.output().contains(text), "{status}: {}", rollout.output());
}

fn shares(mesh: &Mesh) -> String {
    let table = mesh.spine("split api").unwrap();
    let rows = table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join("="));
    rows.collect::<Vec<_>>().join(" ")
}

/// Rolls `v2` out, and kills the leader in the first step.
fn roll_out_without_leader(mesh: &Mesh, cluster: &mut Cluster) {
    let rollout = start(mesh, "good", "--to v2 --steps 20,50,100 --every 2s --check true", "step 1 of 3");
    let leader = cluster.leader();
    cluster.kill(leader);
    assert_ends(rollout, 0, "v2 has 100 % of api");
    cluster.spawn(leader);
    cluster.await_ready(leader);
}

/// Rolls `v3` out, which fails a tenth of its requests. `has_failed` makes some calls, and is true if one has failed.
fn roll_back(mesh: &Mesh, mut has_failed: impl FnMut() -> bool) {
    let check = mesh.write_script("check", "[ -e failed ] && exit 1; exit 75");
    let rollout = start(mesh, "bad", &format!("--to v3 --every 1s --check {check}"), "step 1 of 3");
    until_true("a failed call", WITHIN, &mut has_failed);
    mesh.write("failed", "");
    assert_ends(rollout, 1, "rolled back to v1=0 v2=100 v3=0, because the check has failed at 20 %");
}

/// Registers a version that fails each `n`th request, or none for 0.
fn version(mesh: &Mesh, id: &'static str, n: u32) -> Application {
    let application = Application::faulty(id, n);
    mesh.register("api", id, application.address.port());
    application
}

#[test]
fn through_sidecars_a_good_version_arrives_and_a_bad_one_is_rolled_back() {
    let (mesh, mut cluster) = Mesh::of_three();
    mesh.spine("split api v1=100 --protocol http").unwrap();
    let _applications = [version(&mesh, "v1", 0), version(&mesh, "v2", 0), version(&mesh, "v3", 10)];
    let error = {
        let _only = mesh.sidecar("v1", "");
        mesh.await_passing("api", "v1");
        mesh.spine("rollout api --to v2").unwrap_err()
    };
    assert!(error.contains("no instance of v2 has a healthy sidecar, so nothing was changed"), "{error}");
    let _sidecars = ["v1", "v2", "v3"].map(|id| mesh.sidecar(id, ""));
    let (address, _web) = mesh.caller("web", "api");
    let api = Caller::new(address);
    api.await_answer("v1");
    mesh.await_passing("api", "v1");
    mesh.await_passing("api", "v2");
    api.without_failures("a rollout without its leader", &["v1", "v2"], || {
        roll_out_without_leader(&mesh, &mut cluster);
    });
    assert_eq!(api.calls(100), [("v2".into(), 100)].into());
    mesh.await_passing("api", "v3");
    // A proxy that takes no changes has no say in the verdict.
    let busy = std::net::TcpListener::bind(free_address()).unwrap();
    let _stuck = mesh
        .start_envoy("gateway", &format!("gateway --listen {} --route /=api", busy.local_addr().unwrap()));
    until_true("its rejection", WITHIN, || mesh.spine("connect status").unwrap().contains("last rejected"));
    roll_back(&mesh, || api.calls(20).contains_key("500"));
    assert_eq!(api.calls(100), [("v2".into(), 100)].into());
}

/// Program that calls `api` all the time through the Python client.
struct PythonCaller(Child);

impl PythonCaller {
    fn start(cluster: &Cluster) -> Self {
        let root = env!("CARGO_MANIFEST_DIR");
        let mut python = Command::new("python3");
        python
            .args(["-B", &format!("{root}/compat/envoy/caller.py")])
            .env("PYTHONPATH", format!("{root}/../client/python/src"));
        python.args(cluster.running().map(|at| format!("http://{}", cluster.http(at))));
        Self(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Answers since the last call, which are at least 100.
    fn answers(&mut self) -> Answers {
        writeln!(self.0.stdin.as_mut().unwrap()).unwrap();
        let line = BufReader::new(self.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        serde_json::from_str(&line).unwrap()
    }
}

impl Drop for PythonCaller {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn without_a_mesh_the_clients_follow_a_rollout() {
    let (mesh, mut cluster) = Mesh::of_three();
    mesh.spine("split api v1=100").unwrap();
    let _applications = [version(&mesh, "v1", 0), version(&mesh, "v2", 0)];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let starting = async { Client::connect(&cluster.grpc_of_all(0))?.resolver("api").start().await };
    let resolver = runtime.block_on(starting).unwrap();
    let weights = || {
        resolver.targets().iter().map(|it| format!("{}={}", it.id, it.weight)).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(weights(), "v1=65535");
    let mut python = PythonCaller::start(&cluster);
    assert!(python.answers().keys().eq(["v1"]));

    roll_out_without_leader(&mesh, &mut cluster);
    let answers = python.answers();
    println!("Python, a rollout without its leader: {answers:?}");
    assert!(answers.keys().eq(["v1", "v2"]), "{answers:?}");
    until_true("only v2", WITHIN, || python.answers().keys().eq(["v2"]) && weights() == "v2=65535");
    let _faulty = version(&mesh, "v3", 10);
    roll_back(&mesh, || weights() == "v2=65535 v3=16384" && python.answers().contains_key("failed"));
    until_true("only v2", WITHIN, || python.answers().keys().eq(["v2"]) && weights() == "v2=65535");
    let resolved: Value = serde_json::from_str(&mesh.spine("service resolve api -o json").unwrap()).unwrap();
    assert_eq!(resolved.as_array().unwrap().len(), 1, "{resolved}");
}

#[test]
fn a_rollout_goes_on_after_a_kill_and_goes_back_only_where_that_is_safe() {
    let (mesh, _server) = Mesh::secured();
    for id in ["v1", "v2"] {
        mesh.register("api", id, 80);
    }
    let set = |verb, id| mesh.put(&format!("agent/check/{verb}/{id}"), &Value::Null);
    let waiting = |name, text| start(&mesh, name, "--to v2 --every 1h --check true", text);

    let stable = json!({"stable": {"Filter": "Service.ID == v1"}});
    mesh.configure(
        &json!({"Kind": "service-resolver", "Name": "api", "DefaultSubset": "stable", "Subsets": stable}),
    );
    assert!(mesh.spine("rollout api --to v2").unwrap_err().contains("stable is a subset and no version"));
    mesh.spine("config delete service-resolver api").unwrap();

    let interrupted = waiting("interrupted", "step 1 of 3: v1=80 v2=20");
    interrupted.signal(Signal::INT).unwrap();
    assert_ends(interrupted, 1, "rolled back to v1=100 v2=0, because it was interrupted");

    let overruled = waiting("overruled", "step 1");
    mesh.spine("split api v1=90 v2=10").unwrap();
    assert_ends(overruled, 4, "somebody else has changed the split");
    assert_eq!(shares(&mesh), "v1=90 v2=10");

    let ill = waiting("ill", "step 1");
    set("fail", "v2");
    assert_ends(ill, 1, "rolled back to v1=90 v2=10, because the instance v2 on");
    set("pass", "v2");
    set("fail", "v1");
    assert!(mesh.spine("rollout api --to v2").unwrap_err().contains("there would be no way back"));
    set("pass", "v1");

    let no_data = mesh.write_script("no-data", "exit 75");
    let blind =
        start(&mesh, "blind", &format!("--to v2 --every 1s --check {no_data} --data-within 1s"), "step 1");
    assert_ends(blind, 1, "because the check has had no data");

    let stuck = mesh.write_script("stuck", "[ $SPINE_ROLLOUT_PERCENT = 20 ] || exit 75");
    start(&mesh, "killed", &format!("--to v2 --every 1s --check {stuck}"), "step 2 of 3").kill().unwrap();
    assert!(mesh.spine("rollout api --to v2").unwrap_err().contains("was begun with a check"));
    let first = waiting("again", "step 1 of 2: v1=50 v2=50");
    let second = waiting("second", "step 1 of 2: v1=50 v2=50");
    assert_ends(first, 4, "somebody else");
    set("fail", "v1");
    second.signal(Signal::INT).unwrap();
    assert_ends(second, 1, "It is not rolled back to v1=90 v2=10: v1 has no healthy instance");
    assert_eq!(shares(&mesh), "v1=50 v2=50");
    for view in ["overview", "doctor -o json"] {
        let shown = mesh.spine(view).unwrap();
        assert!(shown.contains("the rollout of api to v2 at 50 % has stopped"), "{shown}");
    }
    assert_ends(start(&mesh, "last", "--to v2 --every 1s --check true", "step 1"), 0, "v2 has 100 % of api");
    assert_eq!(mesh.spine("rollout api --to v2").unwrap(), "v2 has 100 % already\n");
}

#[test]
fn a_version_gains_traffic_only_with_enough_of_its_instances() {
    let (mesh, _server) = Mesh::secured();
    let ids = |version: &'static str| (1..=4).map(move |number| format!("{version}-{number}"));
    let set = |verb, id: &str| mesh.put(&format!("agent/check/{verb}/{id}"), &Value::Null);
    for (version, id) in
        ["v1", "v2"].into_iter().flat_map(|version| ids(version).map(move |id| (version, id)))
    {
        let check = json!({"CheckID": id, "TTL": "1h", "Status": "passing"});
        mesh.put(
            "agent/service/register",
            &json!({"Name": "api", "ID": id, "Port": 80, "Tags": [version], "Check": check}),
        );
    }
    mesh.spine("split api v1=100 v2=0").unwrap();
    // Without sidecars, lookups would send all calls to the one instance without a warning.
    for verb in ["warn", "fail"] {
        ids("v2").skip(1).for_each(|id| set(verb, &id));
        let short = start(&mesh, verb, "--to v2 --every 1s --ready-within 1s", "waiting, because");
        assert_ends(short, 1, "calls would reach 1 of the 4 instances that v2 has had");
    }
    assert_eq!(shares(&mesh), "v1=100 v2=0");

    // It begins once enough are healthy, and the removal of one is no failure. Warnings don't prevent the way back.
    let check =
        mesh.write_script("check", "[ $SPINE_ROLLOUT_PERCENT = 20 ] || exit 1; [ -e scaled ] || exit 75");
    let late = start(&mesh, "late", &format!("--to v2 --every 1s --check {check}"), "waiting, because");
    ids("v2").for_each(|id| set("pass", &id));
    until_true("the first step", WITHIN, || late.output().contains("step 1"));
    set("fail", "v2-4");
    mesh.put("agent/service/deregister/v2-4", &Value::Null);
    ids("v1").for_each(|id| set("warn", &id));
    mesh.write("scaled", "");
    assert_ends(late, 1, "rolled back to v1=100 v2=0, because the check has failed at 50 %");

    let options = "--to v2 --every 1h --check true --ready-within 1s";
    let shrunk = start(&mesh, "shrunk", options, "step 1");
    ids("v1").skip(1).for_each(|id| mesh.put(&format!("agent/service/deregister/{id}"), &Value::Null));
    ids("v2").take(2).for_each(|id| set("fail", &id));
    assert_ends(shrunk, 1, "To go back all the same, run `spine split api v1=100 v2=0`");
    assert_eq!(shares(&mesh), "v1=80 v2=20");
}

#[test]
fn the_manuals_check_finds_errors_of_http_and_of_grpc() {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let (mesh, _server) = Mesh::secured();
    mesh.set_intention("*", "*", "allow");
    mesh.spine("split api v1=50 v2=50 --protocol http").unwrap();
    mesh.set_protocol("rpc", "grpc");
    // Every tenth call ends with INTERNAL. The others end with NOT_FOUND, which is the caller's matter.
    let grpc = Router::new().fallback(async || {
        let code = if CALLS.fetch_add(1, Ordering::Relaxed).is_multiple_of(10) { "13" } else { "5" };
        [("content-type", "application/grpc"), ("grpc-status", code)]
    });
    let instances = [
        ("api", "v1", Application::faulty("v1", 0)),
        ("api", "v2", Application::faulty("v2", 10)),
        ("rpc", "v3", Application::serve(grpc)),
    ];
    let _sidecars = instances.each_ref().map(|(service, id, application)| {
        mesh.register(service, id, application.address.port());
        mesh.sidecar(id, &format!("--metrics-port {}", free_address().port()))
    });
    let prometheus = Prometheus::start(&mesh.http.to_string());
    let [api, rpc] = [(); 2].map(|()| free_address());
    mesh.register("web", "web", 0);
    let _web = mesh.sidecar("web", &format!("--upstream api={} --upstream rpc={}", api.port(), rpc.port()));
    let check = |service, version, percent_max| {
        let mut check =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus/error-rate-is-low"));
        check.envs([
            ("PROMETHEUS", &*prometheus.url),
            ("no_proxy", "*"),
            ("ERRORS_PERCENT_MAX", percent_max),
        ]);
        check.envs([
            ("SPINE_ROLLOUT_SERVICE", service),
            ("SPINE_ROLLOUT_VERSION", version),
            ("SPINE_ROLLOUT_SECONDS", "8"),
        ]);
        check.output().unwrap().status.code().unwrap()
    };
    assert_eq!(check("api", "v1", "1"), 75);

    let (http, (channel, runtime)) = (Caller::new(api), wire::channel(rpc));
    until_true("the verdicts", 2 * WITHIN, || {
        http.calls(100);
        for _ in 0..50 {
            let _ = runtime.block_on(HealthClient::new(channel.clone()).check(HealthCheckRequest::default()));
        }
        let cases = [
            ("api", "v1", "1"),
            ("api", "2", "1"),
            ("rpc", "v3", "1"),
            ("rpc", "v3", "30"),
            ("api", "v9", "1"),
        ];
        cases.map(|(service, version, percent_max)| check(service, version, percent_max)) == [0, 1, 1, 0, 75]
    });

    // No response has an error now, but callers give up on many.
    let impatient = crate::load::client().timeout(Duration::from_millis(100)).build().unwrap();
    until_true("the verdict on requests that hang", 2 * WITHIN, || {
        http.calls(20);
        for _ in 0..10 {
            assert!(impatient.get(format!("http://{api}/stuck")).send().unwrap_err().is_timeout());
        }
        check("api", "v1", "10") == 1
    });
}
