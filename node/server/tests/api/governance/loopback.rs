//! Checks that would make a server probe its own loopback interface.

use std::net::SocketAddr;

use axum::{body::Body, extract::ConnectInfo};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_core::{
    CheckId, CheckKey, Command, Member, NodeName, RULES_KNOWN,
    access::{Access, Mode, Resource},
};
use spine_fixtures::governed::Governed;
use spine_registry::Registry;
use tower::ServiceExt;

const ELSEWHERE: &str = "10.0.0.7:4000";

/// Starts a registry whose server is at 10.0.0.1, with the token `shop` for the service of that name.
async fn start(mode: Mode) -> Governed {
    let governed = Governed::start(mode, false).await;
    let member = Member {
        name: NodeName::parse("n1").unwrap(),
        id: 1,
        node_uuid: "00000000-0000-0000-0000-000000000001".into(),
        host: "10.0.0.1".into(),
        peer_address: "10.0.0.1:8300".into(),
        http_address: "".into(),
        grpc_address: "".into(),
        version: "0.8.0".into(),
        rules: RULES_KNOWN,
    };
    governed.apply(Command::MemberUp(member)).await;
    governed.catalog_token("shop", &[(Access::Write, Resource::Service, "shop")]).await;
    governed
}

/// Registers the service `shop` with a check, for a client at the address `peer`.
async fn register(governed: &Governed, peer: &str, token: &str, mut check: Value) -> (StatusCode, String) {
    check["Interval"] = "10s".into();
    let request = Request::put("/v1/agent/service/register")
        .header("x-consul-token", token)
        .extension(ConnectInfo(peer.parse::<SocketAddr>().unwrap()))
        .body(Body::from(json!({"Name": "shop", "Port": 80, "Check": check}).to_string()));
    let response = governed.router.clone().oneshot(request.unwrap()).await.unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

fn is_remote(governed: &Governed) -> bool {
    let key = CheckKey { node: NodeName::parse("n1").unwrap(), id: CheckId::parse("service:shop").unwrap() };
    governed.local.hub().newest().health().check(&key).unwrap().details.is_remote
}

#[tokio::test]
async fn only_a_client_on_a_servers_machine_registers_a_check_of_the_loopback_interface() {
    let (governed, open) = (start(Mode::Writes).await, start(Mode::Open).await);
    for check in [
        json!({"HTTP": "http://127.0.0.1:9100/metrics"}),
        json!({"HTTP": "http://user:secret@LocalHost:9100"}),
        json!({"HTTP": "http://:9100/"}),
        json!({"TCP": "[::1]:9100"}),
        json!({"GRPC": "0.0.0.0:9100"}),
    ] {
        let (status, text) = register(&governed, ELSEWHERE, "shop", check.clone()).await;
        assert!(status == StatusCode::BAD_REQUEST && text.contains("loopback"), "{check}: {status} {text}");
        assert_eq!(register(&open, ELSEWHERE, "shop", check).await.0, StatusCode::OK);
    }
    for (port, peer) in (9100..).zip(["127.0.0.1:4000", "[::ffff:127.0.0.1]:4000", "10.0.0.1:4000"]) {
        let check = json!({"HTTP": format!("http://localhost:{port}/")});
        // A stranger doesn't learn whether it has guessed a stored check.
        assert_eq!(register(&governed, ELSEWHERE, "other", check.clone()).await.0, StatusCode::FORBIDDEN);
        // Once it is stored, it may be repeated from anywhere.
        for peer in [peer, ELSEWHERE] {
            assert_eq!(register(&governed, peer, "shop", check.clone()).await.0, StatusCode::OK, "{peer}");
            assert!(!is_remote(&governed), "{peer}");
        }
    }
}

#[tokio::test]
async fn any_other_check_from_another_machine_is_kept_from_the_loopback_interface() {
    for (mode, peer, expected) in [
        (Mode::Writes, ELSEWHERE, true),
        (Mode::Writes, "127.0.0.1:4000", false),
        (Mode::Open, ELSEWHERE, false),
    ] {
        let governed = start(mode).await;
        let (status, text) = register(&governed, peer, "shop", json!({"HTTP": "http://shop.test/"})).await;
        assert_eq!(status, StatusCode::OK, "{text}");
        assert_eq!(is_remote(&governed), expected, "{mode:?} {peer}");
    }
}
