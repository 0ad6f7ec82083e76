//! Results of requests. A request either has an [`Outcome`] or a [`Rejection`]. A rejection is deterministic:
//! every node gives the same one, and a rejected request writes nothing.

mod txn;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::txn::{CatalogDone, CatalogOpUnmet, CatalogUnmet, OpDone, OpUnmet, Unmet};
use crate::{
    ByteSize,
    access::{Refusal, Stale},
    etcd::{EtcdRejection, TxnResult},
    id::{CheckId, Index, InstanceId, Key, LeaseId, NameError, NodeName, Revision, SessionId},
    identity::IdentityRejection,
    link::LinkRejection,
    stored::StoredDone,
    time::Ttl,
};

/// Result of one applied request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Applied {
    /// Index of the request. A repeated request has the index of its first application.
    pub index: Index,
    /// Effect of the request, or the reason why it was rejected.
    pub result: Result<Outcome, Rejection>,
}

/// Effect of a request that was not rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A put succeeded: the key was written, or it already had this content.
    Put {
        /// Revision of the store after the put.
        revision: Revision,
        /// True if the put changed anything.
        written: bool,
    },
    /// The guard did not hold. Nothing was written.
    GuardFailed {
        /// Revision of the store.
        revision: Revision,
    },
    /// A delete succeeded.
    Deleted {
        /// Number of deleted keys.
        count: u64,
        /// Revision of the store after the delete.
        revision: Revision,
    },
    /// The history up to a revision was compacted.
    Compacted,
    /// A registration succeeded.
    Registered {
        /// True if the registration changed anything.
        changed: bool,
    },
    /// A deregistration succeeded. It also succeeds if there was nothing to remove.
    Deregistered {
        /// True if the row existed.
        found: bool,
    },
    /// The check has the reported status.
    CheckUpdated {
        /// True if the report created the check (`UpdateSource::ServiceOrImplicit`).
        created: bool,
    },
    /// A lease was created.
    LeaseGranted {
        /// Id of the lease.
        id: LeaseId,
        /// Granted time to live. It may be longer than requested.
        ttl: Ttl,
    },
    /// A lease was revoked.
    LeaseRevoked {
        /// Number of keys deleted with the lease.
        keys: u64,
    },
    /// Result of each renewal, in order.
    Renewed(Vec<Renewed>),
    /// A pulse ended rows that were due.
    Pulsed {
        /// Number of ended rows.
        ended: u64,
        /// True if more rows are due, so another pulse is needed.
        more: bool,
    },
    /// A request session was opened.
    SessionOpened(SessionId),
    /// The row of a member, or its further addresses, are stored.
    MemberUp,
    /// The CA root was stored and is now the active one.
    CaRootSet,
    /// This feature level is now in force.
    RulesRaised(u32),
    /// The request was applied before, at the index given. Its outcome was too large to keep.
    AlreadyApplied,
    /// The member has the reported status.
    MemberStatus {
        /// True if the status changed.
        changed: bool,
    },
    /// A CA root exists already and stays active.
    CaRootExists,
    /// A transaction was executed.
    Txn {
        /// True if the conditions held and `then` was executed; false if `otherwise` was.
        held: bool,
        /// Result of each executed operation, in order.
        done: Vec<OpDone>,
        /// Revision of the store after the transaction.
        revision: Revision,
    },
    /// Operations of a transaction had unmet conditions. Nothing was written.
    TxnUnmet {
        /// True if the operations of `then` were tried; false if those of `otherwise` were.
        held: bool,
        /// All operations with unmet conditions, in order.
        unmet: Vec<OpUnmet>,
        /// Revision of the store.
        revision: Revision,
    },
    /// The server is not a member any more.
    MemberRemoved {
        /// True if it was a member.
        found: bool,
    },
    /// A catalog transaction was executed.
    CatalogTxn {
        /// Result of each operation, in order.
        done: Vec<CatalogDone>,
        /// Revision of the store after the transaction.
        revision: Revision,
    },
    /// Operations of a catalog transaction failed. Nothing was written.
    CatalogTxnUnmet {
        /// All failed operations, in order.
        unmet: Vec<CatalogOpUnmet>,
    },
    /// The quota of the state was set, in bytes.
    QuotaSet(u64),
    /// The longest hold of a mass failure was set. 0 disables holding.
    HoldLimitSet(Ttl),
    /// The hold of a mass failure was released.
    HoldReleased {
        /// Number of suspect instances during the hold.
        suspects: u64,
    },
    /// A governance update was executed.
    Governance(GovernanceDone),
    /// The part of the audit records that is kept was set.
    AuditKept,
    /// A secret or a key that protects secrets was changed, or the change was outdated.
    Secret(SecretDone),
    /// A change of an item that clients store for others was executed.
    Stored(StoredDone),
    /// The settings of the autopilot were handled.
    AutopilotSet {
        /// True if they were stored, false if the guard didn't hold.
        written: bool,
    },
    /// The keys of an interval are those of the snapshot.
    KeysRestored {
        /// Number of keys that were written, because they differed.
        written: u64,
        /// Number of keys that were removed.
        removed: u64,
    },
    /// The record of the mirror was changed.
    MirrorUpdated,
    /// A nested transaction was executed.
    NestedTxn(TxnResult),
    /// An update of etcd's API was executed.
    EtcdUpdated,
    /// An operation on the cluster was recorded.
    OperationRecorded,
    /// A change of an invitation, an identity or the cluster's CA was executed, or was in force already.
    IdentityChanged,
    /// A change of a link was executed.
    LinkChanged,
}

