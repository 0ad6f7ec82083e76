//! `/v1/spine/host`: calls of a host agent. It registers its node, keeps the lease of that node, learns which
//! checks it has to run, and reports their results.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use http::StatusCode;
use serde::Deserialize;
use spine_core::{
    AgentProof, Assignment, CheckDefinition, CheckDetails, CheckId, CheckKind, CheckUpdate, Command,
    ExistingChecks, Index, NodeChecks, NodeDefinition, NodeName, Register, Registration, Scope, Status,
    Thresholds, Ttl, UpdateSource,
    access::{Access, Need, Resource},
};

use super::sender::agents_need;
use crate::{
    body,
    call::{Call, HandlerResult},
    definition,
    duration::GoDuration,
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
};

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/spine/host" PUT register;
    "/v1/spine/host/lease" PUT renew;
    "/v1/spine/host/checks" GET checks;
    "/v1/spine/host/report" PUT report;
    "/v1/spine/host/control" PUT control;
};

/// Check that is the lease of a host, as Consul calls it.
const LEASE: &str = "serfHealth";
/// Output of that check while the agent renews it.
const ALIVE: &str = "Agent alive and reachable";
/// Time for which the node of a host stays registered after its lease has ended.
const KEPT: Ttl = Ttl::seconds(72 * 60 * 60);

/// Body of the registration of a host.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HostBody {
    id: String,
    address: String,
    nodemeta: BTreeMap<String, String>,
    lease: GoDuration,
}

/// Result of a probe that a host agent has run.
#[derive(Debug, Deserialize)]
struct ReportBody {
    check: String,
    /// Index of the check's definition.
    since: u64,
    status: String,
    output: String,
}

/// Node whose agent sends the request. Each call here authorizes the request's own credential for that node,
/// so the header needs no other proof.
fn agents_node(call: &Call) -> Result<NodeName, Failure> {
    call.named_host()?
        .ok_or_else(|| Failure::bad_request("Missing header X-Spine-Host: only host agents use this call"))
}

/// Registers a host, and begins its lease.
pub(crate) async fn register(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    let body: HostBody = body::decode(&call.body)?;
    let lease = body.lease.ttl();
    let lease =
        lease.ok_or_else(|| Failure::bad_request("Missing Lease: the time to live of the host's lease"))?;
    if body.address.is_empty() {
        return Err(Failure::bad_request("Missing Address of the host"));
    }
    let register = Register {
        node,
        node_update: Some(definition(body)),
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    let mut details = CheckDetails::default();
    details.host_lease = true;
    let check = lease_check(lease, call.offered_proof())?;
    let registration = Registration::from(register).with_checks([(check, details)]);
    call.register(registration).await?;
    Ok(Reply::empty(StatusCode::OK))
}

fn definition(body: HostBody) -> NodeDefinition {
    let address: Arc<str> = body.address.into();
    let by_version: &[&str] = match address.parse() {
        Ok(IpAddr::V4(_)) => &["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => &["lan_ipv6", "wan_ipv6"],
        Err(_) => &[],
    };
    let tags = ["lan", "wan"].iter().chain(by_version);
    NodeDefinition {
        id: body.id.into(),
        tagged_addresses: tags.map(|tag| (Arc::from(*tag), address.clone())).collect(),
        address,
        meta: definition::text_map(body.nodemeta),
    }
}

fn lease_check(lease: Ttl, proof: AgentProof) -> Result<CheckDefinition, Failure> {
    Ok(CheckDefinition {
        id: CheckId::parse(LEASE)?,
        name: "Serf Health Status".into(),
        notes: proof.notes().into(),
        service: None,
        status: Some(Status::Passing),
        output: ALIVE.into(),
        kind: CheckKind::Ttl(lease),
        deregister_after: Some(KEPT),
        thresholds: Thresholds::default(),
    })
}

/// Renews the lease of a host. If the host isn't registered any more, the error is that of an unknown check.
/// Agents of every release register their host again at once after that error. So it also serves to store
/// another proof.
pub(crate) async fn renew(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    let update = CheckUpdate {
        node: node.clone(),
        check: CheckId::parse(LEASE)?,
        status: Status::Passing,
        output: ALIVE.into(),
        source: UpdateSource::Service,
        scope: Scope::Node,
    };
    call.propose(Command::CheckUpdate(update)).await?;
    if call.stored_proof(&node) != Some(call.offered_proof()) {
        return Err(Failure::UnknownCheckId(LEASE.to_owned()));
    }
    Ok(Reply::empty(StatusCode::OK))
}

/// Lists the checks that the agent of a host has to run, as rows of the core. Their form is that of the
/// stored state, which never changes.
pub(crate) async fn checks(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    call.require(agents_need(&node))?;
    let found = call.query(&NodeChecks(node.clone())).await?;
    // The right may have ended during the wait. The agent then keeps the checks that it has.
    call.require(agents_need(&node))?;
    let rows: Vec<_> =
        found.value.iter().map(|view| &view.check).filter(|check| check.details.on_host).collect();
    Ok(call.json(&rows).with_all(found.headers))
}

/// Stores the result of a probe that a host agent has run.
pub(crate) async fn report(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    let body: ReportBody = body::decode(&call.body)?;
    let status = Status::parse(&body.status).ok_or(Failure::InvalidStatus(body.status))?;
    let update = CheckUpdate {
        node: node.clone(),
        check: CheckId::parse(&body.check)?,
        status,
        output: body.output.into(),
        source: UpdateSource::Probe(Assignment { member: node, since: Index(body.since) }),
        scope: Scope::Node,
    };
    call.propose(Command::CheckUpdate(update)).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Succeeds if the sender may control the agent of a host. The agent asks this before it takes a token from a
/// client, or reloads its files. It needs no valid token of its own for that, so that an operator can give it
/// one.
pub(crate) async fn control(call: Call) -> HandlerResult {
    call.require(Need::named(Access::Write, Resource::Agent, agents_node(&call)?.as_str()))?;
    Ok(Reply::empty(StatusCode::OK))
}
