//! Settings of the API, and what it needs from the server around it.

use std::{fmt, str::FromStr, sync::Arc, time::Duration};

use spine_core::Time;

use crate::TokenSettings;

/// Settings of etcd's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Version of etcd that is reported. Clients choose their features by it.
    pub version: ApiVersion,
    /// Interval between the progress notices of a watcher without events.
    pub progress_interval: Duration,
    /// Tokens that users get for their passwords.
    pub tokens: TokenSettings,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            version: ApiVersion { minor: 6, patch: 0 },
            // An apiserver resumes a watch from its last notice, which must not be compacted by then.
            progress_interval: Duration::from_secs(5),
            tokens: TokenSettings::default(),
        }
    }
}

/// Version of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiVersion {
    minor: u16,
    patch: u16,
}

impl ApiVersion {
    /// Version of the cluster and its storage, which has no patch level.
    pub(crate) fn of_cluster(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// Major and minor number, such as `3.6`.
    pub(crate) fn without_patch(self) -> String {
        format!("3.{}", self.minor)
    }
}

impl FromStr for ApiVersion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers: Result<Vec<u16>, _> = text.trim_start_matches('v').split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[3, minor]) => Ok(Self { minor, patch: 0 }),
            Ok(&[3, minor, patch]) => Ok(Self { minor, patch }),
            Ok(_) | Err(_) => Err("expected a version of etcd 3, such as 3.6.0"),
        }
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

/// Server around the API. No method may wait.
pub trait Host: Send + Sync + 'static {
    /// Position of this server in Raft. Every call asks for it, so it must be cheap.
    fn raft(&self) -> RaftPosition;

    /// True if this server can't apply writes, because its disk or its apply loop is stuck.
    fn is_stuck(&self) -> bool {
        false
    }

    /// True if this server speaks TLS with the other servers.
    fn has_peer_tls(&self) -> bool {
        false
    }

    /// Present cluster time, as far as this server knows it.
    fn cluster_time(&self) -> Time;

    /// Random bits that nobody can predict.
    fn random_bits(&self) -> u128;

    /// Options of the ports that other machines reach in plain text, unless the operator has accepted that.
    fn unprotected_ports(&self) -> &[String];

    /// Adds the metrics of Raft, the disk, the network and the process under etcd's names.
    fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry);
}

/// Position of a server in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftPosition {
    /// Current term.
    pub term: u64,
    /// Raft node id of the leader, if one is known.
    pub leader: Option<u64>,
    /// True if the server has no vote.
    pub is_learner: bool,
}

/// Connection on which a request has arrived.
#[derive(Clone, Debug, Default)]
pub struct ClientConnection {
    /// Network address of the client.
    pub address: Option<Arc<str>>,
    /// True if the client doesn't use TLS.
    pub is_plain: bool,
    /// Common name in the client's verified certificate.
    pub common_name: Option<Arc<str>>,
}