/// Result of a governance update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GovernanceDone {
    /// The row was created or replaced, or the grants are revoked.
    Stored,
    /// The row was removed, or the authority revoked.
    Removed {
        /// True if it existed.
        found: bool,
    },
    /// The guard did not hold. Nothing was written.
    GuardFailed {
        /// Index at which the row last changed. `None` if it doesn't exist.
        modify_index: Option<Index>,
    },
    /// Expired tokens and revocations were forgotten.
    Forgotten {
        /// True if there are more, so another request is needed.
        more: bool,
    },
}

/// Result of a change of secrets or of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretDone {
    /// A version was stored.
    Put {
        /// Number of the version.
        version: u64,
    },
    /// The secret, or its version, doesn't exist any more.
    Deleted {
        /// True if it existed.
        found: bool,
    },
    /// The newest version isn't the one that the author knows. Nothing was written.
    VersionConflict {
        /// Number of the newest version. 0 if there is no such secret.
        newest: u64,
    },
    /// A data key or a sealed form was stored.
    KeyStored,
    /// Another key or sealed form was stored in the meantime, or the key doesn't exist any more. Nothing was
    /// written.
    KeyConflict,
}

impl SecretDone {
    /// True if anything was written.
    pub fn is_written(self) -> bool {
        match self {
            Self::Put { .. } | Self::KeyStored => true,
            Self::Deleted { found } => found,
            Self::VersionConflict { .. } | Self::KeyConflict => false,
        }
    }
}

/// Result of one renewal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Renewed {
    /// The deadline was moved and is this far ahead. `None` if the renewed lease or registration has no
    /// deadline.
    Until(Option<Ttl>),
    /// The row does not exist or differs from what the client sent. The client's full command must be
    /// applied.
    NotARenewal,
    /// A right or a credential changed since the renewal was authorized. The leader authorizes it again.
    StaleAuthorization(Stale),
}

