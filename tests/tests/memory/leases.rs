//! A lease of each dialect, renewed at every server throughout a run. A further session is renewed only
//! through the agent, which also holds the lease of its host.

use std::time::Duration;

use serde_json::{Value, json};
use spine_etcd_proto::etcdserverpb as etcd;
use spine_tests::wait;
use tokio::{task::JoinSet, time::sleep};

use crate::{
    routes::Port,
    site::{Ports, Site},
    wire::{ANSWER_WITHIN, Request, in_time},
};

pub(crate) const NATIVE_LEASE: &str = "1ea5e000-0000-4000-8000-00000000000a";
pub(crate) const ETCD_LEASE: i64 = 10;
const TTL_SECONDS: u64 = 20;
/// Time to live of the leases that depend on the agent, which may first wait for a server that was killed.
pub(crate) const AGENT_TTL_SECONDS: u64 = 60;
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Dropping it ends the renewals.
pub(crate) struct Leases {
    session: String,
    agent_session: String,
    _renewals: JoinSet<()>,
}

/// Creates the leases, and begins to renew them.
pub(crate) fn grant(site: &mut Site) {
    site.journal.begin_activity("the grant of leases");
    // After a restore, the agent may have to register again.
    wait::until_true("the agent holds the lease of its host", ANSWER_WITHIN, || host_lease_lives(site));
    let [session, agent_session] = [TTL_SECONDS, AGENT_TTL_SECONDS].map(|ttl| create_session(site, ttl));
    let native = json!({"id": NATIVE_LEASE, "ttl_ms": 1_000 * TTL_SECONDS});
    site.ask(Port::Grpc, &Request::json("spine.v1.Lease/Grant", native)).must("a new lease");
    let of_etcd = json!({"ID": ETCD_LEASE, "TTL": TTL_SECONDS});
    site.ask(Port::Etcd, &Request::json("etcdserverpb.Lease/LeaseGrant", of_etcd))
        .must("a new lease of etcd");

    let mut tasks = JoinSet::new();
    site.run(async {
        let mut keep_renewing = |kind: &'static str, at: &Ports, port: Port, request: Request| {
            let (at, journal) = (at.clone(), site.journal.clone());
            tasks.spawn(async move {
                loop {
                    sleep(RENEW_EVERY).await;
                    let answer = in_time(request.fetch(at.address(port))).await;
                    if answer.is_over_limit() {
                        journal.fail(format!("{} refuses to renew {kind}: {answer}", at.name));
                    }
                }
            });
        };
        for (kind, port, request) in renewals(&session) {
            for server in site.servers() {
                keep_renewing(kind, server, port, request.clone());
            }
        }
        keep_renewing("its session", &site.agent, Port::Http, session_renewal(&agent_session));
    });
    site.leases = Some(Leases { session, agent_session, _renewals: tasks });
}

fn create_session(site: &Site, ttl_seconds: u64) -> String {
    // A session ends with its node, and a server is replaced.
    let body = json!({"Node": "agent", "TTL": format!("{ttl_seconds}s"), "NodeChecks": []}).to_string();
    let created =
        site.ask(Port::Http, &Request::http("PUT", "/v1/session/create", body)).must("a new session");
    serde_json::from_slice::<Value>(&created.body).unwrap()["ID"].as_str().unwrap().to_owned()
}

fn session_renewal(session: &str) -> Request {
    Request::http("PUT", &format!("/v1/session/renew/{session}"), "")
}

fn host_lease_lives(site: &Site) -> bool {
    let answer = site.ask(Port::Http, &Request::get("/v1/health/node/agent")).must("a read of checks");
    let checks: Vec<Value> = serde_json::from_slice(&answer.body).unwrap();
    checks.iter().any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing")
}

fn renewals(session: &str) -> [(&'static str, Port, Request); 3] {
    let mut keep_alive = Request::json("etcdserverpb.Lease/LeaseKeepAlive", json!({"ID": ETCD_LEASE}));
    if let Request::Grpc { stays_open, .. } = &mut keep_alive {
        *stays_open = false;
    }
    [
        ("the session", Port::Http, session_renewal(session)),
        ("the native lease", Port::Grpc, Request::json("spine.v1.Lease/Renew", json!({"id": NATIVE_LEASE}))),
        ("etcd's lease", Port::Etcd, keep_alive),
    ]
}

/// Checks that the leases live.
pub(crate) fn verify(site: &Site) {
    site.journal.begin_activity("");
    let leases = site.leases.as_ref().unwrap();
    if !host_lease_lives(site) {
        site.journal.fail("the lease of the agent's host has ended");
    }
    let answer = site.run(session_renewal(&leases.agent_session).insist(&[site.agent.http]));
    if !answer.is_success() {
        site.journal.fail(format!("a session was renewed through the agent, and now gets {answer}"));
    }
    for (kind, port, request) in renewals(&leases.session) {
        let answer = site.ask(port, &request);
        if !answer.is_success() {
            site.journal.fail(format!("{kind} was renewed all along, and now gets {answer}"));
        } else if port == Port::Etcd
            && !answer.messages().any(|lease: etcd::LeaseKeepAliveResponse| lease.ttl > 0)
        {
            site.journal.fail(format!("{kind} was renewed all along, and has ended"));
        }
    }
}
