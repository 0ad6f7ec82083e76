//! Errors of an application, failed connections, and a host that is silently dead.

use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use spine_testbed::process;
use spine_tests::{namespace, spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load::Caller,
    mesh::{Mesh, WITHIN},
    wire::{WebSocket, arrival, await_stat, exchange, stat},
};

#[test]
fn a_broken_url_takes_no_last_instance_and_failed_connections_lead_to_the_failover() {
    let (mesh, _server) = Mesh::secured();
    mesh.configure(&json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}));
    mesh.set_intention("*", "*", "allow");
    mesh.configure(
        &json!({"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Service": "spare"}}}),
    );
    let [(a1, _s1), (a2, _s2), (spare, _s3)] =
        [("api", "a1"), ("api", "a2"), ("spare", "spare")].map(|(service, id)| {
            let application = Application::faulty(id, 0);
            mesh.register(service, id, application.address.port());
            (application, mesh.sidecar(id, ""))
        });
    let [to_api, admin] = [(); 2].map(|()| free_address());
    mesh.register("web", "web", 0);
    let _web = mesh.sidecar("web", &format!("--upstream api={} --admin-bind {admin}", to_api.port()));
    await_stat(admin, "cluster.api.membership_total", 3);
    let api = Caller::new(to_api);
    api.await_answer("a1");

    assert_eq!(Caller::of_path(to_api, "/broken").calls(20), [("500".into(), 20)].into());
    await_stat(admin, "cluster.api.membership_healthy", 0);
    // Both are degraded. The first that serves a call is healthy again, and takes up to five times its share,
    // which here is all calls.
    let answers = api.calls(20);
    assert!(answers.keys().all(|name| name == "a1" || name == "a2"), "{answers:?}");

    // The checks of the applications still pass.
    drop((a1, a2));
    assert_eq!(api.calls(20), [("spare".into(), 20)].into());
    // Envoy may take a second to act on the first ejection. Only then does the other instance get calls.
    until_true("both instances are ejected", WITHIN, || {
        assert_eq!(api.calls(1), [("spare".into(), 1)].into());
        stat(admin, "cluster.api.outlier_detection.ejections_active") == Some(2)
    });
    drop(spare);
    assert_eq!(api.calls(3), [("503".into(), 3)].into());
    until_true("the circuit is open", WITHIN, || {
        exchange(to_api, "api", "GET /").contains("no healthy upstream")
    });
    assert_eq!(stat(admin, "cluster.api.outlier_detection.ejections_active"), Some(3));
}

#[test]
fn requests_to_a_dead_host_end_and_silent_streams_to_a_living_one_stay() {
    namespace::sealed(
        "failures::requests_to_a_dead_host_end_and_silent_streams_to_a_living_one_stay",
        || {
            let (mesh, _server) = Mesh::secured();
            mesh.configure(
                &json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
            );
            mesh.set_intention("*", "*", "allow");
            let [dead, living, port, admin] = [(); 4].map(|()| free_address());
            let applications = [Application::faulty("dead", 0), Application::web_sockets()];
            mesh.register("dead", "dead", applications[0].address.port());
            mesh.register("living", "living", applications[1].address.port());
            mesh.register("web", "web", 0);
            let _proxies = [
                mesh.envoy(
                    "dead-sidecar-proxy",
                    &format!("connect envoy --sidecar-for dead --port {}", port.port()),
                ),
                mesh.sidecar("living", ""),
                mesh.sidecar(
                    "web",
                    &format!(
                        "--upstream dead={} --upstream living={} --admin-bind {admin}",
                        dead.port(),
                        living.port()
                    ),
                ),
            ];
            let mut silent = WebSocket::open(living);
            Caller::new(dead).await_answer("dead");

            let request = |path: &'static str| {
                thread::spawn(move || {
                    let began = Instant::now();
                    (arrival(dead, &format!("POST {path} content-length:0")), began.elapsed())
                })
            };
            // One request will wait for its response, and one will go out on an open connection.
            for opening in [request("/slow"), request("/slow")] {
                opening.join().unwrap();
            }
            let running = request("/stuck");
            await_stat(admin, "cluster.dead.upstream_rq_active", 1);
            for side in ["--sport", "--dport"] {
                let rule = ["-A", "INPUT", "-p", "tcp", side, &port.port().to_string(), "-j", "DROP"];
                process::run(Command::new("iptables").args(rule)).unwrap();
            }
            for request in [running, request("/"), request("/")] {
                let (status, took) = request.join().unwrap();
                println!("a request to a dead host: {status} after {took:?}");
                // The limit is 30 s. The rest is for a loaded machine.
                assert!(status == "503" && took < Duration::from_secs(45), "{status} after {took:?}");
            }
            assert!(silent.is_open());

            let mut ending = [living; 4].map(WebSocket::open);
            ending.iter_mut().for_each(WebSocket::quit);
            ending.iter_mut().for_each(WebSocket::await_end);
            assert!(WebSocket::try_open(living).is_some(), "the normal end of a web socket is no failure");
        },
    );
}
