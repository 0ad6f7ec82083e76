//! The registry interface: everything that an API knows about the cluster.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use async_trait::async_trait;
use spine_core::{
    Applied, Command, Dialect, Index, NameError, NodeName, Outcome, Rejection, Renewal, Renewed, RequestId,
    State, Time, WallTime,
    access::UserLogin,
    access::{Access, Need, Resource},
};
use tokio::{sync::watch, time::Instant};

use crate::{
    access::AccessControl,
    fair::Workload,
    hub::Hub,
    memory::Budget,
    seal::{MemberSealKeys, SealKeys},
    upgrade::UpgradeStatus,
};

/// Interface between the APIs and the cluster. [`crate::read`] implements reads and watches once for all
/// APIs, on top of [`Registry::view`] and [`Registry::hub`].
///
/// An implementation must satisfy these conditions:
/// - `propose` returns after the command is durable on a majority and applied on this server, so that the
///   next read here includes it. If this is unknown at the deadline, it returns [`Error::Unknown`], never a
///   failure.
/// - `view` returns a state that satisfies the requested consistency.
/// - The state of the hub is never older than one that `view` has returned.
/// - `ready` reports within seconds that this server has lost contact with its cluster. Waiting reads rely on
///   this.
#[async_trait]
pub trait Registry: Send + Sync + 'static {
    /// Proposes a command. A command that only repeats existing data, such as a heartbeat or a TTL report, is
    /// sent as a renewal, and one log entry contains many of them. Its outcome is then [`Outcome::Renewed`]
    /// with one item. A rejection by the core is in [`Applied::result`], or is returned as [`Error::Refused`]
    /// if it was detected before the command was proposed.
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error>;

    /// Renews a lease or another deadline.
    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error>;

    /// Returns a state that satisfies `cx.consistency`.
    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error>;

    /// Hub that publishes new states and wakes waiters.
    fn hub(&self) -> &Hub;

    /// Memory of this server, from which a request takes what it holds.
    fn memory(&self) -> &Budget {
        self.hub().memory()
    }

    /// Recent work of this server's clients.
    fn workload(&self) -> &Workload {
        self.hub().workload()
    }

    /// Threads of this server for large requests and long responses.
    #[cfg(feature = "dialects")]
    fn workers(&self) -> &crate::workers::Workers {
        self.hub().workers()
    }

    /// Access control of this server. A [`View`](crate::View) restricts its answers with it.
    fn access(&self) -> &Arc<AccessControl>;

    /// Status of this server. Local, never waits.
    fn status(&self) -> NodeStatus;

    /// Readiness of this server ([`NodeStatus::ready`]), with notification of changes.
    fn ready(&self) -> watch::Receiver<bool>;

    /// Servers by Raft node id, as the newest entry of this server's log has them. The value is true for a
    /// voter and false for a learner. Other servers are unknown. Local, never waits.
    fn votes(&self) -> BTreeMap<u64, bool> {
        BTreeMap::new()
    }

    /// Sealing keys of this server, which protect secrets.
    fn seal_keys(&self) -> &SealKeys {
        static NONE: LazyLock<SealKeys> = LazyLock::new(SealKeys::none);
        &NONE
    }

    /// Sealing keys of the other members, as they reported them last. Local, never waits.
    fn member_seal_keys(&self) -> Vec<MemberSealKeys> {
        Vec::new()
    }

    /// Wall time on which most members agree. `own` is this server's wall time, and is returned unless it is
    /// far off. Local, never waits.
    fn agreed_wall(&self, own: WallTime) -> WallTime {
        own
    }

    /// Memory that the live part of the state may take ([`State::memory`]). The leader refuses growth beyond it.
    /// `None` if memory limits nothing, as when a quota is given. Local, never waits.
    fn state_capacity(&self) -> Option<u64> {
        None
    }

    /// Brings the hub's confirmations of links up to the leader's. A failure leaves them as they are.
    async fn refresh_link_confirmations(&self) {}

    /// Executes an administrative command.
    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error>;
}

/// Context of a request: its origin, its deadline and its options.
#[derive(Clone, Debug)]
pub struct Context {
    /// API through which the request came.
    pub dialect: Dialect,
    /// Credential of the request; never logged.
    pub credential: Option<Credential>,
    /// Address of the client.
    pub peer: Option<Arc<str>>,
    /// Time after which the client no longer waits for the response.
    pub deadline: Instant,
    /// Consistency of reads.
    pub consistency: Consistency,
    /// Request number for the only command that this call proposes. A command that is proposed again under
    /// the same number isn't applied again.
    pub request: Option<RequestId>,
    /// True if the request [fails early](crate::cut_off) at a server that is cut off, because its client would try
    /// another one.
    pub fails_fast: bool,
}

