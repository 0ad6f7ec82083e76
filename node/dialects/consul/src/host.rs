//! Paths, headers and bodies of the calls between host agents and servers. Both may be of different releases,
//! so fields are only added.

mod lost_address;
mod timing;

pub use crate::{
    datacenter::{LINK_AGE, NO_COPY, NO_DATACENTER},
    session::session_checks,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::HeaderName;
use serde::{Deserialize, Serialize};
use spine_core::{
    Check, CheckId, Index, Instance, InstanceId, NodeName, ServiceName, WallTime, access::Mode,
    codec::content_hash,
};
use spine_registry::pace::{self, Pace};

pub use self::{
    lost_address::AddressChecks,
    timing::{ProgramCredential, RowAge, RowTiming, TimingRequest, TimingResponse},
};
use crate::duration::GoDuration;

/// Error as the native API reports it. The status of HTTP says too little: a full state and an overload both have 429.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorCode {
    /// Code in the table of errors, such as `quota_exceeded`.
    pub code: String,
    /// Number of the gRPC status.
    pub grpc_status: i32,
    /// Advice for the client.
    pub remedy: String,
    /// True if the same request may succeed later.
    pub retry: bool,
}

/// Host whose agent is at the other end of a connection. A server adds it to the extensions of a request, and a call of
/// the agent sets it.
pub type ConnectedHost = Arc<OnceLock<NodeName>>;

/// Paths of the calls that only agents make.
pub mod path {
    /// Takes a [`HostRegistration`](super::HostRegistration).
    pub const REGISTER: &str = "/v1/spine/host";
    /// Takes a [`LeaseRenewal`](super::LeaseRenewal).
    pub const LEASE: &str = "/v1/spine/host/lease";
    /// Says that the host's machine shuts down.
    pub const SHUTDOWN: &str = "/v1/spine/host/shutdown";
    /// Takes a [`ProbeReport`](super::ProbeReport).
    pub const REPORT: &str = "/v1/spine/host/report";
    /// Returns the [`HostState`](super::HostState).
    pub const STATE: &str = "/v1/spine/host/state";
    /// Returns the checks to run. Agents of release 0.7.0 call it to test a client's right to the node.
    pub const CHECKS: &str = "/v1/spine/host/checks";
    /// Returns the [`ServerList`](super::ServerList).
    pub const SERVERS: &str = "/v1/spine/host/servers";
    /// Succeeds if the sender may control the agent.
    pub const CONTROL: &str = "/v1/spine/host/control";
    /// Answers a DNS question.
    pub const DNS: &str = "/v1/spine/host/dns";
}

/// Name in TLS's negotiation of protocols for HTTP/2 between an agent and a server. It isn't `h2`, so other
/// clients and proxies that end TLS stay with HTTP/1.1.
pub const MULTIPLEXED: &str = "spine-agent-h2";
/// Request header that asks for the [`ServerList`] as a stream of lines: one in each [`BEAT_INTERVAL`], which
/// is empty if the list is unchanged. The stream ends when the server stops or isn't ready. A number as its value
/// is the longest interval in ms that the agent accepts instead; the lines are then [`ServerNews`].
pub const FOLLOW: HeaderName = HeaderName::from_static("x-spine-follow");
/// Longest time between two lines of that stream, unless one has announced another.
pub const BEAT_INTERVAL: Duration = pace::BEAT_INTERVAL;
/// Response header of a report through an agent, if a session depends on its check.
pub const HAS_SESSION: HeaderName = HeaderName::from_static("x-spine-has-session");
/// Header in JSON. In a request it lists the [`Right`]s about which an agent asks, and in the response it is
/// the server's [`Statement`].
pub const RIGHTS: HeaderName = HeaderName::from_static("x-spine-rights");
/// Response header in JSON, for an agent's request that has failed: its [`ErrorCode`]. Servers before release 0.7.0 send
/// none.
pub const ERROR_CODE: HeaderName = HeaderName::from_static("x-spine-error-code");
/// Response header of an agent that has answered a repeated report or registration itself.
pub const ANSWERED_BY: HeaderName = HeaderName::from_static("x-spine-answered-by");

/// Header with the address of an agent's host, in its DNS questions and in the lists of instances that it returns. It
/// tells which loopback addresses are that host's.
pub const HOST_ADDRESS: HeaderName = HeaderName::from_static("x-spine-host-address");
/// Header with which an agent asks for the [`ServerList`]. A server repeats it if it serves the feed on the agent's
/// connection.
pub const FEED: HeaderName = HeaderName::from_static("x-spine-feed");
/// Header of a DNS question that asks for the server's [`DnsProfile`], and of the response that has it in JSON.
pub const DNS_PROFILE: HeaderName = HeaderName::from_static("x-spine-dns-profile");

/// Settings with which a server answers DNS questions for services. With them, an agent gives the same answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct DnsProfile {
    /// Domains whose names are answered.
    pub domains: Vec<String>,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// True if instances with warnings are left out.
    pub only_passing: bool,
    /// Times for which clients may keep the answers, by the names of services or their beginnings.
    pub service_ttls: Vec<(String, Duration)>,
    /// True if the server passes other questions to recursors.
    pub has_recursors: bool,
    /// True if an answer with only some addresses asks the client to use TCP.
    pub truncate: bool,
    /// True if the server has a credential for DNS.
    pub has_credential: bool,
}