/// Reason why a request was rejected. A rejected request writes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// A field has an invalid value.
    #[error("{0}")]
    Invalid(Arc<str>),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A part of the request is too large.
    #[error("{what} is {size} bytes long, at most {limit} are allowed")]
    TooLarge {
        /// Name of the part that is too large.
        what: Arc<str>,
        /// Size of the part in bytes.
        size: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// A number of items exceeds its limit.
    #[error("too many {what}: at most {limit} are allowed")]
    TooMany {
        /// Name of the items.
        what: Arc<str>,
        /// Limit of their number.
        limit: u64,
    },
    /// The node does not exist.
    #[error("unknown node {0:?}")]
    UnknownNode(NodeName),
    /// The instance does not exist.
    #[error("unknown service ID {0:?}")]
    UnknownInstance(InstanceId),
    /// The check does not exist.
    #[error("unknown check ID {0:?}")]
    UnknownCheck(CheckId),
    /// A status was reported for a check that is not a TTL check.
    #[error("check ID {0:?} does not have associated TTL")]
    NotTtl(CheckId),
    /// The id exists on several nodes, and the request names none of them.
    #[error("{id:?} is on several nodes: {}", .nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", "))]
    Ambiguous {
        /// Ambiguous id.
        id: Arc<str>,
        /// Nodes that have the id.
        nodes: Vec<NodeName>,
    },
    /// The node id belongs to another node.
    #[error("node ID {id:?} belongs to node {owner:?}")]
    NodeIdTaken {
        /// Node id.
        id: Arc<str>,
        /// Name of the node that has the id.
        owner: NodeName,
    },
    /// A probe's result was sent under an outdated assignment.
    #[error("the assignment of check {0:?} is outdated")]
    StaleAssignment(CheckId),
    /// The lease does not exist.
    #[error("lease {0} not found")]
    UnknownLease(LeaseId),
    /// The id of the new lease is in use.
    #[error("lease {0} already exists")]
    LeaseExists(LeaseId),
    /// The requested revision was compacted.
    #[error("revision {asked} has been compacted; the oldest is {oldest}")]
    Compacted {
        /// Requested revision.
        asked: Revision,
        /// Oldest readable revision.
        oldest: Revision,
    },
    /// The requested revision does not exist yet.
    #[error("revision {asked} is in the future; the newest is {newest}")]
    FutureRevision {
        /// Requested revision.
        asked: Revision,
        /// Revision of the store.
        newest: Revision,
    },
    /// The state has reached its quota.
    #[error("the state holds {used} bytes of {limit}: delete keys or services before writing more")]
    QuotaExceeded {
        /// Size of the state in bytes.
        used: u64,
        /// Quota in bytes.
        limit: u64,
    },
    /// The request session does not exist. It was never opened, or ended after being idle for too long.
    #[error("unknown request session {0}")]
    UnknownSession(SessionId),
    /// The request was applied once, and its outcome was acknowledged and dropped. It is not applied again.
    #[error("request {sequence} of session {session} was answered and acknowledged before")]
    AnsweredBefore {
        /// Request session.
        session: SessionId,
        /// Sequence number of the request.
        sequence: u64,
    },
    /// The feature level can't be raised to this number: this release doesn't know it, or it isn't above the
    /// level in force.
    #[error("rules {asked} can't follow rules {current}")]
    RulesUnsupported {
        /// Requested feature level.
        asked: u32,
        /// Feature level in force.
        current: u32,
        /// Feature level in force, repeated. The newest level that a release knows must not be part of an
        /// outcome, because it differs between releases.
        known: u32,
    },
    /// The member does not exist, or its name belongs to a server with another id.
    #[error("member {name:?} with ID {id} is not known")]
    UnknownMember {
        /// Name of the server.
        name: NodeName,
        /// Raft node id of the server.
        id: u64,
    },
    /// A new lease names a check that is critical.
    #[error("check {0:?} is in critical state")]
    CheckCritical(CheckId),
    /// The command needs a higher feature level than the one in force.
    #[error("this needs rules {needed}; the cluster is at {current} {}", upgrade_advice(.older))]
    RulesTooLow {
        /// Feature level that the command needs.
        needed: u32,
        /// Feature level in force.
        current: u32,
        /// Servers that don't support the needed level, each with its release.
        older: Vec<(NodeName, Arc<str>)>,
    },
    /// The author may not do this. The leader refuses such a request before it is proposed.
    #[error("{0}")]
    Forbidden(Arc<Refusal>),
    /// A right or a credential changed between the authorization of the request and its application. The
    /// leader authorizes it again and proposes it once more.
    #[error("the authorization of the request is outdated: {0}")]
    StaleAuthorization(Stale),
    /// The first management token was created before.
    #[error("the first management token was created before (reset index: {reset_index})")]
    AlreadyBootstrapped {
        /// Index that an operator must name to create another one.
        reset_index: Index,
    },
    /// The key belongs to the mirrored registry, or its owner is being changed.
    #[error("the key {:?} is read-only here: it is copied from another registry", String::from_utf8_lossy(.0))]
    KeyMirrored(Key),
    /// The request doesn't fit the record of the mirror.
    #[error("{0}")]
    MirrorConflict(Arc<str>),
    /// A condition of etcd's API isn't met.
    #[error(transparent)]
    Etcd(#[from] EtcdRejection),
    /// A change of an invitation, an identity or the cluster's CA is refused.
    #[error(transparent)]
    Identity(#[from] IdentityRejection),
    /// The state has reached the size that most servers have memory for. Only a leader refuses with this, so it
    /// is no entry's result.
    #[error(
        "the state takes {used} bytes of memory, and most servers have room for {limit}: delete data, or raise the \
         servers' --memory-limit; `spine overview` names what fills it"
    )]
    MemoryFull {
        /// Memory of the state without its history, in bytes.
        used: u64,
        /// Memory that it may take, in bytes.
        limit: u64,
    },
    /// A link can't be read or changed.
    #[error(transparent)]
    Link(#[from] LinkRejection),
    /// The command would take a team beyond its quota.
    #[error(
        "the team {team} uses {} of its {}, and this doesn't fit{}: delete some of its data, or ask an administrator for \
         a larger quota",
        ByteSize(*used), ByteSize(*limit), largest_parts(largest)
    )]
    TeamQuotaExceeded {
        /// Name of the team.
        team: Arc<str>,
        /// Bytes that count for it.
        used: u64,
        /// Its quota in bytes.
        limit: u64,
        /// Largest parts of its use, with their bytes.
        largest: Vec<(Arc<str>, u64)>,
    },
}

