//! Introduction of a server to another one: its identity, its cluster, and the members that it knows.

use spine_proto::internal::v1 as proto;

use super::{
    bootstrap::ClusterBootstrap, founders::Founders, identity::ClusterId, lineage::Lineage, release::Release,
    wire,
};
use crate::raft::{
    roster::Roster,
    wire::{Malformed, message_roster, message_server, roster_message, server_message},
};

/// Identity and cluster of a server, as it reports them to the other servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Name of the server.
    pub name: String,
    /// Node id.
    pub node: u64,
    /// Address for other servers.
    pub address: String,
    /// List of founders that the server was given.
    pub founders: Founders,
    /// Bootstrap of its cluster. `None` if its directory is empty.
    pub bootstrap: Option<ClusterBootstrap>,
    /// Newest committed members that it knows.
    pub roster: Option<Roster>,
    /// Earlier clusters that its cluster was recovered from.
    pub lineage: Lineage,
    /// Newest feature level that its release supports.
    pub rules: u32,
}

impl Introduction {
    /// Creates the message.
    pub(super) fn to_message(&self) -> proto::Introduction {
        proto::Introduction {
            name: self.name.clone(),
            node_id: self.node,
            founders: self.founders.peers().map(|peer| server_message(&peer)).collect(),
            founding: self.bootstrap.as_ref().map(wire::bootstrap_message),
            peer_address: self.address.clone(),
            roster: self.roster.as_ref().map(roster_message),
            rules: self.rules,
            version: Release::own().version,
            lineage: self.lineage.clusters().map(ClusterId::to_bytes).collect(),
            accepts_tls: false,
        }
    }

    /// Reads the message.
    pub(super) fn from_message(message: Option<proto::Introduction>) -> Result<Self, Malformed> {
        let message = message.ok_or(Malformed("introduction"))?;
        let founders = message.founders.into_iter().map(message_server);
        let lineage = message.lineage.iter().map(|id| ClusterId::from_bytes(id));
        let lineage: Option<Vec<_>> = lineage.collect();
        Ok(Self {
            name: message.name,
            node: message.node_id,
            founders: Founders::of(founders).map_err(|_| Malformed("list of founders"))?,
            bootstrap: message.founding.map(wire::message_bootstrap).transpose()?,
            address: message.peer_address,
            roster: message.roster.map(message_roster).transpose()?,
            lineage: Lineage::of(lineage.ok_or(Malformed("lineage"))?),
            rules: message.rules.max(1),
        })
    }
}
