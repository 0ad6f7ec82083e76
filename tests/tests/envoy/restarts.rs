//! The commands that run Envoy: their end, their ports, their credential and their servers.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    thread,
};

use serde_json::json;
use spine_testbed::process::{Process, Signal};
use spine_tests::{spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load::Caller,
    mesh::{Mesh, WITHIN},
    wire::{await_stat, stat},
};

fn await_output(process: &Process, text: &str) {
    until_true(text, WITHIN, || process.output().contains(text));
}

#[test]
fn restarts_of_all_sidecars_in_turn_fail_no_request() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "*", "allow");
    let mut instances = ["a1", "a2"].map(|id| {
        let application = Application::faulty(id, 0);
        mesh.register("api", id, application.address.port());
        (id, application, mesh.sidecar(id, ""))
    });
    let [to_api, admin] = [(); 2].map(|()| free_address());
    mesh.register("web", "web", 0);
    let _web = mesh.sidecar("web", &format!("--upstream api={} --admin-bind {admin}", to_api.port()));
    await_stat(admin, "cluster.api.membership_healthy", 2);
    let (quick, slow) = (Caller::new(to_api), Caller::of_path(to_api, "/slow"));
    quick.await_answer("a1");

    quick.without_failures("restarts in turn", &["a1", "a2"], || {
        for overlaps in [false, true] {
            for (id, _, sidecar) in &mut instances {
                let start = || {
                    mesh.start_envoy(
                        &format!("{id}-{overlaps}"),
                        &format!("connect envoy --sidecar-for {id}"),
                    )
                };
                let early = overlaps.then(start);
                if let Some(successor) = &early {
                    await_output(successor, "is in use");
                }
                thread::scope(|scope| {
                    let running = [(); 6].map(|()| scope.spawn(|| slow.call()));
                    until_true("running requests", WITHIN, || {
                        stat(admin, "cluster.api.upstream_rq_active") >= Some(6)
                    });
                    assert_eq!(sidecar.stop(WITHIN).unwrap().unwrap().code(), Some(0));
                    for answer in running.map(|request| request.join().unwrap()) {
                        assert!(answer.starts_with('a'), "{answer}");
                    }
                });
                *sidecar = early.unwrap_or_else(start);
                quick.await_answer(id);
            }
        }
    });
}

#[test]
fn a_gateway_ends_after_its_running_requests() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "*", "allow");
    let application = Application::faulty("api", 0);
    mesh.register("api", "api", application.address.port());
    let _sidecar = mesh.sidecar("api", "");
    let [front, admin] = [(); 2].map(|()| free_address());
    let mut gateway =
        mesh.envoy("gateway", &format!("gateway --listen {front} --route /=api --admin-bind {admin}"));
    Caller::new(front).await_answer("api");
    let running = thread::spawn(move || Caller::of_path(front, "/slow").call());
    await_stat(admin, "cluster.api.upstream_rq_active", 1);
    gateway.signal(Signal::INT).unwrap();
    assert_eq!(running.join().unwrap(), "api");
    assert_eq!(gateway.await_end(WITHIN).unwrap().unwrap().code(), Some(0));
    assert!(TcpStream::connect(front).is_err());
}

#[test]
fn a_sidecar_passes_only_with_its_ports_and_envoy_ends_with_its_command() {
    let (mesh, _server) = Mesh::secured();
    mesh.register("web", "web", 80);
    let [own, upstream] = [(); 2].map(|()| free_address());
    let [other, busy] = [own, upstream].map(|address| TcpListener::bind(address).unwrap());
    thread::spawn({
        let other = other.try_clone().unwrap();
        move || other.incoming().map_while(Result::ok).for_each(drop)
    });
    let line =
        format!("connect envoy --sidecar-for web --port {} --upstream api={}", own.port(), upstream.port());
    let mut sidecar = mesh.start_envoy("web", &line);
    until_true("the maintenance", WITHIN, || mesh.spine("maint list").unwrap().contains("another program"));
    assert!(!mesh.is_passing("web", "web"));
    rustix::net::shutdown(&other, rustix::net::Shutdown::Both).unwrap();
    await_output(&sidecar, &format!("{upstream} is in use"));
    assert!(!mesh.is_passing("web", "web"));
    drop(busy);
    mesh.await_passing("web", "web");

    sidecar.kill().unwrap();
    until_true("the end of Envoy", WITHIN, || TcpStream::connect(own).is_err());
    let mut failing = mesh.start("failing", "connect envoy --sidecar-for web -- --no-such-option");
    assert_eq!(failing.await_end(WITHIN).unwrap().unwrap().code(), Some(1));
}

#[test]
fn a_sidecar_takes_a_renewed_token_file() {
    let (mesh, _server) = Mesh::secured();
    mesh.register("web", "web", 80);
    mesh.spine("app web --out first").unwrap();
    let _sidecar = mesh.sidecar("web", "--token-file first");
    let is_apps = |token: &&serde_json::Value| token["Description"] == "application web";
    let first =
        mesh.get("acl/tokens").as_array().unwrap().iter().find(is_apps).unwrap()["AccessorID"].clone();
    let address = mesh.status("web-sidecar-proxy")["address"].clone();
    mesh.spine("app web --out second").unwrap();
    fs::rename(mesh.file("second"), mesh.file("first")).unwrap();
    mesh.spine(&format!("token delete {}", first.as_str().unwrap())).unwrap();
    until_true("a new stream", WITHIN, || {
        let status = mesh.status("web-sidecar-proxy");
        status["address"] != address && status["pending"] == json!([])
    });
    mesh.await_passing("web", "web");
}

#[test]
fn a_sidecar_outlives_the_servers_that_it_has_begun_with() {
    let (mesh, mut cluster) = Mesh::of_three();
    mesh.register("web", "web", 80);
    let _sidecar = mesh.sidecar("web", "");
    let newcomer = cluster.add();
    cluster.spawn(newcomer);
    cluster.await_ready(newcomer);
    // Whichever server has the stream is restarted, so the sidecar goes through all that it knows.
    until_true("a stream at the new server", 2 * WITHIN, || {
        let server = mesh.status("web-sidecar-proxy")["server"].clone();
        let at = cluster.running().find(|at| server == cluster.name(*at));
        if let Some(at) = at.filter(|at| *at != newcomer) {
            cluster.kill(at);
            cluster.spawn(at);
            cluster.await_ready(at);
        }
        at == Some(newcomer)
    });
}
