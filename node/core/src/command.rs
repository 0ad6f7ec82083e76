//! Commands: the only way to change the state.
//!
//! The leader puts requests that arrive at the same time into one [`Entry`]. Each [`Request`] of an entry
//! gets its own [`Index`] when the entry is applied. New variants of the enums are only appended, because the
//! numbers of the variants are in the log of every cluster.

mod autopilot;
mod catalog_txn;
mod details;
mod governance;
mod host_timing;
mod instance_update;
mod keys_restore;
mod operation;
mod partial;
mod restore_step;
mod row;
mod secret;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::row::Repeatable;
pub use self::{
    autopilot::{Autopilot, AutopilotUpdate, StoredAutopilot},
    catalog_txn::{CatalogKey, CatalogOp, CatalogRow, CatalogTxn},
    details::{CheckDetails, Locality, NodeDetails, Registration, ServiceDetails, ServicePort},
    governance::{AccessBootstrap, GovernanceChange, GovernanceRowId, GovernanceUpdate, GrantRevocation},
    host_timing::HostTiming,
    instance_update::{InstanceUpdate, ServiceChange},
    keys_restore::{KeysRestore, RestoredKey},
    operation::Operation,
    partial::{PartialRegistration, UnstatedFields},
    restore_step::RestoreStep,
    secret::{EncryptedValue, NewDataKey, ResealedKey, SecretDelete, SecretPut, SecretUpdate},
};
use crate::{
    access::Authorization,
    audit::{AuditRetention, AuditUpdate},
    etcd::{EtcdUpdate, NestedTxn},
    id::{
        CheckId, CheckKey, Index, InstanceId, InstanceKey, Key, LeaseId, NodeName, Revision, ServiceName,
        SessionId,
    },
    identity::IdentityChange,
    kv::KeyRange,
    link::LinkChange,
    mesh::CaUpdate,
    mirror::MirrorUpdate,
    time::{Time, Ttl, WallTime},
};
pub use crate::{
    kv::{Compare, Locking, Operand, ReadKeys, Relation, Txn, TxnOp},
    lease::{LeaseEnd, LeaseOpen, LeaseTerms, SpelledLeaseOpen},
    member::{Addresses, Member, MemberAddresses, MemberName, MemberReport, MemberStatus},
    stored::{ConfigUpdate, PreparedQueryUpdate, UserEvent},
};

/// Content of one entry of the replicated log. [`crate::codec`] has its encoded forms.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Cluster time. The state machine uses no other time.
    pub time: Time,
    /// Wall time, for display and audit.
    pub wall: WallTime,
    /// Requests, in the order in which they are applied.
    pub requests: Vec<Request>,
}

/// Command with its author and its identity.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Author of the request, and what the leader relied on when it authorized the request.
    pub authorization: Authorization,
    /// Identity of the request. Set by clients that want it applied exactly once.
    pub id: Option<RequestId>,
    /// Command to apply.
    pub command: Command,
}

impl Request {
    /// Request from the cluster itself.
    pub fn internal(command: Command) -> Self {
        Self { authorization: Authorization::internal(), id: None, command }
    }
}

/// API through which requests come in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Dialect {
    /// The server itself, for pulses and for its own registration.
    #[default]
    Internal,
    /// Native API: `spine.v1` over gRPC.
    Native,
    /// HTTP API of Consul.
    Consul,
    /// v3 API of etcd.
    Etcd,
    /// Health probes that servers of this cluster run.
    Probe,
}

impl Dialect {
    /// Label in metrics and audit records.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Native => "native",
            Self::Consul => "consul",
            Self::Etcd => "etcd",
            Self::Probe => "probe",
        }
    }

    /// True if the servers of the cluster make these requests themselves. Such a request needs no rights.
    pub const fn is_cluster(self) -> bool {
        match self {
            Self::Internal | Self::Probe => true,
            Self::Native | Self::Consul | Self::Etcd => false,
        }
    }
}

/// Identity of a request, by which it is applied exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// Request session that the client opened with [`Command::OpenSession`].
    pub session: SessionId,
    /// Sequence number. The client raises it by 1 for each request.
    pub sequence: u64,
    /// Highest sequence number up to which the client has received all responses. The outcomes up to this
    /// number may be dropped.
    pub answered_up_to: u64,
}

