//! The commands that somebody on call runs, and what they agree on.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::fs;

use spine_fixtures::cluster::own_host;
use spine_testbed::{
    http::{self, Request},
    wait,
};

use crate::support::user::{PATIENCE, Server, User};

/// Founder of a cluster, and a member of the team `photo`. The gateway and `portal` call `photo`.
fn shop() -> (User, User, Server) {
    let (founder, member) = (User::new(), User::new());
    let server = founder.founds();
    founder.succeeds("team write photo --service photo");
    let invitation = founder.succeeds("invite operator --name bob --team photo").out;
    member.succeeds(&format!("context add prod {}", invitation.trim_end()));
    let sidecar = |name: &str, upstreams: &str| {
        let proxy = format!(
            r#"{{"DestinationServiceName": "{name}", "DestinationServiceID": "{name}", "Upstreams": [{upstreams}]}}"#
        );
        format!(
            r#""Service": "{name}-sidecar-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": {proxy}"#
        )
    };
    let services = [
        r#""Service": "photo", "Port": 80"#.to_owned(),
        r#""Service": "portal", "Port": 80"#.to_owned(),
        sidecar("photo", ""),
        sidecar("portal", r#"{"DestinationName": "photo", "LocalBindPort": 9000}"#),
    ];
    founder.succeeds("token write --policy global-management --out token");
    let token = fs::read_to_string(founder.file("token")).unwrap();
    let put = |path, body: &str| {
        let (server, token) = ((server.host, 8500).into(), Some(token.trim()));
        let request = Request { server, method: "PUT", path, token, body: body.as_bytes() };
        let response = request.send(http::connect(server, PATIENCE).unwrap()).unwrap();
        assert!(response.is_success(), "{}", response.text());
    };
    for service in services {
        put(
            "/v1/catalog/register",
            &format!(r#"{{"Node": "host", "Address": "10.0.0.1", "Service": {{{service}}}}}"#),
        );
    }
    let listeners = r#"[{"Port": 80, "Services": [{"Name": "photo"}]}]"#;
    put(
        "/v1/config",
        &format!(r#"{{"Kind": "ingress-gateway", "Name": "gateway", "Listeners": {listeners}}}"#),
    );
    member.succeeds("intention write * photo --allow");
    (founder, member, server)
}

#[test]
fn all_commands_name_a_denied_call() {
    let (founder, member, server) = shop();
    let healthy = member.succeeds("overview").out;
    assert!(
        healthy.contains("no check of your team's services") && !healthy.contains("unknown"),
        "{healthy}"
    );

    let warned = member.succeeds("intention write gateway photo --deny").err;
    assert!(
        warned.contains("the gateway gateway has a route to photo, and its calls will be denied"),
        "{warned}"
    );
    let (cause, remedy) =
        ("the intentions deny its calls to photo", "spine intention write gateway photo --allow");
    for (user, line) in [
        (&member, "overview"),
        (&member, "overview photo"),
        (&member, "service list"),
        (&member, "connect status"),
        (&founder, "overview"),
        (&founder, "doctor"),
    ] {
        let said = user.run(line);
        let text = said.out + &said.err;
        assert!(["degraded", cause, remedy].iter().all(|part| text.contains(part)), "{line}: {text}");
    }
    assert!(member.succeeds("overview photo").out.contains("gateway (denied), portal"));
    let metrics = http::get((server.host, 8500).into(), "/metrics", PATIENCE).unwrap();
    assert!(metrics.text().contains(r#"spine_findings{subject="services"} 1.0"#), "{}", metrics.text());
    member.fails("overview phot", 3, "no instance");
    member.fails("overview phot", 3, "did you mean photo?");
    assert!(member.run("intention write photo portal --allow").err.contains("operator bob"));
    assert!(member.run("kv put portal/x 1").err.contains("operator bob"));

    member.succeeds(remedy.trim_start_matches("spine "));
    assert!(member.succeeds("overview photo").out.contains("no problem is known"));
}

#[test]
fn a_team_sees_no_problem_that_does_not_concern_it() {
    let (founder, member, _server) = shop();
    founder.succeeds("service update portal --node host --weight 0");
    assert!(founder.succeeds("overview").out.contains("have the weight 0"));
    let shown = member.succeeds("overview").out;
    assert!(shown.contains("no check of your team's services") && !shown.contains("portal"), "{shown}");
    member.succeeds("service update photo --node host --weight 0");
    assert!(
        member
            .succeeds("overview")
            .out
            .contains("to mend photo: spine service update photo --node=host --weight=1")
    );
}

#[test]
fn one_command_retires_a_host() {
    let (founder, machine, host) = (User::new(), User::new(), own_host());
    let _server = founder.founds();
    let invitation = founder.succeeds("invite host").out;
    let ports = format!("--http-addr {host}:8500 --grpc-addr off --dns-addr off --advertise-addr {host}");
    let agent = machine
        .start(host, &format!("agent --join={} --name web7 --data-dir data {ports}", invitation.trim()));
    assert!(wait::until_true(PATIENCE, || founder.succeeds("nodes").out.contains("web7")));
    drop(agent);

    founder.fails("nodes remove n1", 2, "spine members remove n1");
    founder.fails("nodes remove web8", 3, "no node");
    assert_eq!(founder.succeeds("nodes remove web7").out, "web7 is removed, and its identity has ended\n");
    assert!(!founder.succeeds("nodes list").out.contains("web7"));
    let identities = founder.succeeds("identity list").out;
    assert!(
        identities.lines().filter(|row| row.contains("web7")).all(|row| row.contains("revoked")),
        "{identities}"
    );
}
