//! The service `Cluster`, and the transfer of leadership.

use std::sync::Arc;

use spine_core::{
    Command, Members, Revision,
    etcd::{EtcdRejection, EtcdUpdate},
};
use spine_etcd_proto::etcdserverpb as pb;
use spine_registry::{AdminCommand, AdminOutcome, Error, Role, registry::ServerReport};
use tonic::Code;

use crate::{
    ADDRESS_NAME,
    call::{Api, Call},
    status::{self, Result},
};

/// Member with its Raft node id. A server that hasn't joined has none.
type ListedMember = (pb::Member, Option<u64>);

/// All members by id, as this server knows them.
fn listed(call: &Call) -> Vec<ListedMember> {
    let api = &call.api;
    let cluster = api.store().cluster;
    let votes = api.registry.votes();
    let texts = |urls: &[Arc<str>]| urls.iter().map(ToString::to_string).collect::<Vec<_>>();
    let scheme = if api.host.has_peer_tls() { "https" } else { "http" };
    let mut members = Vec::new();
    for view in api.own(&Members) {
        // The row of a removed server stays for a moment.
        let Some(votes) = votes.get(&view.member.id) else {
            continue;
        };
        let id = cluster.member_id(view.member.id);
        let announced = cluster.announced.get(&id).map(|announced| texts(&announced.peer_urls));
        let own = || vec![format!("{scheme}://{}", view.member.peer_address)];
        let member = pb::Member {
            id,
            name: view.member.name.to_string(),
            peer_ur_ls: announced.filter(|urls| !urls.is_empty()).unwrap_or_else(own),
            client_ur_ls: view
                .addresses
                .get(ADDRESS_NAME)
                .map(|url| client_url(call, url))
                .into_iter()
                .collect(),
            is_learner: !votes,
        };
        members.push((member, Some(view.member.id)));
    }
    for (id, announced) in cluster.announced.iter().filter(|(_, announced)| announced.node.is_none()) {
        let member = pb::Member {
            id: *id,
            peer_ur_ls: texts(&announced.peer_urls),
            is_learner: announced.is_learner,
            ..Default::default()
        };
        members.push((member, None));
    }
    members.sort_by_key(|(member, _)| member.id);
    members
}

/// A member's URL for this caller. Clients such as Patroni replace their endpoints by those of the list. While a port
/// accepts both, one that still speaks plain text must not be sent to TLS, for which it has no CA.
fn client_url(call: &Call, url: &str) -> String {
    match url.strip_prefix("https://") {
        Some(address) if call.is_plain => format!("http://{address}"),
        _ => url.to_owned(),
    }
}

/// Header and members of a response. The header has no revision, as in etcd.
fn listing(call: &Call) -> (Option<pb::ResponseHeader>, Vec<pb::Member>) {
    let members = listed(call).into_iter().map(|(member, _)| member);
    (call.header_at(Revision(0)), members.collect())
}

/// Finds a member for an operator.
async fn find(call: &Call, id: u64) -> Result<Option<ListedMember>> {
    call.consistent_view().await?;
    call.require_operator()?;
    Ok(listed(call).into_iter().find(|(member, _)| member.id == id))
}

/// Checks that there are URLs, and that each is `http` or `https` with a host, a port and nothing else.
fn peer_urls(urls: &[String]) -> Result<Vec<Arc<str>>> {
    let is_valid = |text: &&str| {
        url::Url::parse(text).is_ok_and(|url| {
            let host = url.host_str().unwrap_or_default();
            let port = url.port_or_known_default().unwrap_or(0);
            matches!(url.scheme(), "http" | "https")
                && text.eq_ignore_ascii_case(&format!("{}://{host}:{port}", url.scheme()))
        })
    };
    let valid: Vec<_> = urls.iter().map(|url| url.trim()).filter(is_valid).map(Arc::from).collect();
    if valid.is_empty() || valid.len() < urls.len() {
        return Err(status::invalid("given member URLs are invalid"));
    }
    Ok(valid)
}