/// Change of the state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Store a value under a key.
    Put(Put),
    /// Delete keys.
    Delete(Delete),
    /// Compact the history of keys up to a revision.
    Compact(Revision),
    /// Register or replace a node, an instance and checks in one step.
    Register(Box<Register>),
    /// Remove a node, an instance or a check, with its dependent rows.
    Deregister(Deregister),
    /// Report a check's status.
    CheckUpdate(CheckUpdate),
    /// Create a lease.
    LeaseGrant(LeaseGrant),
    /// Revoke a lease: delete its keys and release its locks.
    LeaseRevoke(LeaseId),
    /// Renew several deadlines in one request.
    Renew(Vec<RenewalRequest>),
    /// End everything that is due at the entry's time.
    Pulse,
    /// Open a request session.
    OpenSession,
    /// Register a server as a member.
    MemberUp(Member),
    /// Store a CA root and make it the active one.
    CaRootSet(CaRoot),
    /// Raise the feature level to this number. Proposed once every server supports it.
    RulesRaise(u32),
    /// Set a member's status. The leader proposes it when it loses contact to a server or receives from it
    /// again.
    MemberStatus(MemberReport),
    /// Store a CA root and make it the active one, if there is none yet.
    CaRootInitial(CaRoot),
    /// Execute several conditions and operations on keys atomically.
    Txn(Txn),
    /// Create a lease with terms: a lease can end with its node or with a check, and can delete the keys that
    /// it locked.
    LeaseOpen(Box<LeaseOpen>),
    /// Remove a server from the members.
    MemberRemove(MemberName),
    /// Execute several operations on the catalog, on keys and on leases atomically.
    CatalogTxn(CatalogTxn),
    /// Set the quota of the state, in bytes. Proposed by a leader that is configured with another quota than
    /// the one in force.
    QuotaSet(u64),
    /// Register or replace a node, an instance and checks in one step, with details.
    Registration(Box<Registration>),
    /// Set for how long a mass failure is held. 0 disables holding. Proposed by a leader that is configured
    /// with another limit than the one in force.
    HoldLimitSet(Ttl),
    /// End the hold of a mass failure.
    HoldRelease,
    /// Store further addresses of a server.
    MemberAddresses(MemberAddresses),
    /// Change the governance tables: who may do what.
    Governance(Box<GovernanceUpdate>),
    /// Set which audit records are kept.
    AuditKeep(AuditRetention),
    /// Change a secret, or a key that protects the cluster's secrets.
    Secret(Box<SecretUpdate>),
    /// Create, replace or remove a prepared query.
    PreparedQuery(Box<PreparedQueryUpdate>),
    /// Store or remove a config entry.
    ConfigEntry(Box<ConfigUpdate>),
    /// Send an event to all clients that wait for it.
    EventFire(Box<UserEvent>),
    /// Set how the leader assesses the servers and changes the members.
    AutopilotSet(AutopilotUpdate),
    /// Replace all keys of an interval by those of a snapshot.
    KeysRestore(KeysRestore),
    /// Change the certificate authority of the service mesh.
    Ca(CaUpdate),
    /// Change the record of the mirror, or copy keys of the mirrored registry.
    Mirror(Box<MirrorUpdate>),
    /// Execute a transaction on keys that may contain further ones.
    NestedTxn(NestedTxn),
    /// Change what only etcd's API knows: announced members, alarms, tokens of users.
    Etcd(EtcdUpdate),
    /// Record who has asked for an operation on the cluster.
    Operation(Operation),
    /// Change an invitation, an identity or the cluster's CA.
    Identity(Box<IdentityChange>),
    /// Create a lease with terms, and keep the text of its time to live.
    SpelledLeaseOpen(Box<SpelledLeaseOpen>),
    /// Register or replace a node, an instance and checks, and keep the fields that the client didn't state.
    PartialRegistration(Box<PartialRegistration>),
    /// Change the weights, tags or metadata of an instance.
    InstanceUpdate(Box<InstanceUpdate>),
    /// Execute a command of a restore, even if the cluster is full.
    RestoreStep(Box<RestoreStep>),
    /// Renew the lease of a host, and state which rows its agent times.
    HostTiming(Box<HostTiming>),
    /// Change a link to another cluster, or its copy.
    Link(Box<LinkChange>),
    /// Record the read of a secret, or bound the audit trail. Only servers send it.
    Audit(Box<AuditUpdate>),
}

