//! `/v1/agent/self`, `members` and `version`: this server and its cluster in Consul's format.

use std::{borrow::Cow, collections::BTreeMap};

use serde::Serialize;
use serde_json::json;
use spine_core::{
    Dialect, MemberStatus, MemberView, Members, NodeName, NodeServices,
    access::{Access, Mode, Need, Resource},
};
use spine_registry::{
    read::Read,
    registry::{Consistency, Context, NodeStatus, Role},
};

use super::listeners::Listeners;
use crate::{
    CONSUL_VERSION, HOST,
    call::{Call, HandlerResult},
    error::Failure,
    forbidden,
    params::Params,
};

/// Parts of the description that public discovery doesn't show.
const SETTINGS: [&str; 2] = ["DebugConfig", "Stats"];

/// Describes this server. Clients depend on `Config.Version`, so it is the supported Consul release.
///
/// A client of a host agent learns the host's name from a header, also if it may not read the rest. A sidecar
/// needs it, and has only the rights of its service. The refusal's text names it, too.
pub(crate) async fn itself(call: Call) -> HandlerResult {
    let Some(host) = call.headers.get(HOST).cloned() else {
        return describe(&call).await;
    };
    let reply = describe(&call).await;
    let reply = reply.unwrap_or_else(|failure| forbidden::explained(failure, call.registry()).reply());
    Ok(reply.with(HOST, host))
}

async fn describe(call: &Call) -> HandlerResult {
    let node = call.node()?;
    let view = call.registry().newest_view(&call.context(Consistency::Stale));
    let need = |resource| Need::named(Access::Read, resource, node.as_str());
    let is_public = !view.has_right(&need(Resource::Agent)) && view.is_public(&need(Resource::Node));
    if !is_public && view.access_settings().mode == Mode::All {
        call.require_agent(&node)?;
    }
    let members = call.query_local(&Members).await?;
    let mut wire = match call.host()? {
        Some(host) => itself_as_host(call, &host, members.len()).await?,
        None => itself_as_server(call, &members)?,
    };
    if is_public && let Some(fields) = wire.as_object_mut() {
        fields.retain(|name, _| !SETTINGS.contains(&name.as_str()));
    }
    Ok(call.json(&wire))
}

fn itself_as_server(call: &Call, members: &[MemberView]) -> Result<serde_json::Value, Failure> {
    let status = call.registry().status();
    let name = &call.settings().node;
    let own = members.iter().find(|view| view.member.name == *name);
    // The right to read the agent covers the metadata of its node.
    let view = call.registry().newest_view(&Context::new(Dialect::Internal));
    let node = view.ask(&NodeServices { node: name.as_str().into() })?.value;
    let meta = node.map_or_default(|found| found.node.definition.meta.clone());
    let mut wire = description(name, own, call.datacenter(), &call.settings().version);
    wire["Stats"] = stats(&status, members);
    wire["Meta"] = json!(meta);
    Ok(call.settings().host.listeners().add_to(wire))
}

/// Part of a server's description that follows from its row among the members.
pub(super) fn description(
    name: &NodeName,
    own: Option<&MemberView>,
    datacenter: &str,
    version: &str,
) -> serde_json::Value {
    let advertised = own.map_or("", |view| &view.member.peer_address);
    json!({
        "Config": {
            "Datacenter": datacenter,
            "PrimaryDatacenter": datacenter,
            "NodeName": name.as_str(),
            "NodeID": own.map_or("", |view| &view.member.node_uuid),
            "Revision": "",
            "Server": true,
            "Version": CONSUL_VERSION,
            "BuildDate": BUILD_DATE,
            "SpineVersion": version,
        },
        "DebugConfig": {
            "Datacenter": datacenter,
            "NodeName": name.as_str(),
            "ServerMode": true,
            "SerfAdvertiseAddrLAN": format!("tcp://{advertised}"),
            "SerfAdvertiseAddrWAN": format!("tcp://{advertised}"),
            "HTTPSAddrs": own.and_then(|view| view.addresses.get("https")).iter().map(|at| format!("tcp://{at}")).collect::<Vec<_>>(),
            "HTTPAddrs": own.iter().map(|view| format!("tcp://{}", view.member.http_address)).collect::<Vec<_>>(),
        },
        "Coord": null,
        "Member": own.map(|view| MemberWire::of(view, datacenter)),
    })
}