impl Context {
    /// Creates the context of a request through `dialect`, with the default deadline.
    pub fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            credential: None,
            peer: None,
            deadline: Instant::now() + crate::limits::REQUEST_DEADLINE,
            consistency: Consistency::default(),
            request: None,
            fails_fast: false,
        }
    }

    /// Returns the same context with the default deadline from now on, for steps after a wait that may have
    /// exceeded the old one.
    #[must_use]
    pub fn with_default_deadline(&self) -> Self {
        Self { deadline: Instant::now() + crate::limits::REQUEST_DEADLINE, ..self.clone() }
    }
}

/// Proof of who has sent a request. Its `Debug` output doesn't contain it.
#[derive(Clone)]
pub enum Credential {
    /// Text that the client has presented: a token, a grant or a JWT. The authorizer checks it.
    Secret(Arc<str>),
    /// User of etcd's API whose token or certificate a server has verified.
    User(UserLogin),
}

impl Credential {
    /// Text that the client has presented. Empty for a user.
    pub fn secret(&self) -> &str {
        match self {
            Self::Secret(text) => text,
            Self::User(_) => "",
        }
    }

    /// The same, without a copy.
    pub fn into_secret(self) -> Arc<str> {
        if let Self::Secret(text) = self { text } else { Arc::default() }
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential(..)")
    }
}

/// Consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Linearizable: the result includes everything that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// State that this server has applied, which may lag behind.
    Stale,
}

/// Reason for which a request failed. Each variant tells the caller what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No leader is known, or none confirmed the request in time. Nothing was proposed. Safe to retry.
    #[error("no cluster leader")]
    NoLeader,
    /// The command was proposed, and no response arrived in time. It may take effect, now or later.
    #[error("outcome unknown: {0}")]
    Unknown(Arc<str>),
    /// A read did not complete before its deadline.
    #[error("deadline exceeded while {0}")]
    Deadline(Arc<str>),
    /// The cluster rejected the request; nothing was written.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// Too many requests are pending. Safe to retry later.
    #[error("too many {what}: at most {limit} at once")]
    Overloaded {
        /// Kind of the requests that are too many.
        what: Arc<str>,
        /// Limit for them.
        limit: u64,
    },
    /// The server is stopping. Safe to retry at another one.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// This release doesn't support the request.
    #[error("not supported: {0}")]
    Unsupported(Arc<str>),
    /// There is no server with this name.
    #[error("no server is named {0:?}")]
    NoMember(Arc<str>),
    /// The cluster could not continue to work afterwards, so nothing was done. The text contains the reason
    /// and a remedy.
    #[error("{0}")]
    Unsafe(Arc<str>),
    /// This server doesn't have the sealing key that protects secrets. The text says how to set it.
    #[error("{0}")]
    NoSealKey(Arc<str>),
}

impl Error {
    /// Error for an outcome that doesn't belong to the proposed command, or no longer has its details.
    pub fn unexpected(outcome: &Outcome) -> Self {
        Self::Unknown(format!("the registry answered with {outcome:?}").into())
    }

    /// Converts the error of a later step of a call that has written something already, which `done`
    /// describes. Every other error than [`Error::Unknown`] would say that the call had no effect.
    #[must_use]
    pub fn after_write(self, done: &str) -> Self {
        let why = match self {
            Self::Unknown(why) => why.to_string(),
            other => other.to_string(),
        };
        Self::Unknown(format!("{done}: {why}").into())
    }
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Self {
        Self::Refused(error.into())
    }
}

/// Current role of a server in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The server is the leader, which orders the writes.
    Leader,
    /// The server follows the leader and has a vote.
    Follower,
    /// The server asks for votes, or it was the leader and has lost contact with a majority of the voters.
    Candidate,
    /// The server follows the leader without a vote.
    #[default]
    Learner,
}