/// Store a value under a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Put {
    /// Key to write.
    pub key: Key,
    /// Value, stored byte for byte.
    pub value: Bytes,
    /// Number chosen by the client and stored with the value.
    pub flags: u64,
    /// Lease with which the key ends.
    pub lease: Option<LeaseId>,
    /// Condition for the write.
    pub guard: Guard,
    /// Behaviour if the key already has this content.
    pub repeat: Repeat,
}

/// Condition on the key's row (check-and-set).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    /// No condition.
    #[default]
    Always,
    /// The key does not exist.
    Absent,
    /// The key was last changed at this index.
    ModifyIndex(Index),
    /// The key was last changed at this revision.
    ModRevision(Revision),
}

/// Behaviour of a put that would not change the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repeat {
    /// Write nothing: no index changes and no watcher is woken (Consul since 1.6).
    #[default]
    Skip,
    /// Write a new revision, like every put of etcd.
    Write,
}

/// Delete keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delete {
    /// Interval of keys.
    pub range: KeyRange,
    /// Condition for the deletion. With a guard the interval must be a single key.
    pub guard: Guard,
}

/// Register or replace a node, an instance and checks in one step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Register {
    /// Node to which the instance and the checks belong.
    pub node: NodeName,
    /// Content of the node's own row. `None` leaves the row as it is; then the node must exist.
    pub node_update: Option<NodeDefinition>,
    /// Instance on the node.
    pub service: Option<Service>,
    /// Checks of the instance or of the node.
    pub checks: Vec<CheckDefinition>,
    /// Treatment of checks that exist already.
    pub existing: ExistingChecks,
    /// Time to live of a registration without checks that the client repeats as a heartbeat: the server's
    /// `--default-service-ttl`, or a [stated](ServiceDetails::has_stated_heartbeat) one.
    pub heartbeat: Option<Ttl>,
}

/// Treatment of existing checks by a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExistingChecks {
    /// Checks in the registration keep their status. Other checks of the instance stay (agent registration).
    Keep,
    /// Checks in the registration keep their status. Other checks of the instance are removed
    /// (`replace-existing-checks`).
    Replace,
    /// Checks in the registration take its status. Other checks stay (catalog registration).
    Overwrite,
}

/// Content of a node's row, as registered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDefinition {
    /// UUID chosen by the client. May be empty.
    pub id: Arc<str>,
    /// Network address.
    pub address: Arc<str>,
    /// Further addresses by name, such as `lan` and `wan`.
    pub tagged_addresses: BTreeMap<Arc<str>, Arc<str>>,
    /// Metadata of the client.
    pub meta: BTreeMap<Arc<str>, Arc<str>>,
}

/// Service instance, as registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Id, unique on the node.
    pub id: InstanceId,
    /// Name of the service.
    pub name: ServiceName,
    /// Kind in Consul's terms. Empty for a typical service.
    pub kind: Arc<str>,
    /// Labels.
    pub tags: Vec<Arc<str>>,
    /// Network address. Empty if it is the node's address.
    pub address: Arc<str>,
    /// Further addresses by name.
    pub tagged_addresses: BTreeMap<Arc<str>, ServiceAddress>,
    /// Port. 0 if there is none.
    pub port: u16,
    /// Path of the Unix socket. Empty if there is none.
    pub socket_path: Arc<str>,
    /// Metadata of the client.
    pub meta: BTreeMap<Arc<str>, Arc<str>>,
    /// Weights for load balancing.
    pub weights: Weights,
    /// True if the agent that owns the instance takes over tags that others change in the catalog.
    pub enable_tag_override: bool,
}

/// Address with a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAddress {
    /// Host name or IP address.
    pub address: Arc<str>,
    /// Port number.
    pub port: u16,
}

/// Weights of an instance for load balancing, by its health. With weight 0 it is registered but gets no
/// traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    /// Weight while all checks pass.
    pub passing: u16,
    /// Weight while the worst check is in status warning.
    pub warning: u16,
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

/// Check, as registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinition {
    /// Id, unique on the node.
    pub id: CheckId,
    /// Name for display.
    pub name: Arc<str>,
    /// Note for display.
    pub notes: Arc<str>,
    /// Instance that the check monitors. `None` if it monitors the node.
    pub service: Option<InstanceId>,
    /// Initial status. `None` means critical.
    pub status: Option<Status>,
    /// Initial output.
    pub output: Arc<str>,
    /// Source of the check's status.
    pub kind: CheckKind,
    /// Time after which the instance of a critical check is deregistered.
    pub deregister_after: Option<Ttl>,
    /// Numbers of consecutive results that change the status.
    pub thresholds: Thresholds,
}

