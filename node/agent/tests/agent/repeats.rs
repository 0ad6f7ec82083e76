//! Reports and registrations that change nothing stay on the host.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{net::SocketAddr, time::Duration};

use spine_client::{Registration, proto as v1};
use spine_core::limits;
use spine_fixtures::wait;
use tokio::time::Instant;

use crate::{
    site::Site,
    support::{
        PATIENCE, REGISTER, Response, agent, ask, ask_with, governed_server, http, put, read_until, server,
        web_token,
    },
};

const SHORT_LEASE: [&str; 2] = ["--lease", "8s"];
const WEB: &str = r#"{"Name": "web", "Check": {"TTL": "1h"}}"#;
const PASS: &str = "PUT /v1/agent/check/pass/service:web?note=fine";

async fn site() -> Site {
    let data = tempfile::tempdir().unwrap();
    Site::around(server(data.path(), 0).await, data, &SHORT_LEASE).await
}

fn is_from_agent(response: &Response) -> bool {
    assert_eq!(response.status, 200, "{}", response.body);
    response.header("x-spine-answered-by") == Some("agent")
}

/// Repeats a request until the agent answers it. Returns the time at which that one was sent.
async fn repeat_until_local(local: SocketAddr, line: &str, body: &str) -> Instant {
    let answered = wait::until(PATIENCE, async || {
        let sent = Instant::now();
        is_from_agent(&ask(local, line, body).await).then_some(sent)
    });
    answered.await.unwrap_or_else(|| panic!("{line} always goes to a server"))
}

/// Number of requests that the server has answered.
async fn requests(site: &Site) -> u64 {
    let metrics = ask(http(&site.server), "GET /metrics", "").await.body;
    let rows = metrics.lines().filter(|line| line.starts_with("spine_requests_total"));
    rows.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

async fn status_of_web(site: &Site) -> v1::Status {
    let checks = site.direct.catalog.instances("web").await.unwrap().remove(0).checks;
    checks.iter().find(|check| check.definition.as_ref().unwrap().id == "service:web").unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_in_both_apis_cause_no_request_to_a_server() {
    const ROUNDS: u64 = 8;
    let site = site().await;
    let local = site.agent.http.unwrap();
    let native = Registration::new("native", "", 80).id("native").ttl_check(Duration::from_hours(1));
    let round = async || {
        put(local, REGISTER, WEB).await;
        assert_eq!(ask(local, PASS, "").await.status, 200);
        // The heartbeats of the tutorials: a registration without a check, and a report to such a service.
        put(local, REGISTER, r#"{"Name": "kiosk", "Port": 80}"#).await;
        put(local, "/v1/agent/check/pass/kiosk", "").await;
        let registered = site.local.catalog.register(native.clone()).await.unwrap();
        assert!(registered.index > 0 && registered.node == "web7");
        site.local.health.report("service:native", v1::Status::Passing, "fine").await.unwrap();
    };
    let before = requests(&site).await;
    round().await;
    assert!(requests(&site).await >= before + 6);
    // Renewals of the lease count too, but any one request of the round would add this many.
    wait::until_true("the repeats stay on the host", 2 * PATIENCE, async || {
        let before = requests(&site).await;
        for _ in 0..ROUNDS {
            round().await;
        }
        requests(&site).await < before + ROUNDS
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_changes_something_goes_to_a_server() {
    let site = site().await;
    let (local, register) = (site.agent.http.unwrap(), format!("PUT {REGISTER}"));
    put(local, REGISTER, WEB).await;
    repeat_until_local(local, PASS, "").await;
    repeat_until_local(local, &register, WEB).await;

    assert!(!is_from_agent(&ask(local, "PUT /v1/agent/check/fail/service:web", "").await));
    assert_eq!(status_of_web(&site).await, v1::Status::Critical);
    assert!(
        !is_from_agent(&ask(local, &register, WEB).await),
        "it restarts the removal of a critical instance"
    );
    assert!(!is_from_agent(&ask(local, PASS, "").await));
    assert_eq!(status_of_web(&site).await, v1::Status::Passing);

    repeat_until_local(local, PASS, "").await;
    put(local, "/v1/agent/service/deregister/web", "").await;
    assert_eq!(ask(local, PASS, "").await.status, 404);
    put(local, REGISTER, WEB).await;
    assert!(!is_from_agent(&ask(local, PASS, "").await));
    assert_eq!(status_of_web(&site).await, v1::Status::Passing);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_report_fails_the_check_after_its_ttl_also_if_the_agent_has_restarted() {
    let fails = async |restarts| {
        let (mut site, ttl) = (site().await, limits::HOST_TIMED_TTL_MIN);
        let local = site.agent.http.unwrap();
        put(local, REGISTER, &WEB.replace("1h", &ttl.to_string())).await;
        let last = repeat_until_local(local, PASS, "").await;
        if restarts {
            site = site.restart_agent().await;
        }
        let expired = "TTL expired (last output before timeout follows): fine";
        read_until(http(&site.server), "/v1/health/checks/web", |rows| rows.json()[0]["Output"] == expired)
            .await;
        assert!(last.elapsed() >= ttl.duration());
    };
    tokio::join!(Box::pin(fails(false)), Box::pin(fails(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_accepted_token_is_answered_and_only_while_it_lasts() {
    let (data, (server, root)) = (tempfile::tempdir().unwrap(), governed_server().await);
    let agent = agent(data.path(), "web7", http(&server), &["--token", &root, "--lease", "3s"]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| token[field].as_str().unwrap());
    put(local, &format!("{REGISTER}?token={secret}"), WEB).await;
    let status =
        async |secret: &str| ask_with(local, PASS, &format!("x-consul-token: {secret}\r\n"), "").await;
    wait::until_true("the agent answers", PATIENCE, async || is_from_agent(&status(secret).await)).await;
    assert_eq!([ask(local, PASS, "").await.status, status("unknown").await.status], [403; 2]);

    let deleted = ask(http(&server), &format!("DELETE /v1/acl/token/{accessor}?token={root}"), "").await;
    assert_eq!(deleted.status, 200);
    wait::until_true("the token ends", PATIENCE, async || status(secret).await.status == 403).await;
}