/// Status of this server and its cluster.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// Name of this server.
    pub name: NodeName,
    /// Raft node id of this server.
    pub node_id: u64,
    /// Id of the cluster, a UUID.
    pub cluster_id: Arc<str>,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// Role of this server.
    pub role: Role,
    /// Name of the leader, if one is known. A leader that has lost contact with a majority reports none.
    pub leader: Option<NodeName>,
    /// Time since the last contact with the leader. It is zero on the leader itself, or the time since its
    /// last contact with a majority if it has lost that.
    pub last_contact: Option<Duration>,
    /// Current Raft term.
    pub term: u64,
    /// Index of the last log entry that was written.
    pub last_log: u64,
    /// Index of the last log entry that was committed.
    pub committed: u64,
    /// Index of the last log entry that was applied.
    pub applied: u64,
    /// Newest change index that was applied.
    pub index: Index,
    /// Cluster time of the last applied entry.
    pub time: Time,
    /// Feature level in force.
    pub rules: u32,
    /// Size of the state in bytes.
    pub state_bytes: u64,
    /// Size in bytes above which writes that enlarge the state are rejected.
    pub state_quota: u64,
    /// Set if the server is ready to serve. It has then applied everything that it knew to be committed at
    /// its start, has not been without a leader for long, and its disk accepts writes.
    pub ready: bool,
}

/// Administrative command.
#[derive(Clone, Debug)]
pub enum AdminCommand {
    /// Write a checkpoint now.
    Checkpoint,
    /// Remove a server permanently.
    RemoveMember {
        /// Name of the server.
        name: Arc<str>,
        /// Remove it even if too few of the remaining servers respond.
        forced: bool,
    },
    /// Remove this server permanently and stop it.
    Leave,
    /// Transfer leadership from the leader to another server.
    Transfer {
        /// Name of the new leader; `None` selects the server with the most complete log.
        name: Option<Arc<str>>,
    },
    /// Report the servers as the leader sees them, or as this server does if the request allows stale reads.
    ReportServers,
    /// Remove one server permanently, but no other one of its name.
    RemoveServer {
        /// Raft node id of the server.
        id: u64,
    },
    /// Report the state of the last upgrade.
    UpgradeStatus,
    /// Enable the newest feature level that all servers support now. Downgrading to an older release is no
    /// longer possible afterwards.
    FinalizeUpgrade,
}

impl AdminCommand {
    /// Right that a client needs to execute the command on the server `name`.
    pub fn need(&self, dialect: Dialect, name: &NodeName) -> Need {
        match self {
            Self::UpgradeStatus | Self::ReportServers => Need::unnamed(Access::Read, Resource::Operator),
            // As in Consul, an agent leaves with the right to write it.
            Self::Leave if dialect == Dialect::Consul => {
                Need::named(Access::Write, Resource::Agent, name.as_str())
            }
            Self::Checkpoint
            | Self::RemoveMember { .. }
            | Self::RemoveServer { .. }
            | Self::Leave
            | Self::Transfer { .. }
            | Self::FinalizeUpgrade => Need::unnamed(Access::Write, Resource::Operator),
        }
    }
}

/// Outcome of an administrative command.
#[derive(Clone, Debug)]
pub enum AdminOutcome {
    /// A checkpoint was written.
    Checkpointed {
        /// Index of the last log entry that the checkpoint includes.
        position: u64,
    },
    /// The server is no longer a member.
    Removed {
        /// Raft node id of the server.
        id: u64,
    },
    /// This server is no longer a member and is stopping.
    Left,
    /// Another server is the leader now.
    Transferred {
        /// Name of the new leader.
        name: Arc<str>,
    },
    /// Servers of the cluster.
    Servers(ServersReport),
    /// State of the last upgrade.
    Upgrade(UpgradeStatus),
}

/// Servers of the cluster, as one of them sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServersReport {
    /// Raft term of the server that reports.
    pub term: u64,
    /// Index of the log entry that set the members.
    pub members_index: u64,
    /// Servers by Raft node id.
    pub servers: Vec<ServerReport>,
}

/// Server of the cluster, as the leader sees it. Other servers know less about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerReport {
    /// Raft node id.
    pub id: u64,
    /// Id of its node in the catalog, a UUID.
    pub uuid: Arc<str>,
    /// Name.
    pub name: Arc<str>,
    /// Address for the other servers.
    pub peer_address: Arc<str>,
    /// True for a voter, false for a learner.
    pub votes: bool,
    /// True for the leader.
    pub leads: bool,
    /// Index of the last log entry that it is known to have.
    pub last_log: Option<u64>,
    /// Time since its last response to the leader.
    pub last_contact: Option<Duration>,
    /// True if it is healthy by the settings of the autopilot.
    pub healthy: bool,
    /// Time since when it is healthy, or isn't.
    pub since: Option<WallTime>,
}
