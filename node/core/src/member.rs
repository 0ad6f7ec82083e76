//! Members: the servers of the cluster, with their addresses and status.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Index, NodeName},
    time::{Time, WallTime},
    tree::Stamped,
};

/// Server of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Name of the server, and of its node in the catalog.
    pub name: NodeName,
    /// Raft node id.
    pub id: u64,
    /// Id of its node in the catalog, a UUID.
    pub node_uuid: Arc<str>,
    /// Host part of its addresses for clients.
    pub host: Arc<str>,
    /// Address for the other servers.
    pub peer_address: Arc<str>,
    /// Address of Consul's HTTP API. Empty if it is disabled.
    pub http_address: Arc<str>,
    /// Address of the native API. Empty if it is disabled.
    pub grpc_address: Arc<str>,
    /// Release that the server runs.
    pub version: Arc<str>,
    /// Highest feature level that the server supports.
    pub rules: u32,
}

/// Status of a server, reported by the leader. It names the server's id as well, so that a report about a
/// replaced server can't change its successor of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Name of the server.
    pub name: NodeName,
    /// Raft node id.
    pub id: u64,
    /// New status.
    pub status: MemberStatus,
}

/// Name and id of a server. The id ensures that a command for a replaced server doesn't affect its successor
/// of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberName {
    /// Name of the server.
    pub name: NodeName,
    /// Raft node id.
    pub id: u64,
}

/// Addresses by the name of the service behind them, such as `https`.
pub type Addresses = BTreeMap<Arc<str>, Arc<str>>;

/// Further addresses of a server. They are not in [`Member`], because its encoding is by position and can't
/// get new fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddresses {
    /// Server.
    pub member: MemberName,
    /// Addresses. They replace all that the server reported before.
    pub addresses: Addresses,
}

/// Status of a server, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberStatus {
    /// The leader receives from the server, or hasn't missed it yet.
    #[default]
    Alive,
    /// The leader has lost contact to the server. Other servers run its checks.
    Failed,
}

impl MemberStatus {
    /// Name of the status for display.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Failed => "failed",
        }
    }
}

/// Status of a server, with its last change. A server that was never lost has no row until another server is
/// removed. A removed server has a row while something is registered on its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Liveness {
    /// Status.
    pub status: MemberStatus,
    /// Cluster time of the status change. 0 if the server was never lost.
    pub since: Time,
    /// Wall time of the status change, for display.
    pub wall: WallTime,
    /// Index of the last status change, or of the last removal of another server.
    pub index: Index,
}

impl Stamped for Member {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Liveness {
    fn index(&self) -> Index {
        self.index
    }
}
