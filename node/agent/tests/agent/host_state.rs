//! A shutdown, a drain and a host's addresses reach the catalog, and last as long as they should.

use spine_fixtures::wait;

use crate::{
    cut_off::resolve,
    site::Site,
    support::{PASSING, PATIENCE, REGISTER, Response, agent, ask, http, nodes, put, read_until, server},
};

#[tokio::test]
async fn a_host_that_shuts_down_leaves_the_lookups_and_keeps_its_sessions() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let start = async || agent(data.path(), "web7", http(&server), &["--lease", "10m"]).await;
    let first = start().await;
    put(first.http.unwrap(), REGISTER, r#"{"Name": "web"}"#).await;
    let session = ask(first.http.unwrap(), "PUT /v1/session/create", "").await.json();
    read_until(http(&server), PASSING, |list| nodes(list) == ["web7"]).await;

    first.announce_shutdown().await;
    first.stop().await;
    assert_eq!(ask(http(&server), &format!("GET {PASSING}"), "").await.body, "[]");
    put(http(&server), &format!("/v1/session/renew/{}", session["ID"].as_str().unwrap()), "").await;

    let _second = start().await;
    read_until(http(&server), PASSING, |list| nodes(list) == ["web7"]).await;
}

#[tokio::test]
async fn a_drain_that_began_at_a_server_returns_with_its_instance() {
    let site = Site::start().await;
    let local = site.agent.http.unwrap();
    put(local, REGISTER, r#"{"Name": "web"}"#).await;
    let check = r#"{"CheckID": "_service_maintenance:web", "Name": "Service Maintenance Mode", "ServiceID": "web",
        "Status": "critical", "Output": "new disk"}"#;
    let body = format!(r#"{{"Node": "web7", "SkipNodeUpdate": true, "Check": {check}}}"#);
    put(http(&site.server), "/v1/catalog/register", &body).await;
    let store = site.data.path().join("web7/offers.json");
    let is_stored =
        async || std::fs::read_to_string(&store).ok().filter(|text| text.contains("_service_maintenance"));
    wait::until(PATIENCE, is_stored).await.unwrap();

    site.remove_node().await;
    let is_drained = |list: &Response| list.body.contains("_service_maintenance:web");
    read_until(http(&site.server), "/v1/health/service/web", is_drained).await;

    let end = r#"{"Node": "web7", "CheckID": "_service_maintenance:web"}"#;
    put(http(&site.server), "/v1/catalog/deregister", end).await;
    let site = site.restart_agent().await;
    read_until(http(&site.server), PASSING, |list| nodes(list) == ["web7"]).await;
}

#[tokio::test]
async fn a_host_has_its_wan_address() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let flags = ["--advertise-addr", "10.0.0.7", "--advertise-wan-addr", "192.0.2.7"];
    let _agent = agent(data.path(), "web7", http(&server), &flags).await;
    let node = read_until(http(&server), "/v1/catalog/node/web7", |node| node.body != "null").await.json();
    let addresses = &node["Node"]["TaggedAddresses"];
    assert_eq!(
        [&addresses["lan"], &addresses["wan"], &addresses["wan_ipv4"]],
        ["10.0.0.7", "192.0.2.7", "192.0.2.7"]
    );
}

#[tokio::test]
async fn a_host_has_an_address_of_each_family() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let files = data.path().join("definitions");
    std::fs::create_dir(&files).unwrap();
    let file = "advertise_addr = \"10.0.0.7\"\nadvertise_addr_ipv6 = \"fd00::7\"\nservice { name = \"web\" }";
    std::fs::write(files.join("host.hcl"), file).unwrap();
    let agent = agent(data.path(), "web7", http(&server), &["--config-dir", files.to_str().unwrap()]).await;
    read_until(http(&server), PASSING, |list| nodes(list) == ["web7"]).await;
    assert_eq!(resolve(&agent, "A web.service.consul").await, "NoError 10.0.0.7");
    assert_eq!(resolve(&agent, "AAAA web.service.consul").await, "NoError fd00::7");
}

#[tokio::test]
async fn an_instance_at_an_address_that_the_machine_has_lost_is_critical_until_it_has_another() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let start = async || agent(data.path(), "web7", http(&server), &[]).await;
    let first = start().await;
    let at = |address: &str| format!(r#"{{"Name": "web", "Address": "{address}"}}"#);
    put(first.http.unwrap(), REGISTER, &at("203.0.113.7")).await;
    first.stop().await;
    assert_eq!(nodes(&ask(http(&server), &format!("GET {PASSING}"), "").await), ["web7"]);

    std::fs::write(data.path().join("web7/addresses.json"), r#"["203.0.113.7"]"#).unwrap();
    let second = start().await;
    assert_eq!(ask(http(&server), &format!("GET {PASSING}"), "").await.body, "[]");
    put(second.http.unwrap(), REGISTER, &at("203.0.113.8")).await;
    read_until(http(&server), PASSING, |list| nodes(list) == ["web7"]).await;
    put(second.http.unwrap(), REGISTER, &at("203.0.113.7")).await;
    read_until(http(&server), PASSING, |list| list.body == "[]").await;
}
