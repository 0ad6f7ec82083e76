//! Both tutorials on the host, as they are printed. Their scripts send no credential, so the agent has a grant
//! as its default token.

use spine_tests::{
    namespace,
    tutorial::{BACKBONE, InstalledPrograms, ReaderSession, SPINE, scenarios},
};

use crate::site::{HOST, LAPTOP, Site};

/// Services of the tutorials.
const SERVICES: [&str; 5] = ["notify-svc", "email-svc", "identity", "photo", "literal"];

#[test]
fn both_run_in_the_mode_writes() {
    both("tutorials::both_run_in_the_mode_writes", "writes");
}

#[test]
fn both_run_in_the_mode_all() {
    both("tutorials::both_run_in_the_mode_all", "all");
}

#[test]
fn an_upgrade_has_no_outage_in_the_mode_all() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("tutorials::an_upgrade_has_no_outage_in_the_mode_all", || {
        let session = ReaderSession::open(&programs, SPINE);
        let site = site("all", &session);
        scenarios::upgrade(&session);
        site.assert_no_plain_text();
    });
}

fn both(test: &str, mode: &str) {
    let programs = InstalledPrograms::installed();
    namespace::sealed(test, || {
        let sessions = [BACKBONE, SPINE].map(|text| ReaderSession::open(&programs, text));
        let mut site = site(mode, &sessions[0]);
        scenarios::backbone(&sessions[0]);
        scenarios::spine(&sessions[1]);

        site.until_printed(HOST, "dig +short -p 8600 @127.0.0.1 web7.node.consul", "10.0.0.7");
        assert!(site.must(LAPTOP, "spine service list identity").contains(HOST));
        let other =
            site.must(HOST, r#"curl -X PUT localhost:8500/v1/agent/service/register -d '{"Name":"tax"}'"#);
        assert!(other.contains("lacks permission 'service:write' on \"tax\""), "{other}");
        // Calls of gRPC get no default token.
        site.ends_with(if mode == "all" { 4 } else { 0 }, HOST, "spine kv get services/identity");
        site.assert_no_plain_text();
    });
}

fn site(mode: &str, session: &ReaderSession) -> Site {
    namespace::hosts(&["sys"], session.place());
    let mut site = Site::with_servers(mode, "");
    let services = SERVICES.map(|name| format!("--write service:{name}")).join(" ");
    let grant = site.grant(&format!("{services} --write key:services/ --read 'node:*'"));
    let invitation = site.invite(LAPTOP, "host", "");
    site.must(HOST, &format!("export SPINE_AGENT_DEFAULT_TOKEN={grant} SPINE_INVITATION={invitation}"));
    site.start_agent("");
    site
}
