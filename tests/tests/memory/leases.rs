//! A lease of each dialect, renewed at every server throughout a run.

use std::time::Duration;

use serde_json::{Value, json};
use spine_etcd_proto::etcdserverpb as etcd;
use tokio::{task::JoinSet, time::sleep};

use crate::{
    routes::Port,
    site::Site,
    wire::{Request, in_time},
};

pub(crate) const NATIVE_LEASE: &str = "1ea5e000-0000-4000-8000-00000000000a";
pub(crate) const ETCD_LEASE: i64 = 10;
const TTL_SECONDS: u64 = 20;
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Dropping it ends the renewals.
pub(crate) struct Leases {
    session: String,
    _renewals: JoinSet<()>,
}

/// Creates the leases, and begins to renew them.
pub(crate) fn grant(site: &mut Site) {
    site.journal.begin_activity("the grant of leases");
    let body = json!({"TTL": format!("{TTL_SECONDS}s"), "NodeChecks": []}).to_string();
    let created =
        site.ask(Port::Http, &Request::http("PUT", "/v1/session/create", body)).must("a new session");
    let session = serde_json::from_slice::<Value>(&created.body).unwrap()["ID"].as_str().unwrap().to_owned();
    let native = json!({"id": NATIVE_LEASE, "ttl_ms": 1_000 * TTL_SECONDS});
    site.ask(Port::Grpc, &Request::json("spine.v1.Lease/Grant", native)).must("a new lease");
    let of_etcd = json!({"ID": ETCD_LEASE, "TTL": TTL_SECONDS});
    site.ask(Port::Etcd, &Request::json("etcdserverpb.Lease/LeaseGrant", of_etcd))
        .must("a new lease of etcd");

    let mut tasks = JoinSet::new();
    site.run(async {
        for (kind, port, request) in renewals(&session) {
            for server in site.servers() {
                let (server, request, journal) = (server.clone(), request.clone(), site.journal.clone());
                tasks.spawn(async move {
                    loop {
                        sleep(RENEW_EVERY).await;
                        let answer = in_time(request.fetch(server.address(port))).await;
                        if answer.is_over_limit() {
                            journal.fail(format!("{} refuses to renew {kind}: {answer}", server.name));
                        }
                    }
                });
            }
        }
    });
    site.leases = Some(Leases { session, _renewals: tasks });
}

fn renewals(session: &str) -> [(&'static str, Port, Request); 3] {
    let mut keep_alive = Request::json("etcdserverpb.Lease/LeaseKeepAlive", json!({"ID": ETCD_LEASE}));
    if let Request::Grpc { stays_open, .. } = &mut keep_alive {
        *stays_open = false;
    }
    [
        ("the session", Port::Http, Request::http("PUT", &format!("/v1/session/renew/{session}"), "")),
        ("the native lease", Port::Grpc, Request::json("spine.v1.Lease/Renew", json!({"id": NATIVE_LEASE}))),
        ("etcd's lease", Port::Etcd, keep_alive),
    ]
}

/// Checks that the leases live.
pub(crate) fn verify(site: &Site) {
    site.journal.begin_activity("");
    for (kind, port, request) in renewals(&site.leases.as_ref().unwrap().session) {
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
