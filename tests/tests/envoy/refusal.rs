//! A sidecar that a server refuses turns critical. One that reaches no server doesn't.

use serde_json::{Value, json};
use spine_tests::{spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load::Caller,
    mesh::{Mesh, WITHIN},
    wire::stat,
};

fn status(mesh: &Mesh, instance: &str) -> Value {
    let checks = mesh.get("health/state/any");
    let id = format!("service:{instance}-sidecar-proxy:1");
    checks.as_array().unwrap().iter().find(|check| check["CheckID"] == id).unwrap()["Status"].clone()
}

#[test]
fn only_the_sidecar_with_the_refused_credential_turns_critical() {
    let (mesh, server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "*", "allow");
    let rules = r#"service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }"#;
    mesh.put("acl/policy", &json!({"Name": "api", "Rules": rules}));
    let [accessor, secret] = ["1", "2"].map(|last| format!("5a1f0c52-93a4-4b8e-a6d0-2f5c8e1b3a7{last}"));
    mesh.put(
        "acl/token",
        &json!({"AccessorID": accessor, "SecretID": secret, "Policies": [{"Name": "api"}]}),
    );
    mesh.write("api.token", &secret);
    let _applications = ["delta", "sotw", "lonely"].map(|id| {
        let application = Application::echo(id);
        mesh.register("api", id, application.address.port());
        application
    });
    let [outbound, lonely_admin, stranger_admin] = [(); 3].map(|()| free_address());
    let upstream = format!("--upstream api={}", outbound.port());
    let [delta, _sotw] = [("delta", &*upstream), ("sotw", "")]
        .map(|(id, more)| mesh.sidecar(id, &format!("--token-file api.token --xds {id} {more}")));

    let relay = Application::relay(server.grpc_addr());
    let options = format!("--port {} --admin-bind {lonely_admin}", free_address().port());
    let bootstrap = mesh.spine(&format!("connect envoy --sidecar-for lonely {options} --bootstrap")).unwrap();
    let port = |address: std::net::SocketAddr| format!(r#""port_value": {}"#, address.port());
    let _lonely =
        mesh.envoy_from("lonely", &bootstrap.replace(&port(server.grpc_addr()), &port(relay.address)));
    let api = Caller::new(outbound);
    for id in ["delta", "sotw", "lonely"] {
        api.await_answer(id);
    }

    drop(relay);
    until_true("failed connections", WITHIN, || {
        stat(lonely_admin, "cluster.@spine.upstream_cx_connect_fail") >= Some(2)
    });
    let forged = bootstrap.replace("Bearer ", "Bearer 0").replace(&port(lonely_admin), &port(stranger_admin));
    let stranger = mesh.envoy_from("stranger", &forged);
    until_true("the stranger's refusal", WITHIN, || stranger.output().contains("no%20such%20token"));

    mesh.spine(&format!("token delete {accessor}")).unwrap();
    let took = until_true("critical sidecars", WITHIN, || {
        ["delta", "sotw"].iter().all(|id| status(&mesh, id) == "critical")
    });
    println!("refused sidecars were critical after {took:?}");
    // The refused sidecar still calls its upstream, and only the one without a server answers.
    until_true("calls to one instance", WITHIN, || api.calls(20) == [("lonely".into(), 20)].into());
    assert_eq!(status(&mesh, "lonely"), "passing");

    drop(delta);
    let _delta = mesh.sidecar("delta", "");
    api.await_answer("delta");
}