/// Registration of a host, which begins its lease.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostRegistration {
    /// Id of its node.
    #[serde(rename = "ID")]
    pub id: Arc<str>,
    /// Its address.
    pub address: Arc<str>,
    /// Its address for other clusters. Empty if that is the same.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub wan_address: Arc<str>,
    /// Its further addresses, for clients that ask for one family.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub family_addresses: Vec<IpAddr>,
    /// Address that this run of the agent has registered before, if it has another one now. A clone has none.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub previous_address: Arc<str>,
    /// Addresses that it has advertised, and that its machine has lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_addresses: Vec<IpAddr>,
    /// Metadata of its node.
    pub node_meta: BTreeMap<Arc<str>, Arc<str>>,
    /// Time to live of the lease.
    pub lease: GoDuration,
    /// True if the machine has rebooted since its last registration.
    pub rebooted: bool,
    /// True if the agent reports when a short TTL check misses a report. Those before release 0.7.0 don't.
    pub reports_misses: bool,
    /// Problems for `spine doctor`.
    pub problems: Vec<String>,
}

/// Renewal of a host's lease.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeaseRenewal {
    /// Problems for `spine doctor`.
    pub problems: Vec<String>,
    /// Rows whose repeats the agent wants to answer.
    pub timing: Option<TimingRequest>,
    /// As in the [`HostRegistration`].
    pub reports_misses: bool,
    /// True for the last renewal of an agent that stops in order.
    pub stopping: bool,
}

/// Result of a probe that an agent has run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ProbeReport {
    /// Id of the check.
    pub check: String,
    /// Index of the check's definition.
    pub since: u64,
    /// `passing`, `warning` or `critical`.
    pub status: String,
    /// Output of the probe.
    pub output: String,
}

/// Right to write something on a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// Instances of this service, with their checks.
    Service(ServiceName),
    /// The host's node, with its checks.
    Node,
    /// Control of the agent.
    Agent,
}

/// Statement of a server about the credential of a request. A status can't replace it: a request that changes
/// nothing may succeed without any right, and one right may stand in for another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Statement {
    /// Those of the listed rights that the credential has.
    pub granted: Vec<Right>,
    /// Time at which it expires.
    pub expires: Option<WallTime>,
    /// True if it is unknown, revoked or expired.
    pub has_ended: bool,
}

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
    /// Rows that were removed on purpose.
    pub removed: Removed,
    /// Requests that need rights. `Open` in a dry run.
    pub mode: Mode,
    /// True if the mode `all` shows every service and node to everybody.
    #[serde(default)]
    pub public_discovery: bool,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// [`digest`] of all rows, if those were left out that the agent has: `?changes` asks for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
}

impl HostState<Arc<Instance>, Arc<Check>> {
    /// Leaves out the rows that haven't changed after an index.
    pub(crate) fn keep_changes_after(&mut self, seen: Index) {
        self.digest = Some(digest(&self.instances, &self.checks));
        self.instances.retain(|row| row.modify_index > seen);
        self.checks.retain(|row| row.modify_index > seen);
    }
}

/// Hash of the ids and versions of rows, in any order. An agent that has added the changed rows to its own
/// finds another digest if a row was removed, or if its own are from before a restore.
pub fn digest<'a>(
    instances: impl IntoIterator<Item = &'a Arc<Instance>>,
    checks: impl IntoIterator<Item = &'a Arc<Check>>,
) -> u64 {
    let instances = instances.into_iter().map(|row| (0u8, row.service.id.as_str(), row.modify_index));
    let checks = checks.into_iter().map(|row| (1, row.definition.id.as_str(), row.modify_index));
    instances.chain(checks).map(|version| content_hash(&version)).fold(0, u64::wrapping_add)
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerList {
    /// True if this server is ready, as `/readyz` says.
    pub is_ready: bool,
    /// Members of the cluster.
    pub servers: Vec<ServerEntry>,
}

/// List of servers with the [`Pace`]. Servers of small clusters send the list alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerNews {
    /// The list.
    #[serde(flatten)]
    pub list: ServerList,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    beat_ms: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spread_ms: Option<u32>,
}

impl ServerNews {
    /// Joins a list and a pace.
    #[must_use]
    pub fn new(list: ServerList, pace: Pace) -> Self {
        let unless = |time: Duration, usual| {
            (time != usual).then(|| u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
        };
        let usual = Pace::default();
        Self { list, beat_ms: unless(pace.beat, usual.beat), spread_ms: unless(pace.spread, usual.spread) }
    }

    /// Pace that the server announces.
    #[must_use]
    pub fn pace(&self) -> Pace {
        let or = |ms: Option<u32>, usual| ms.map_or(usual, |ms| Duration::from_millis(ms.into()));
        let usual = Pace::default();
        Pace { beat: or(self.beat_ms, usual.beat), spread: or(self.spread_ms, usual.spread) }
    }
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