fn largest_parts(parts: &[(Arc<str>, u64)]) -> String {
    let parts: Vec<_> = parts.iter().map(|(name, bytes)| format!("{name} {}", ByteSize(*bytes))).collect();
    if parts.is_empty() { String::new() } else { format!(" (largest: {})", parts.join(", ")) }
}

/// Row of the error table in the documentation: explains one kind of rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejectionRow {
    /// Code for programs. It never changes.
    pub code: &'static str,
    /// Meaning of the rejection.
    pub meaning: &'static str,
    /// Advice to the client.
    pub remedy: &'static str,
    /// True if the same request may succeed later without being changed.
    pub retry: bool,
}

impl Rejection {
    /// Row of the error table for this kind of rejection.
    pub fn row(&self) -> RejectionRow {
        let (code, meaning, remedy, retry) = match self {
            Self::Invalid(_) => {
                ("invalid", "a field has a value that it can't have", "correct the request", false)
            }
            Self::Name(_) => (
                "invalid_name",
                "a name is empty, too long or has control characters",
                "choose another name",
                false,
            ),
            Self::TooLarge { .. } => {
                ("too_large", "a part of the request is larger than allowed", "make it smaller", false)
            }
            Self::TooMany { .. } => (
                "too_many",
                "a limit on a number of items is reached",
                "send fewer, or remove some that are stored",
                true,
            ),
            Self::UnknownNode(_) => {
                ("unknown_node", "there is no such node", "register the node first", false)
            }
            Self::UnknownInstance(_) => (
                "unknown_instance",
                "there is no such instance",
                "check the node and the ID, which may differ from the name",
                false,
            ),
            Self::UnknownCheck(_) => (
                "unknown_check",
                "there is no such check",
                "check the node and the ID, which may differ from the name",
                false,
            ),
            Self::NotTtl(_) => (
                "not_ttl",
                "the check is not a TTL check, so it takes no reports",
                "register the check with a TTL",
                false,
            ),
            Self::Ambiguous { .. } => (
                "ambiguous",
                "several nodes have this ID",
                "name the node; Consul's API takes it in the calls of the catalog",
                false,
            ),
            Self::NodeIdTaken { .. } => (
                "node_id_taken",
                "another node has this node ID",
                "deregister the other node, or choose another ID",
                false,
            ),
            Self::StaleAssignment(_) => (
                "stale_assignment",
                "the check changed, or another server probes it",
                "drop the result",
                false,
            ),
            Self::UnknownLease(_) => (
                "unknown_lease",
                "the lease does not exist: it ended, or was never created",
                "check the ID, or create a new lease if it has ended",
                false,
            ),
            Self::LeaseExists(_) => (
                "lease_exists",
                "the lease's ID is in use",
                "choose another ID, or let the server choose",
                false,
            ),
            Self::Compacted { .. } => (
                "compacted",
                "the history at this revision was compacted",
                "read the present state and go on from its revision",
                false,
            ),
            Self::FutureRevision { .. } => (
                "future_revision",
                "the store has not reached this revision",
                "ask for a revision that was seen",
                true,
            ),
            Self::QuotaExceeded { .. } => (
                "quota_exceeded",
                "the state has reached its quota",
                "deletions still work, `spine overview` names what fills it, and --state-quota-bytes sets the quota",
                true,
            ),
            Self::TeamQuotaExceeded { .. } => (
                "team_quota_exceeded",
                "the write would take a team beyond its quota",
                "deletions still work, and `spine team write --merge --quota` sets the quota",
                true,
            ),
            Self::MemoryFull { .. } => (
                "memory_full",
                "the state has reached the size that most servers have memory for",
                "deletions still work, and --memory-limit sets a server's memory",
                true,
            ),
            Self::UnknownSession(_) => (
                "unknown_session",
                "the request session is not open",
                "open a new session; whether earlier requests were applied is unknown",
                false,
            ),
            Self::AnsweredBefore { .. } => (
                "answered_before",
                "the request was applied and its response acknowledged",
                "use a new sequence number for a new request",
                false,
            ),
            Self::RulesUnsupported { .. } => (
                "rules_unsupported",
                "not every server supports these rules",
                "upgrade every server first",
                false,
            ),
            Self::UnknownMember { .. } => (
                "unknown_member",
                "there is no such server, or another has taken its name",
                "look at the list of members",
                false,
            ),
            Self::CheckCritical(_) => (
                "check_critical",
                "a lease can't depend on a critical check",
                "wait until the check passes, or leave it out",
                true,
            ),
            Self::RulesTooLow { .. } => (
                "rules_too_low",
                "a server runs a release that doesn't support this",
                "upgrade every server; then `spine upgrade finalize` makes it available at once",
                true,
            ),
            Self::Forbidden(refusal) => return refusal.row(),
            Self::Identity(rejection) => return rejection.row(),
            Self::Link(rejection) => return rejection.row(),
            Self::StaleAuthorization(_) => (
                "stale_authorization",
                "a right or a credential changed while the request was on its way",
                "send the request again",
                true,
            ),
            Self::AlreadyBootstrapped { .. } => (
                "already_bootstrapped",
                "the first management token was created before",
                "use a management token; if all are lost, write the reset index to the file `acl-bootstrap-reset` in a server's data directory, and ask that server again",
                false,
            ),
            Self::KeyMirrored(_) => (
                "key_mirrored",
                "the key belongs to the mirrored registry, or its cutover is under way",
                "wait for the end of any cutover; then write it at its owner, or move its prefix here with \
                 `spine mirror cutover`",
                false,
            ),
            Self::Etcd(_) => ("etcd", "a condition of etcd's API isn't met", "correct the request", false),
            Self::MirrorConflict(_) => (
                "mirror_conflict",
                "the request doesn't fit the record of the mirror",
                "see `spine mirror status`",
                false,
            ),
        };
        RejectionRow { code, meaning, remedy, retry }
    }

    pub(crate) fn invalid(text: impl Into<Arc<str>>) -> Self {
        Self::Invalid(text.into())
    }

    pub(crate) fn too_many(what: &str, limit: usize) -> Self {
        Self::TooMany { what: what.into(), limit: limit as u64 }
    }
}

/// Text that names the servers with an older release, and says how to finish the upgrade.
fn upgrade_advice(older: &[(NodeName, Arc<str>)]) -> String {
    let runs: Vec<_> = older.iter().map(|(name, version)| format!("{name} runs {version}")).collect();
    match &runs[..] {
        [] => "until the upgrade is final: run `spine upgrade finalize`, or wait (`spine upgrade status` says how long)"
            .to_owned(),
        [one] => format!("since {one}: upgrade it, then run `spine upgrade finalize`"),
        several => format!(
            "since {}: upgrade them, then run `spine upgrade finalize`",
            several.join(", ")
        ),
    }
}
