//! Commands and rows that exist for etcd's API: nested transactions, announced members, alarms, and tokens of
//! users.
//!
//! Keys, leases, users and roles are the same for all APIs, so they aren't here.

mod cluster;
mod txn;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::{
    cluster::{Alarm, AlarmKind, Announcement, EtcdCluster},
    txn::{KeyDelete, KeyOp, KeyOpResult, KeyPut, LeaseChoice, NestedTxn, TxnResult},
};
use crate::{
    access::{SecretHash, UserLogin},
    codec,
    command::LeaseGrant,
    limits,
    outcome::Rejection,
    time::Ttl,
};

/// Name of the URL of etcd's API among the further addresses of a member.
pub const ADDRESS_NAME: &str = "etcd";

/// Change that only etcd's API asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdUpdate {
    /// Create a lease whose time to live may exceed [`limits::TTL_MAX`].
    GrantLongLease(LeaseGrant),
    /// Announce a server that will join.
    AnnounceMember {
        /// Member id that the server gets.
        id: u64,
        /// Addresses for other servers.
        peer_urls: Vec<Arc<str>>,
        /// True if the server gets no vote until it is promoted.
        is_learner: bool,
    },
    /// Announce other addresses of a member.
    MoveMember {
        /// Member id.
        id: u64,
        /// Addresses for other servers.
        peer_urls: Vec<Arc<str>>,
    },
    /// Allow the learner with this member id to get a vote.
    PromoteMember(u64),
    /// Withdraw the announcement of a server that hasn't joined, by its member id.
    WithdrawMember(u64),
    /// Raise an alarm.
    RaiseAlarm(Alarm),
    /// End an alarm.
    DisarmAlarm(Alarm),
    /// Store or extend the token of a user. The server that verified the password or the token sends this.
    KeepToken {
        /// Hash of the token.
        secret: SecretHash,
        /// Holder of the token.
        login: UserLogin,
        /// Time from now at which the token ends.
        ttl: Ttl,
    },
}

impl EtcdUpdate {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if codec::encoded_len(self) > limits::ETCD_UPDATE_BYTES_MAX as u64 {
            return Err(EtcdRejection::RequestTooLarge.into());
        }
        match self {
            Self::GrantLongLease(grant) if grant.ttl > limits::LONG_LEASE_TTL_MAX => {
                Err(EtcdRejection::TtlTooLarge.into())
            }
            _ => Ok(()),
        }
    }

    /// Name of the setting that an operator changes with this update. `None` if it is no operator's.
    pub(crate) fn setting(&self) -> Option<&'static str> {
        match self {
            Self::AnnounceMember { .. }
            | Self::MoveMember { .. }
            | Self::PromoteMember(_)
            | Self::WithdrawMember(_) => Some("members"),
            Self::RaiseAlarm(_) | Self::DisarmAlarm(_) => Some("alarms"),
            Self::GrantLongLease(_) | Self::KeepToken { .. } => None,
        }
    }
}

/// Reason why a command of etcd's API was rejected. The texts are etcd's, because its clients compare them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the text of each variant describes it")]
pub enum EtcdRejection {
    #[error("key not found")]
    KeyNotFound,
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    #[error("too many operations in txn request")]
    TooManyOperations,
    #[error("request is too large")]
    RequestTooLarge,
    #[error("too large lease TTL")]
    TtlTooLarge,
    #[error("mvcc: database space exceeded")]
    NoSpace,
    #[error("corrupt cluster")]
    Corrupt,
    #[error("member ID already exist")]
    MemberExists,
    #[error("member not found")]
    MemberNotFound,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("can only promote a learner member")]
    NotLearner,
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("too many learner members in cluster")]
    TooManyLearners,
    #[error("unhealthy cluster")]
    Unhealthy,
    #[error("user name is empty")]
    UserNameEmpty,
    #[error("user name already exists")]
    UserExists,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name is empty")]
    RoleNameEmpty,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    #[error("root user does not exist")]
    NoRootUser,
    #[error("root user does not have root role")]
    NoRootRole,
    #[error("invalid auth management")]
    InvalidAuthManagement,
}