pub(crate) async fn list(call: Call, request: pb::MemberListRequest) -> Result<pb::MemberListResponse> {
    let view = if request.linearizable { call.consistent_view().await? } else { call.newest() };
    view.require_credential()?;
    let (header, members) = listing(&call);
    Ok(pb::MemberListResponse { header, members })
}

pub(crate) async fn add(call: Call, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse> {
    let id = call.api.random_id();
    let update = EtcdUpdate::AnnounceMember {
        id,
        peer_urls: peer_urls(&request.peer_ur_ls)?,
        is_learner: request.is_learner,
    };
    call.propose(Command::Etcd(update)).await?;
    let (header, members) = listing(&call);
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(pb::MemberAddResponse { header, member, members })
}

pub(crate) async fn update(call: Call, request: pb::MemberUpdateRequest) -> Result<pb::MemberUpdateResponse> {
    let id = request.id;
    let peer_urls = peer_urls(&request.peer_ur_ls)?;
    call.propose(Command::Etcd(EtcdUpdate::MoveMember { id, peer_urls })).await?;
    let (header, members) = listing(&call);
    Ok(pb::MemberUpdateResponse { header, members })
}

pub(crate) async fn remove(call: Call, request: pb::MemberRemoveRequest) -> Result<pb::MemberRemoveResponse> {
    match find(&call, request.id).await?.ok_or(EtcdRejection::MemberNotFound)? {
        (_, None) => drop(call.propose(Command::Etcd(EtcdUpdate::WithdrawMember(request.id))).await?),
        (_, Some(id)) => {
            let is_self = request.id == call.api.member_id();
            let command = if is_self { AdminCommand::Leave } else { AdminCommand::RemoveServer { id } };
            match call.api.registry.admin(&call.cx, command).await {
                Err(Error::Unsafe(_)) if is_only_voter(&call.api, id) => {
                    let text = "re-configuration failed due to not enough started members";
                    return Err(status::etcd(Code::Unknown, text).into());
                }
                Err(Error::Unsafe(_)) => return Err(EtcdRejection::Unhealthy.into()),
                removed => drop(removed?),
            }
        }
    }
    let (header, mut members) = listing(&call);
    members.retain(|member| member.id != request.id);
    Ok(pb::MemberRemoveResponse { header, members })
}

fn is_only_voter(api: &Api, node: u64) -> bool {
    api.registry.votes().iter().all(|(id, votes)| *votes == (*id == node))
}

pub(crate) async fn promote(
    call: Call,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse> {
    let (member, node) = find(&call, request.id).await?.ok_or(EtcdRejection::MemberNotFound)?;
    if !member.is_learner {
        return Err(EtcdRejection::NotLearner.into());
    }
    let node = node.ok_or(EtcdRejection::LearnerNotReady)?;
    let report = call.api.registry.admin(&call.cx, AdminCommand::ReportServers).await?;
    let is_ready = |server: &ServerReport| server.id == node && server.healthy;
    if !matches!(report, AdminOutcome::Servers(report) if report.servers.iter().any(is_ready)) {
        return Err(EtcdRejection::LearnerNotReady.into());
    }
    call.propose(Command::Etcd(EtcdUpdate::PromoteMember(request.id))).await?;
    call.poll_until(|api| api.registry.votes().get(&node) != Some(&false)).await?;
    let (header, members) = listing(&call);
    Ok(pb::MemberPromoteResponse { header, members })
}

pub(crate) async fn move_leader(
    call: Call,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse> {
    let target = find(&call, request.target_id).await?;
    if call.api.registry.status().role != Role::Leader {
        return Err(status::unmet("not leader"));
    }
    let voter = target.filter(|(member, node)| node.is_some() && !member.is_learner);
    let (voter, _) = voter.ok_or_else(|| status::unmet("bad leader transferee"))?;
    if voter.id != call.api.member_id() {
        let name = Some(voter.name.into());
        call.api.registry.admin(&call.cx, AdminCommand::Transfer { name }).await?;
    }
    Ok(pb::MoveLeaderResponse { header: call.header() })
}
