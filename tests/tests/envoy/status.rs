//! A service has the status that its calls through real proxies have.

use serde_json::Value;
use spine_tests::wait::until_true;

use crate::{
    application::Application,
    mesh::{Mesh, WITHIN},
    wire::arrival,
};

#[test]
fn the_overview_agrees_with_the_calls() {
    let (mesh, _server) = Mesh::secured();
    let api = Application::echo("api");
    mesh.set_protocol("api", "http");
    mesh.set_intention("*", "api", "allow");
    mesh.register("api", "api", api.address.port());
    let _api = mesh.sidecar("api", "");
    let (web, _web) = mesh.caller("web", "api");
    mesh.await_passing("web", "web");
    let expect = |answer: &str, problems: &[&str]| {
        until_true(&format!("calls get {answer}"), WITHIN, || arrival(web, "GET /a") == answer);
        let overview: Value = serde_json::from_str(&mesh.spine("overview -o json").unwrap()).unwrap();
        let words =
            |row: &Value| format!("{} {}", row["service"].as_str().unwrap(), row["state"].as_str().unwrap());
        assert_eq!(
            overview["failures"].as_array().unwrap().iter().map(words).collect::<Vec<_>>(),
            problems,
            "{overview:#}"
        );
    };
    expect("/a", &[]);

    mesh.set_intention("web", "api", "deny");
    expect("403", &["web degraded"]);
    mesh.set_intention("web", "api", "allow");
    expect("/a", &[]);

    mesh.spine("service update api --weight 0").unwrap();
    expect("503", &["api down"]);
    mesh.spine("service update api --weight 1").unwrap();
    expect("/a", &[]);

    // A rollout counts on this.
    mesh.put("agent/check/warn/api", &Value::Null);
    until_true("the sidecar has the warning", WITHIN, || !mesh.is_passing("api", "api"));
    mesh.set_intention("web", "api", "allow");
    expect("/a", &["api degraded"]);
}
