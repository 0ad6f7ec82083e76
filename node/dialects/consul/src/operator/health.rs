//! Health of the servers, as their leader sees it.

use std::collections::BTreeMap;

use http::StatusCode;
use serde::Serialize;
use serde_json::json;
use spine_core::{MemberStatus, MemberView, Members};
use spine_registry::registry::{Consistency, ServerReport, ServersReport};

use crate::{
    CONSUL_VERSION,
    call::{Call, HandlerResult},
    duration::GoDuration,
    error::Failure,
    moment,
};

/// Reports whether all servers are healthy. The status is 429 if one isn't.
pub(crate) async fn health(call: Call) -> HandlerResult {
    let cluster = ClusterHealth::of(&call).await?;
    let servers: Vec<_> = cluster.servers().map(HealthWire::of).collect();
    let wire = json!({
        "Healthy": cluster.is_healthy(),
        "FailureTolerance": cluster.failure_tolerance(),
        "Servers": servers,
    });
    let status = if cluster.is_healthy() { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS };
    Ok(call.json_with(status, &wire))
}

/// Reports the same by server id.
pub(crate) async fn state(call: Call) -> HandlerResult {
    let cluster = ClusterHealth::of(&call).await?;
    let servers: BTreeMap<_, _> =
        cluster.servers().map(|server| (&*server.report.uuid, StateWire::of(server))).collect();
    let ids = |fits: fn(&ServerReport) -> bool| {
        let servers = cluster.report.servers.iter();
        let ids = servers.filter(|server| fits(server)).map(|server| &*server.uuid);
        ids.collect::<Vec<_>>()
    };
    let tolerance = cluster.failure_tolerance();
    let wire = json!({
        "Healthy": cluster.is_healthy(),
        "FailureTolerance": tolerance,
        "OptimisticFailureTolerance": tolerance,
        "Servers": servers,
        "Leader": ids(|server| server.leads).first().copied().unwrap_or_default(),
        "Voters": ids(|server| server.votes),
    });
    Ok(call.json(&wire))
}

/// Servers with their health, and with what the catalog knows about them.
struct ClusterHealth {
    report: ServersReport,
    members: Vec<MemberView>,
}

/// One of these servers.
#[derive(Clone, Copy)]
struct ServerHealth<'a> {
    report: &'a ServerReport,
    term: u64,
    member: Option<&'a MemberView>,
}

impl ClusterHealth {
    async fn of(call: &Call) -> Result<Self, Failure> {
        Ok(Self {
            report: call.servers(Consistency::Linearizable).await?,
            members: call.query_local(&Members).await?,
        })
    }

    fn servers(&self) -> impl Iterator<Item = ServerHealth<'_>> {
        self.report.servers.iter().map(|report| ServerHealth {
            report,
            term: self.report.term,
            member: self.members.iter().find(|view| view.member.id == report.id),
        })
    }

    fn is_healthy(&self) -> bool {
        self.report.servers.iter().all(|server| server.healthy)
    }

    /// Number of healthy voters that may fail before there is no majority.
    fn failure_tolerance(&self) -> usize {
        let voters = || self.report.servers.iter().filter(|server| server.votes);
        let quorum = voters().count() / 2 + 1;
        voters().filter(|server| server.healthy).count().saturating_sub(quorum)
    }
}

impl ServerHealth<'_> {
    /// Status in the words of Serf.
    fn status(&self) -> &'static str {
        match self.member.map(|view| view.liveness.status) {
            Some(MemberStatus::Alive) => "alive",
            Some(MemberStatus::Failed) => "failed",
            None => "none",
        }
    }

    fn last_contact(&self) -> Option<String> {
        let nanos = self.report.last_contact?.as_nanos();
        Some(GoDuration(i64::try_from(nanos).unwrap_or(i64::MAX)).to_string())
    }

    /// Term of the last entry. A server that answers this leader has entries of its term.
    fn last_term(&self) -> u64 {
        let answers = self.report.leads || self.report.last_contact.is_some();
        if answers { self.term } else { 0 }
    }

    fn stable_since(&self) -> String {
        self.report.since.map_or_else(|| moment::ZERO.to_owned(), moment::rfc3339)
    }
}

/// Server in `autopilot/health`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    address: &'a str,
    serf_status: &'static str,
    version: &'static str,
    leader: bool,
    last_contact: Option<String>,
    last_term: u64,
    last_index: u64,
    healthy: bool,
    voter: bool,
    stable_since: String,
}

impl<'a> HealthWire<'a> {
    fn of(server: ServerHealth<'a>) -> Self {
        Self {
            id: &server.report.uuid,
            name: &server.report.name,
            address: &server.report.peer_address,
            serf_status: server.status(),
            version: CONSUL_VERSION,
            leader: server.report.leads,
            last_contact: server.last_contact(),
            last_term: server.last_term(),
            last_index: server.report.last_log.unwrap_or(0),
            healthy: server.report.healthy,
            voter: server.report.votes,
            stable_since: server.stable_since(),
        }
    }
}

/// Server in `autopilot/state`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct StateWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    address: &'a str,
    node_status: &'static str,
    version: &'static str,
    last_contact: Option<String>,
    last_term: u64,
    last_index: u64,
    healthy: bool,
    stable_since: String,
    status: &'static str,
    meta: BTreeMap<&'static str, &'a str>,
    node_type: &'static str,
}

impl<'a> StateWire<'a> {
    fn of(server: ServerHealth<'a>) -> Self {
        let report = server.report;
        let version = server.member.map(|view| ("spine_version", &*view.member.version));
        Self {
            id: &report.uuid,
            name: &report.name,
            address: &report.peer_address,
            node_status: server.status(),
            version: CONSUL_VERSION,
            last_contact: server.last_contact(),
            last_term: server.last_term(),
            last_index: report.last_log.unwrap_or(0),
            healthy: report.healthy,
            stable_since: server.stable_since(),
            status: match (report.leads, report.votes) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) => "non-voter",
            },
            meta: version.into_iter().collect(),
            node_type: "voter",
        }
    }
}
