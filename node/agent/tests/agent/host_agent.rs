//! The agent of a host, between its programs and a server.

#![expect(clippy::disallowed_methods, reason = "clients are part of the world outside")]

use std::time::Duration;

use spine_agent::Agent;
use spine_replica::World;
use spine_server::config::Options;
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinSet,
    time::timeout,
};

use crate::support::{
    PASSING, PATIENCE, REGISTER, Response, agent, ask, ask_with, dev_server, governed_server, http, nodes,
    put, read_until, server, settings, web_token,
};

#[tokio::test(flavor = "multi_thread")]
async fn the_same_service_on_two_hosts_is_two_instances() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let [seven, eight] = [
        agent(data.path(), "web7", http(&server), &["--node-meta", "rack=a"]).await,
        agent(data.path(), "web8", http(&server), &[]).await,
    ];
    for agent in [&seven, &eight] {
        assert!(agent.is_registered);
        put(agent.http.unwrap(), REGISTER, r#"{"Name":"web","Port":80}"#).await;
    }
    let found = ask(http(&server), &format!("GET {PASSING}"), "").await;
    assert_eq!(nodes(&found), ["web7", "web8"]);
    assert_eq!(found.json()[0]["Node"]["Meta"]["rack"], "a");
    let itself = ask(seven.http.unwrap(), "GET /v1/agent/self", "").await.json();
    assert_eq!(itself["Config"]["NodeName"], "web7");
    assert_eq!(itself["Member"]["Addr"], "127.0.0.1");

    // Calls by ID mean the own host.
    put(seven.http.unwrap(), "/v1/agent/service/deregister/web", "").await;
    let again = ask(seven.http.unwrap(), "PUT /v1/agent/service/deregister/web", "").await;
    assert_eq!(again.status, 404, "{}", again.body);
    assert_eq!(ask(seven.http.unwrap(), "GET /v1/agent/services", "").await.body, "{}");
    let found = ask(seven.http.unwrap(), &format!("GET {PASSING}"), "").await;
    assert_eq!(nodes(&found), ["web8"]);
    // This is about the machine of a server.
    let host = ask(seven.http.unwrap(), "GET /v1/agent/host", "").await;
    assert_eq!(host.status, 501, "{}", host.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_run_on_the_host() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let agent = agent(data.path(), "web7", http(&server), &[]).await;
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = target.local_addr().unwrap();
    let checks = [address.to_string(), format!(":{}", address.port())]
        .map(|target| serde_json::json!({"TCP": target, "Interval": "1s"}));
    let service = serde_json::json!({"Name": "web", "Checks": checks});
    put(agent.http.unwrap(), REGISTER, &service.to_string()).await;
    read_until(http(&server), PASSING, |answer| nodes(answer) == ["web7"]).await;
    drop(target);
    read_until(http(&server), PASSING, |answer| nodes(answer).is_empty()).await;
    let metrics = ask(http(&server), "GET /metrics", "").await.body;
    assert!(!metrics.contains("spine_probe_runs_total{"), "the server has probed:\n{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_within_the_lease_loses_nothing_and_a_dead_host_turns_critical() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let start = || agent(data.path(), "web7", http(&server), &["--lease", "3s"]);
    let first = start().await;
    put(first.http.unwrap(), REGISTER, r#"{"Name":"web"}"#).await;
    drop(first);
    assert_eq!(nodes(&ask(http(&server), &format!("GET {PASSING}"), "").await), ["web7"]);
    let second = start().await;
    assert_eq!(nodes(&ask(http(&server), &format!("GET {PASSING}"), "").await), ["web7"]);

    drop(second);
    read_until(http(&server), PASSING, |answer| nodes(answer).is_empty()).await;
    let all = ask(http(&server), "GET /v1/health/service/web", "").await;
    assert_eq!(nodes(&all), ["web7"], "it stays registered");
    let _third = start().await;
    read_until(http(&server), PASSING, |answer| nodes(answer) == ["web7"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_of_one_name_do_not_replace_each_other() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let _first = agent(data.path(), "web7", http(&server), &[]).await;
    let other = settings(&data.path().join("other"), "web7", http(&server), &[]);
    let refused = Agent::start(other, World::real()).await;
    let error = refused.err().unwrap().to_string();
    assert!(error.contains("belongs to the agent of another host"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_go_on_while_no_server_can_be_reached() {
    let data = tempfile::tempdir().unwrap();
    let first = server(data.path(), 0).await;
    let address = http(&first);
    let agent = agent(data.path(), "web7", address, &[]).await;
    let local = agent.http.unwrap();
    put(local, REGISTER, r#"{"Name":"web"}"#).await;
    put(local, "/v1/kv/color", "blue").await;
    let fresh = ask(local, &format!("GET {PASSING}"), "").await;
    assert_eq!((fresh.header("age"), fresh.header("x-consul-knownleader")), (None, Some("true")));
    ask(local, "GET /v1/kv/color?raw", "").await;
    first.stop().await.unwrap();

    let old = ask(local, &format!("GET {PASSING}"), "").await;
    assert_eq!((old.status, &old.body), (200, &fresh.body));
    assert!(old.header("age").is_some() && old.header("x-cache") == Some("HIT"), "{}", old.head);
    assert_eq!(ask(local, "GET /v1/kv/color?raw&stale", "").await.body, "blue");
    // A client that waits for news gets the old response after its time, and not before.
    let index = old.header("x-consul-index").unwrap();
    let began = tokio::time::Instant::now();
    let waited = ask(local, &format!("GET {PASSING}&index={index}&wait=1s"), "").await;
    assert!(waited.status == 200 && began.elapsed() >= Duration::from_secs(1));
    // Nobody but a server answers these.
    for line in ["PUT /v1/kv/color", "GET /v1/kv/color?raw", "GET /v1/session/list"] {
        let refused = ask(local, line, "red").await;
        assert_eq!(refused.status, 500, "{line}");
        assert!(refused.body.starts_with("No known Consul servers"), "{}", refused.body);
    }

    let _second = server(data.path(), address.port()).await;
    read_until(local, PASSING, |answer| answer.header("age").is_none()).await;
    put(local, "/v1/kv/color", "red").await;
    assert_eq!(ask(local, "GET /v1/kv/color?raw", "").await.body, "red");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_is_passed_on_in_pieces() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let agent = agent(data.path(), "web7", http(&server), &[]).await;
    for length in
        [spine_agent::limits::AGENT_REQUEST_BYTES_MAX, spine_agent::limits::AGENT_REQUEST_BYTES_MAX + 1]
    {
        let refused = ask(agent.http.unwrap(), "PUT /v1/kv/large", &"x".repeat(length)).await;
        let expected = format!("Request body({length} bytes) too large, max size: 524288 bytes");
        assert_eq!((refused.status, refused.body), (413, expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn definition_files_are_registered_and_read_again() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let files = data.path().join("definitions");
    std::fs::create_dir(&files).unwrap();
    let define = |text: &str| std::fs::write(files.join("web.hcl"), text).unwrap();
    define("service {\n name = \"web\"\n port = 80\n tags = [\"rails\"]\n}");
    let directory = files.display().to_string();
    let agent = agent(data.path(), "web7", http(&server), &["--config-dir", &directory]).await;
    read_until(http(&server), PASSING, |answer| nodes(answer) == ["web7"]).await;
    define("service { name = \"api\" }");
    agent.reload().unwrap();
    read_until(http(&server), PASSING, |answer| nodes(answer).is_empty()).await;
    read_until(agent.http.unwrap(), "/v1/agent/services", |answer| answer.body.contains("api")).await;
    define("service {");
    let wrong = ask(agent.http.unwrap(), "PUT /v1/agent/reload", "").await;
    assert!(wrong.status == 500 && wrong.body.contains("line 1: a '{' isn't closed"), "{}", wrong.body);
    assert!(ask(agent.http.unwrap(), "GET /v1/agent/services", "").await.body.contains("api"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_leaves_is_removed() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let agent = agent(data.path(), "web7", http(&server), &[]).await;
    put(agent.http.unwrap(), REGISTER, r#"{"Name":"web"}"#).await;
    put(agent.http.unwrap(), "/v1/agent/leave", "").await;
    timeout(PATIENCE, agent.left()).await.unwrap();
    assert_eq!(ask(http(&server), "GET /v1/catalog/node/web7", "").await.body, "null");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_reaches_every_client_that_waits() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let agent = agent(data.path(), "web7", http(&server), &[]).await;
    let local = agent.http.unwrap();
    put(local, "/v1/kv/color", "blue").await;
    let seen = ask(local, "GET /v1/kv/color", "").await;
    let index = seen.header("x-consul-index").unwrap().to_owned();
    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let line = format!("GET /v1/kv/color?raw&index={index}&wait=60s");
        clients.spawn(async move { ask(local, &line, "").await.body });
    }
    put(local, "/v1/kv/color", "red").await;
    assert_eq!(clients.join_all().await, vec!["red"; 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_questions_reach_a_server_and_the_last_response_is_kept() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let dns = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let dns_servers = dns.local_addr().unwrap().to_string();
    let agent = agent(data.path(), "web7", http(&server), &["--dns-servers", &dns_servers]).await;
    let question = |id: u8| [&[0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &b"web.service.consul"[..]].concat();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(agent.dns.unwrap()).await.unwrap();
    let mut buffer = [0; 512];

    client.send(&question(1)).await.unwrap();
    let (length, relay) = timeout(PATIENCE, dns.recv_from(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(buffer[2..length], question(1)[2..], "only the id differs");
    let answer = |question: &[u8]| [&question[..2], &[0x81], &question[3..], b"10.0.0.7"].concat();
    let mut of_another_name = answer(&buffer[..length]);
    of_another_name[13] = b'x';
    dns.send_to(&of_another_name, relay).await.unwrap();
    dns.send_to(&answer(&buffer[..length]), relay).await.unwrap();
    let length = timeout(PATIENCE, client.recv(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(buffer[..length], answer(&question(1)));

    drop(dns);
    client.send(&question(2)).await.unwrap();
    let length = timeout(PATIENCE, client.recv(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(buffer[..length], answer(&question(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_registers_definition_files_and_reads_them_again() {
    let files = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(files.path().join(name), text).unwrap();
    // A definition that isn't supported doesn't hold up the later ones.
    write("a.hcl", r#"service { name = "a" check { udp = "127.0.0.1:1" interval = "1s" } }"#);
    write("web.json", r#"{"services": [{"name": "web", "port": 80}, {"name": "old"}]}"#);
    write("check.hcl", r#"check { name = "apart" service_id = "web" ttl = "1h" }"#);
    let server = dev_server(Options { config_dir: Some(files.path().into()), ..Options::default() }).await;
    let is_at = |port: u16| {
        move |answer: &Response| answer.json()[0]["Service"]["Port"] == port && answer.body.contains("apart")
    };
    read_until(http(&server), "/v1/health/service/web", is_at(80)).await;

    assert!(server.reload_definitions().unwrap_err().to_string().contains("a.hcl"));
    write("a.hcl", "");
    write("web.json", "{");
    assert!(server.reload_definitions().unwrap_err().to_string().contains("web.json"));
    write("web.json", r#"{"service": {"name": "web", "port": 81}}"#);
    server.reload_definitions().unwrap();
    read_until(http(&server), "/v1/health/service/web", is_at(81)).await;
    read_until(http(&server), "/v1/agent/service/old", |answer| answer.status == 404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_agent_speaks_for_a_host_and_only_operators_reload_it() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let agent = agent(data.path(), "web7", http(&server), &["--token", &root]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let token = token["SecretID"].as_str().unwrap();
    let (line, body) = (format!("PUT {REGISTER}?token={token}"), r#"{"Name":"web"}"#);
    let direct = ask_with(http(&server), &line, "x-spine-host: web7\r\n", body).await;
    assert_eq!(direct.status, 403, "{}", direct.body);
    let passed_on = ask_with(local, &line, "x-spine-agent-token: wrong\r\n", body).await;
    assert_eq!(passed_on.status, 200, "{}", passed_on.body);
    for (token, status) in [("", 403), (token, 403), (&root, 200)] {
        let reloaded = ask(local, &format!("PUT /v1/agent/reload?token={token}"), "").await;
        assert_eq!(reloaded.status, status, "{}", reloaded.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_gets_no_default_token_from_an_agent_and_cannot_write() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let agent = agent(data.path(), "web7", http(&server), &["--token", &root]).await;
    let local = agent.http.unwrap();
    let default = format!(r#"{{"Token": "{root}"}}"#);
    put(local, &format!("/v1/agent/token/default?token={root}"), &default).await;
    put(local, "/v1/kv/color", "blue").await;
    for (id, method, query, expected) in [
        ("read", "GET", String::new(), "lacks permission 'key:read'"),
        ("write", "PUT", format!("?token={root}"), "may only read"),
    ] {
        let check = serde_json::json!({
            "Name": id, "HTTP": format!("http://{local}/v1/kv/color{query}"), "Method": method, "Interval": "1s",
            "Header": {"User-Agent": ["curl"], "X-Spine-Probe": []},
        });
        let register = format!("/v1/agent/check/register?token={root}");
        put(http(&server), &register, &check.to_string()).await;
        let path = format!("/v1/agent/checks?token={root}");
        let checks = read_until(http(&server), &path, |answer| answer.json()[id]["Output"] != "").await;
        let output = checks.json()[id]["Output"].to_string();
        assert!(output.contains("403") && output.contains(expected), "{output}");
    }
    assert_eq!(ask(local, "GET /v1/kv/color?raw", "").await.body, "blue");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_token_gets_no_kept_response() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let agent = agent(data.path(), "web7", http(&server), &["--token", &root]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| token[field].as_str().unwrap());
    let read = format!("GET {PASSING}&token={secret}");
    assert_eq!(ask(local, &read, "").await.status, 200);
    ask(local, &format!("DELETE /v1/acl/token/{accessor}?token={root}"), "").await;
    assert_eq!(ask(local, &read, "").await.status, 403);
    server.stop().await.unwrap();
    assert_eq!(ask(local, &read, "").await.status, 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sets_the_token_for_programs_that_have_none() {
    let data = tempfile::tempdir().unwrap();
    let (server, secret) = governed_server().await;
    let secret = &*secret;
    let agent = agent(data.path(), "h1", http(&server), &["--token", secret]).await;
    let status = async |line: &str, body: &str| ask(agent.http.unwrap(), line, body).await.status;
    let (set, body) =
        (format!("PUT /v1/agent/token/default?token={secret}"), format!(r#"{{"Token": "{secret}"}}"#));

    assert_eq!(status("PUT /v1/agent/token/default", &body).await, 403);
    assert_eq!(status("PUT /v1/kv/a", "").await, 403);
    assert_eq!(status(&set, secret).await, 400);
    assert_eq!(status(&set, &body).await, 200);
    assert_eq!(status("PUT /v1/kv/a", "").await, 200);
    assert_eq!(status("GET /v1/kv/a", "").await, 200);
    assert_eq!(status("GET /v1/kv/a?token=wrong", "").await, 403);
    let anonymous = ask_with(agent.http.unwrap(), "PUT /v1/kv/a", "X-Consul-Token: anonymous\r\n", "").await;
    assert_eq!(anonymous.status, 403);
    assert_eq!(status("PUT /v1/agent/token/replication", &body).await, 501);
    assert_eq!(status(&set, r#"{"Token": ""}"#).await, 200);
    assert_eq!(status("GET /v1/kv/a", "").await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_names_its_own_ports_also_without_a_server() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let with_grpc = agent(data.path(), "web7", http(&server), &["--grpc-addr", "127.0.0.1:0"]).await;
    let without = agent(data.path(), "web8", http(&server), &["--grpc-addr", "off"]).await;
    let check = async || {
        for agent in [&with_grpc, &without] {
            let itself = ask(agent.http.unwrap(), "GET /v1/agent/self", "").await.json();
            let (config, dns) = (&itself["DebugConfig"], agent.dns.unwrap());
            assert_eq!(
                config["DNSAddrs"],
                serde_json::json!([format!("tcp://{dns}"), format!("udp://{dns}")])
            );
            assert_eq!(config["GRPCPort"], agent.grpc.map_or(-1, |at| i32::from(at.port())));
            assert_eq!(itself["xDS"].is_null(), agent.grpc.is_none());
        }
    };
    check().await;
    server.stop().await.unwrap();
    check().await;
}
