//! Bodies of the routes below `/v1/spine/host`, which servers send and host agents read. Agents of every
//! later release read them, so fields are only added.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use spine_core::{CheckId, Index, InstanceId, access::Mode};

/// Node of a host with everything on it. Its instances and checks are rows of the core, in the form of the
/// stored state. An agent decodes each of them apart, because one may be newer than the agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostState<I, C> {
    /// Id of the node.
    pub node_id: Arc<str>,
    /// Its address.
    pub address: Arc<str>,
    /// Index at which it was created.
    pub node_created: Index,
    /// Its instances.
    pub instances: Vec<I>,
    /// Its checks, and those of its instances.
    pub checks: Vec<C>,
    /// `None` below feature level 8.
    pub removed: Option<Removed>,
    /// Requests that need rights. `Open` in a dry run.
    pub mode: Mode,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
}

/// Rows of a host that were removed on purpose, and not through its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Removed {
    /// Instances.
    pub instances: BTreeSet<InstanceId>,
    /// Checks that were removed without their instance.
    pub checks: BTreeSet<CheckId>,
}

/// Answer of a server to an agent that asks whether it is alive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerList {
    /// True if this server is ready, as `/readyz` says.
    pub is_ready: bool,
    /// Members of the cluster.
    pub servers: Vec<ServerEntry>,
}

/// Addresses of a server as `HOST:PORT`. One that is switched off is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerEntry {
    /// Name of the server.
    pub name: Arc<str>,
    /// Consul's API.
    pub http: Arc<str>,
    /// Consul's API with TLS.
    pub https: Arc<str>,
    /// Native API and xDS.
    pub grpc: Arc<str>,
}