/// Numbers of consecutive results that change a check's status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thresholds {
    /// Successes before the check passes. 0 and 1 mean the first success.
    pub success_before_passing: u32,
    /// Failures before the status is warning. 0 means that there is no warning before the check is critical.
    pub failures_before_warning: u32,
    /// Failures before the check is critical. 0 and 1 mean the first failure.
    pub failures_before_critical: u32,
}

/// Source of a check's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The status is registered by a client: catalog checks and maintenance mode.
    External,
    /// The service reports its status. The check becomes critical after this time without a report.
    Ttl(Ttl),
    /// HTTP request. 2xx means passing, 429 means warning, and everything else means critical.
    Http(HttpProbe),
    /// TCP connection.
    Tcp(TcpProbe),
    /// Standard health service of gRPC.
    Grpc(GrpcProbe),
}

impl CheckKind {
    /// Type of the check, as Consul shows it.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::External => "",
            Self::Ttl(_) => "ttl",
            Self::Http(_) => "http",
            Self::Tcp(_) => "tcp",
            Self::Grpc(_) => "grpc",
        }
    }

    /// Interval between two probes. `None` for checks that servers don't probe.
    pub const fn interval(&self) -> Option<Ttl> {
        match self {
            Self::External | Self::Ttl(_) => None,
            Self::Http(HttpProbe { pace, .. })
            | Self::Tcp(TcpProbe { pace, .. })
            | Self::Grpc(GrpcProbe { pace, .. }) => Some(pace.interval),
        }
    }
}

/// Interval and timeout of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// Interval between two probes, at least one second.
    pub interval: Ttl,
    /// Timeout of a probe. A probe that takes longer has failed.
    pub timeout: Ttl,
}

/// HTTP probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpProbe {
    /// Requested URL.
    pub url: Arc<str>,
    /// Request method. Empty means GET.
    pub method: Arc<str>,
    /// Request headers.
    pub header: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    /// Request body.
    pub body: Arc<str>,
    /// True if any certificate is accepted.
    pub tls_skip_verify: bool,
    /// Server name for SNI and certificate verification. Empty means the host of the URL.
    pub tls_server_name: Arc<str>,
    /// Stored for clients that set it. It has no effect: [`CheckDetails::follow_redirects`] decides about
    /// redirects.
    pub disable_redirects: bool,
    /// Interval and timeout.
    pub pace: Pace,
}

/// TCP probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TcpProbe {
    /// Address as `HOST:PORT`.
    pub address: Arc<str>,
    /// True if the probe also makes a TLS handshake.
    pub tls: bool,
    /// Interval and timeout.
    pub pace: Pace,
}

/// gRPC health probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrpcProbe {
    /// Address as `HOST:PORT`.
    pub address: Arc<str>,
    /// Service whose health is requested. Empty means the server as a whole.
    pub service: Arc<str>,
    /// True if the connection uses TLS.
    pub tls: bool,
    /// Interval and timeout.
    pub pace: Pace,
}

/// Health of a check, an instance or a node, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Status {
    /// Healthy.
    Passing,
    /// Still serving, but impaired.
    Warning,
    /// Unhealthy: gets no traffic.
    Critical,
}

impl Status {
    /// Name of the status in every API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// True if DNS and prepared queries list an instance with this status.
    pub const fn is_served(self, only_passing: bool) -> bool {
        match self {
            Self::Passing => true,
            Self::Warning => !only_passing,
            Self::Critical => false,
        }
    }

    /// Parses the name of a status.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical].into_iter().find(|status| status.as_str() == word)
    }
}

/// Remove a node, an instance or a check, with its dependent rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deregister {
    /// Node of the row.
    pub node: NodeName,
    /// Row to remove.
    pub target: Target,
    /// Nodes on which the id is looked up.
    pub scope: Scope,
}

/// Row that a deregistration removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// Node with all its instances and checks.
    Node,
    /// Instance with its checks.
    Instance(InstanceId),
    /// Check.
    Check(CheckId),
    /// Instance on the named node, if its heartbeat has [lapsed](crate::LapsedHeartbeat). Since level 11.
    LapsedInstance(InstanceId),
}

