//! Reports about the servers of the cluster. The leader knows most about them, so others ask it.

use std::time::Duration;

use spine_core::WallTime;
use spine_proto::internal::v1 as proto;
use spine_registry::{
    Error,
    registry::{ServerReport, ServersReport},
};
use tokio::time::{Instant, sleep};

use super::{
    changes::{Members, RETRY_PAUSE},
    health::is_healthy,
    link,
};
use crate::{
    raft::{MemberState, MembersView, wire},
    startup::identity::Identity,
};

impl Members {
    /// Servers as the leader sees them.
    ///
    /// # Errors
    /// No leader answers before the deadline.
    pub async fn report(&self, deadline: Instant) -> Result<ServersReport, Error> {
        loop {
            let leader = self.consensus.leader().borrow().clone();
            let report = match leader {
                Some(leader) if leader.id == self.me.identity.node => self.report_here(),
                Some(leader) => {
                    let answer = link::report(&self.links, self.me, &leader).await.ok();
                    answer.map(|answer| self.read_report(answer))
                }
                None => None,
            };
            match report {
                Some(report) => return Ok(report),
                None if Instant::now() + RETRY_PAUSE >= deadline => return Err(Error::NoLeader),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Servers as this node sees them. `None` if it doesn't lead.
    pub(super) fn report_here(&self) -> Option<ServersReport> {
        let seen = self.consensus.composition()?;
        let settings = self.consensus.applied().borrow().state.autopilot().settings;
        let steward = self.steward.lock();
        let report = |(id, member): (&u64, &MemberState)| {
            let health = steward.health.of(*id);
            let healthy = is_healthy(&seen, &settings, *id, member);
            ServerReport {
                id: *id,
                uuid: self.uuid_of(*id),
                name: member.peer.name.as_str().into(),
                peer_address: member.peer.address.as_str().into(),
                votes: member.votes,
                leads: *id == seen.leader,
                last_log: member.matched,
                last_contact: member.heard,
                healthy,
                since: health.filter(|health| health.healthy == healthy).map(|health| health.since.wall),
            }
        };
        Some(ServersReport {
            term: self.consensus.status().term,
            members_index: members_index(&seen),
            servers: seen.members.iter().map(report).collect(),
        })
    }

    /// Servers as this node knows them without a leader: their names, addresses and votes. Nothing is known
    /// about their logs and their health.
    pub fn known(&self) -> ServersReport {
        let status = self.consensus.status();
        let leader = self.consensus.leader().borrow().as_ref().map(|leader| leader.id);
        let roster = self.consensus.newest_roster(self.me.identity.cluster);
        let members_index = roster.as_ref().and_then(|roster| roster.at).map_or(0, |at| at.index);
        let members = roster.into_iter().flat_map(|roster| roster.members);
        let servers = members.map(|(id, member)| ServerReport {
            id,
            uuid: self.uuid_of(id),
            name: member.peer.name.into(),
            peer_address: member.peer.address.into(),
            votes: member.votes,
            leads: leader == Some(id),
            last_log: (id == self.me.identity.node).then_some(status.last_log),
            ..ServerReport::default()
        });
        ServersReport { term: status.term, members_index, servers: servers.collect() }
    }

    /// Reads the answer of a leader.
    fn read_report(&self, message: proto::ReportResponse) -> ServersReport {
        let server = |server: proto::ServerReport| {
            let peer = wire::message_server(server.server.unwrap_or_default());
            ServerReport {
                id: server.node_id,
                uuid: self.uuid_of(server.node_id),
                name: peer.name.into(),
                peer_address: peer.address.into(),
                votes: server.votes,
                leads: server.leads,
                last_log: server.last_log,
                last_contact: server.silent_ms.map(Duration::from_millis),
                healthy: server.healthy,
                since: server.since_ms.map(WallTime),
            }
        };
        ServersReport {
            term: message.term,
            members_index: message.members_index,
            servers: message.servers.into_iter().map(server).collect(),
        }
    }

    fn uuid_of(&self, node: u64) -> std::sync::Arc<str> {
        let cluster = self.me.identity.cluster;
        Identity { cluster, node }.catalog_uuid()
    }
}

fn members_index(seen: &MembersView) -> u64 {
    seen.at.map_or(0, |at| at.index)
}

/// Message for a report.
pub(super) fn report_message(report: ServersReport) -> proto::ReportResponse {
    let server = |server: ServerReport| proto::ServerReport {
        node_id: server.id,
        server: Some(proto::Server {
            name: server.name.to_string(),
            peer_address: server.peer_address.to_string(),
        }),
        votes: server.votes,
        leads: server.leads,
        last_log: server.last_log,
        silent_ms: server.last_contact.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX)),
        healthy: server.healthy,
        since_ms: server.since.map(|since| since.0),
    };
    proto::ReportResponse {
        term: report.term,
        members_index: report.members_index,
        servers: report.servers.into_iter().map(server).collect(),
    }
}