/// Describes the host whose agent sent the request.
async fn itself_as_host(call: &Call, host: &NodeName, servers: usize) -> Result<serde_json::Value, Failure> {
    let query = NodeServices { node: host.as_str().into() };
    let found = call.query_local(&query).await?;
    let node = found.map(|found| found.node);
    let (id, address) =
        node.as_ref().map_or(("", ""), |node| (&*node.definition.id, &*node.definition.address));
    let member = node.as_ref().map(|_| MemberWire::of_host(host, (id, address), call.datacenter()));
    let wire = json!({
        "Config": {
            "Datacenter": call.datacenter(),
            "PrimaryDatacenter": call.datacenter(),
            "NodeName": host.as_str(),
            "NodeID": id,
            "Revision": "",
            "Server": false,
            "Version": CONSUL_VERSION,
            "BuildDate": BUILD_DATE,
            "SpineVersion": &*call.settings().version,
        },
        "DebugConfig": {
            "Datacenter": call.datacenter(),
            "NodeName": host.as_str(),
            "ServerMode": false,
            "SerfAdvertiseAddrLAN": format!("tcp://{address}"),
        },
        "Coord": null,
        "Member": member,
        "Stats": { "consul": { "server": "false", "known_servers": servers.to_string() } },
        "Meta": node.as_ref().map(|node| &node.definition.meta),
    });
    Ok(Listeners::of_host(call).add_to(wire))
}

/// Fixed build date. Real dates would make builds irreproducible.
const BUILD_DATE: &str = "1970-01-01T00:00:01Z";

fn stats(status: &NodeStatus, servers: &[MemberView]) -> serde_json::Value {
    let leads = |view: &&MemberView| Some(&view.member.name) == status.leader.as_ref();
    let leader = servers.iter().find(leads);
    let state = match status.role {
        Role::Leader => "Leader",
        Role::Follower => "Follower",
        Role::Candidate => "Candidate",
        Role::Learner => "Learner",
    };
    json!({
        "agent": { "ready": status.ready.to_string() },
        "consul": {
            "server": "true",
            "leader": (status.role == Role::Leader).to_string(),
            "leader_addr": leader.map_or("", |view| &view.member.peer_address),
            "known_servers": servers.len().to_string(),
        },
        "raft": {
            "state": state,
            "term": status.term.to_string(),
            "last_log_index": status.last_log.to_string(),
            "commit_index": status.committed.to_string(),
            "applied_index": status.applied.to_string(),
        },
    })
}

/// Server of the cluster.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct MemberWire<'a> {
    name: Cow<'a, str>,
    addr: &'a str,
    port: u16,
    tags: BTreeMap<&'static str, String>,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

/// Serf's number for a status.
fn serf_status(status: MemberStatus) -> u8 {
    match status {
        MemberStatus::Alive => 1,
        MemberStatus::Failed => 4,
    }
}

impl<'a> MemberWire<'a> {
    /// Host with an agent. It has no port for other agents.
    fn of_host(name: &'a NodeName, (id, address): (&str, &'a str), datacenter: &str) -> Self {
        let tags = [
            ("role", "node".to_owned()),
            ("dc", datacenter.to_owned()),
            ("id", id.to_owned()),
            ("segment", String::new()),
            ("build", format!("{CONSUL_VERSION}:")),
        ];
        Self {
            name: name.as_str().into(),
            addr: address,
            port: 0,
            tags: tags.into(),
            status: serf_status(MemberStatus::Alive),
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }

    fn of(view: &'a MemberView, datacenter: &str) -> Self {
        let member = &view.member;
        let port = member.peer_address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
        let tags = [
            ("role", "consul".to_owned()),
            ("dc", datacenter.to_owned()),
            ("id", member.node_uuid.to_string()),
            ("port", port.to_string()),
            ("segment", String::new()),
            ("build", format!("{CONSUL_VERSION}:")),
            ("vsn", "2".to_owned()),
            ("raft_vsn", "3".to_owned()),
            ("spine_version", member.version.to_string()),
        ];
        Self {
            name: member.name.as_str().into(),
            addr: &member.host,
            port,
            tags: tags.into(),
            status: serf_status(view.liveness.status),
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }
}

/// Lists the servers of the cluster.
pub(crate) async fn members(call: Call) -> HandlerResult {
    let members = call.query_local(&Members).await?;
    Ok(call.json(&listed(&members, call.datacenter(), &call.params)?))
}

/// Servers as a request lists them. With `?wan`, their names end with the datacenter.
pub(super) fn listed<'a>(
    members: &'a [MemberView],
    datacenter: &str,
    params: &Params,
) -> Result<Vec<MemberWire<'a>>, Failure> {
    let mut wire: Vec<_> = members.iter().map(|view| MemberWire::of(view, datacenter)).collect();
    if params.switch("wan")?.unwrap_or(false) {
        for member in &mut wire {
            member.name = format!("{}.{datacenter}", member.name).into();
        }
    }
    Ok(wire)
}

/// Returns the release.
pub(crate) async fn version(call: Call) -> HandlerResult {
    let wire = json!({
        "SHA": "",
        "BuildDate": BUILD_DATE,
        "HumanVersion": CONSUL_VERSION,
        "FIPS": "",
        "SpineVersion": &*call.settings().version,
    });
    Ok(call.json(&wire))
}