/// Nodes on which a request by id looks for a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// Only the named node.
    #[default]
    Node,
    /// The named node first, then the nodes of the other servers. A client behind a load balancer needn't
    /// know which server took its registration. Several matches are rejected as ambiguous.
    Servers,
    /// Only the named node, for a request that its agent knows of or that must not bind it, such as a
    /// restore. A removal leaves no tombstone. Since level 8.
    Host,
    /// The same for a sender that may write the node. If the node has a host lease, that right suffices.
    /// Since level 8.
    HostAgent,
}

impl Scope {
    /// True if the request comes through the agent of a host, or stands in for it.
    pub(crate) const fn is_hosts(self) -> bool {
        match self {
            Self::Node | Self::Servers => false,
            Self::Host | Self::HostAgent => true,
        }
    }
}

/// Report a check's status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckUpdate {
    /// Node of the check.
    pub node: NodeName,
    /// Id of the check.
    pub check: CheckId,
    /// New status.
    pub status: Status,
    /// Output for display, cut at [`OUTPUT_BYTES_MAX`](crate::limits::OUTPUT_BYTES_MAX).
    pub output: Arc<str>,
    /// Sender of the report.
    pub source: UpdateSource,
    /// Nodes on which the check is looked up.
    pub scope: Scope,
}

/// Sender of a status report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateSource {
    /// The service itself. The check must be a TTL check.
    Service,
    /// The service itself, where the id may also be that of an instance. Then the check `service:ID` is
    /// meant. If it doesn't exist, it is created as a TTL check with this time to live.
    ServiceOrImplicit(Ttl),
    /// Server that probes the check.
    Probe(Assignment),
}

/// Assignment of a check to the server that probes it. A result under an outdated assignment is rejected. So
/// a server that was cut off can't overwrite the result of its successor, not even after the check was
/// assigned to it again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Assignment {
    /// Member that runs the probe.
    pub member: NodeName,
    /// Index at which the check's definition last changed or the check was assigned to this member, whichever
    /// is newer.
    pub since: Index,
}

/// Create a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// Id, chosen by the client or by the server that received the request.
    pub id: LeaseId,
    /// Time to live, counted from the last renewal.
    pub ttl: Ttl,
}

/// Renewal with its own author. One [`Command::Renew`] holds many renewals.
#[derive(Clone, Debug, PartialEq)]
pub struct RenewalRequest {
    /// Author of the renewal, and what the leader relied on when it authorized the renewal.
    pub authorization: Authorization,
    /// Deadline to renew.
    pub renewal: Renewal,
}

/// Renewable deadline. A client moves it ahead by repeating its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Renewal {
    /// Keep-alive of a lease.
    Lease(LeaseId),
    /// Repeated registration. `content` is its [`crate::codec::content_hash`].
    Instance {
        /// Registered instance.
        instance: InstanceKey,
        /// Hash of the registration that the client sent.
        content: u64,
    },
    /// Repeated report of a TTL check. `content` is the hash of status and output.
    Check {
        /// Reported check.
        check: CheckKey,
        /// Hash of the status and output that the client sent.
        content: u64,
    },
    /// The same with [`Scope::HostAgent`]. Since level 8.
    HostCheck {
        /// Reported check.
        check: CheckKey,
        /// Hash of the status and output that the agent sent.
        content: u64,
    },
    /// Keep-alive of a lease for twice its time to live, which stays as it is. Since level 9.
    DoubledLease(LeaseId),
    /// Repeated [`HostTiming`]. Since level 9.
    HostTiming {
        /// Lease of the host.
        lease: CheckKey,
        /// Hash of the status and output of the lease. `None` leaves the lease as it is.
        content: Option<u64>,
        /// Time for which the agent answers.
        window: Ttl,
        /// [`TimingView::stamp`](crate::TimingView::stamp) at which the host had the marks that the agent wants.
        stamp: Time,
    },
}

/// Root certificate of the service mesh's CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRoot {
    /// Id: the hash of the certificate.
    pub id: Arc<str>,
    /// SPIFFE trust domain.
    pub trust_domain: Arc<str>,
    /// Certificate in PEM format.
    pub certificate_pem: Arc<str>,
    /// Serial number in decimal.
    pub serial: Arc<str>,
    /// Id of the key.
    pub key_id: Arc<str>,
    /// Type of the key, such as `ec`.
    pub key_type: Arc<str>,
    /// Size of the key in bits.
    pub key_bits: u32,
    /// Start of the validity.
    pub not_before: WallTime,
    /// End of the validity.
    pub not_after: WallTime,
    /// Encrypted private key. `None` if it was discarded; then the root can't sign.
    pub sealed_key: Option<Bytes>,
}
