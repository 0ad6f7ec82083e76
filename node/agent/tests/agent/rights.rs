//! Rights and responses that an agent remembers for a token, and their end.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::net::SocketAddr;

use serde_json::{Value, json};
use spine_agent::Agent;
use spine_server::server::Server;
use tempfile::TempDir;

use crate::support::{REGISTER, agent, ask, governed_server, http, put, read_until};

const WEB: &str = r#"{"Name": "web"}"#;
const WEB_RULES: &str = r#"service "web" { policy = "write" } key "motd" { policy = "read" }"#;

/// Server in the mode `all`, and an agent whose token may write only its node.
struct Site {
    server: Server,
    root: String,
    agent: Agent,
    agents_token: String,
    local: SocketAddr,
    _data: TempDir,
}

/// Creates a token with a policy of its own, and with these further fields. Returns its secret.
async fn token(server: &Server, root: &str, name: &str, rules: &str, mut fields: Value) -> String {
    let policy = json!({"Name": name, "Rules": rules}).to_string();
    put(http(server), &format!("/v1/acl/policy?token={root}"), &policy).await;
    fields["Policies"] = json!([{"Name": name}]);
    let created = ask(http(server), &format!("PUT /v1/acl/token?token={root}"), &fields.to_string()).await;
    created.json()["SecretID"].as_str().unwrap().to_owned()
}

impl Site {
    async fn start() -> Self {
        let (data, (server, root)) = (tempfile::tempdir().unwrap(), governed_server().await);
        let agents_token =
            token(&server, &root, "host", r#"node "web7" { policy = "write" }"#, json!({})).await;
        let agent =
            agent(data.path(), "web7", http(&server), &["--token", &agents_token, "--lease", "3s"]).await;
        put(http(&server), &format!("/v1/kv/motd?token={root}"), "hello").await;
        Self { local: agent.http.unwrap(), server, root, agent, agents_token, _data: data }
    }

    async fn token(&self, name: &str, rules: &str) -> String {
        token(&self.server, &self.root, name, rules, json!({})).await
    }

    async fn delete(&self, secret: &str) {
        let own = ask(http(&self.server), &format!("GET /v1/acl/token/self?token={secret}"), "").await.json();
        let line =
            format!("DELETE /v1/acl/token/{}?token={}", own["AccessorID"].as_str().unwrap(), self.root);
        assert_eq!(ask(http(&self.server), &line, "").await.status, 200);
    }
}

async fn status(local: SocketAddr, token: &str, line: &str, body: &str) -> u16 {
    let separator = if line.contains('?') { '&' } else { '?' };
    ask(local, &format!("{line}{separator}token={token}"), body).await.status
}

/// Statuses of a registration of `web`, of a read of a key, and of a list of the host's services.
async fn use_web(local: SocketAddr, token: &str) -> [u16; 3] {
    [
        status(local, token, &format!("PUT {REGISTER}"), WEB).await,
        status(local, token, "GET /v1/kv/motd?stale", "").await,
        status(local, token, "GET /v1/agent/services", "").await,
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_success_gives_no_right_and_a_denial_takes_only_its_own() {
    let site = Site::start().await;
    let (local, register) = (site.local, format!("PUT {REGISTER}"));
    let web = site.token("web", WEB_RULES).await;
    let node = site.token("node", r#"node "web7" { policy = "write" }"#).await;
    assert_eq!(status(local, &site.root, &register, r#"{"Name": "pay"}"#).await, 200);
    assert_eq!(use_web(local, &web).await, [200; 3]);
    let end_maintenance = "PUT /v1/agent/service/maintenance/pay?enable=false";
    for (token, line, body, expected) in [
        (&web, end_maintenance, "", 403),
        (&web, "PUT /v1/agent/maintenance?enable=false", "", 403),
        (&web, &register, r#"{"Name": "web", "ID": "pay"}"#, 403),
        (&node, end_maintenance, "", 200),
    ] {
        assert_eq!(status(local, token, line, body).await, expected, "{line} {body}");
    }
    site.server.stop().await.unwrap();
    for token in [&web, &node] {
        assert_eq!(status(local, token, "PUT /v1/agent/service/deregister/pay", "").await, 500);
    }
    assert_eq!(status(local, &web, "PUT /v1/agent/maintenance?enable=true", "").await, 500);
    assert_eq!(use_web(local, &web).await, [200; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_token_takes_all_however_the_agent_learns_of_it() {
    let site = Site::start().await;
    let (local, mut ended) = (site.local, Vec::new());
    for line in ["PUT /v1/kv/other", "GET /v1/session/list", "GET /v1/snapshot", "GET /v1/acl/token/self"] {
        let token = site.token(&format!("web{}", ended.len()), WEB_RULES).await;
        assert_eq!(use_web(local, &token).await, [200; 3]);
        site.delete(&token).await;
        assert_eq!(status(local, &token, line, "").await, 403, "{line}");
        ended.push((line, token));
    }
    let brief = token(&site.server, &site.root, "brief", WEB_RULES, json!({"ExpirationTTL": "4s"})).await;
    assert_eq!(use_web(local, &brief).await, [200; 3]);
    site.server.stop().await.unwrap();
    read_until(local, &format!("/v1/kv/motd?stale&token={brief}"), |answer| answer.status == 500).await;
    for (line, token) in ended.into_iter().chain([("expired", brief)]) {
        assert_eq!(use_web(local, &token).await, [500; 3], "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_host_keeps_no_change_for_later() {
    let site = Site::start().await;
    let (local, web) = (site.local, site.token("web", WEB_RULES).await);
    let checked = r#"{"Name": "web", "Check": {"TTL": "1h"}}"#;
    assert_eq!(status(local, &web, &format!("PUT {REGISTER}"), checked).await, 200);
    assert_eq!(status(local, &site.root, "PUT /v1/agent/reload", "").await, 200);
    site.delete(&site.agents_token).await;
    read_until(local, "/readyz", |_| site.agent.is_refused()).await;
    let root = site.root.clone();
    let changes = async || {
        for (token, call, body) in [
            (&web, "service/register", WEB),
            (&web, "check/pass/service:web", ""),
            (&web, "service/deregister/web", ""),
            (&root, "reload", ""),
        ] {
            assert_eq!(status(local, token, &format!("PUT /v1/agent/{call}"), body).await, 403, "{call}");
        }
    };
    changes().await;
    site.server.stop().await.unwrap();
    read_until(local, &format!("/v1/agent/services?token={web}"), |answer| {
        answer.header("x-consul-knownleader") == Some("false")
    })
    .await;
    changes().await;
}
