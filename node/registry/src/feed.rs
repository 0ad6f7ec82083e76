//! The feed: lists of services, sent once and then only as far as they change.
//!
//! ```text
//!  Hub ──events──► publisher ──► lists, each with its recent changes
//!  leader ◄─read index─┘ │                     ▲ positions
//!                        └──marks──► inbox ──► Follower ──► messages of one stream
//! ```
//!
//! One task of a server, the [`publisher`], waits in the hub. It keeps a [`list`] for each followed service, and
//! reads only the rows that events name ([`changes`]). A [`Follower`] has a [`position`] in each of its lists,
//! from which it makes the next piece with the rights of its [`reader`].
//!
//! Invariants:
//! - The publisher's work doesn't depend on who follows a list, apart from one mark for each follower.
//! - A follower has no queue of changes. One that is behind a list's recent changes gets the list again.
//! - Lists and rights are of the same state, so equal indexes mean equal lists.
//! - A beat names a leader only while a recent read index is covered by all that was sent.

mod beats;
mod changes;
mod dns;
mod follower;
mod followers;
mod list;
mod position;
mod publisher;
mod reader;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use spine_core::{Endpoint, Index, InstanceKey, NodeName, ServiceName, WallTime};

pub use self::follower::Follower;
pub(crate) use self::publisher::PublisherSlot;
use crate::{
    registry::{Context, Credential, Error, Registry},
    shares::VersionShares,
};

/// Services of a subscription, by names in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selector {
    /// One service.
    Service(ServiceName),
    /// All services whose names begin like this. [`ServiceName::least`] selects every service.
    Prefix(ServiceName),
}

impl Selector {
    fn selects(&self, service: &ServiceName) -> bool {
        match self {
            Self::Service(name) => name == service,
            Self::Prefix(prefix) => service.as_str().starts_with(prefix.as_str()),
        }
    }

    fn is_prefix(&self) -> bool {
        matches!(self, Self::Prefix(_))
    }
}

/// Request to follow services.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// Services to follow.
    pub selector: Selector,
    /// Sender with whose rights the lists are read.
    pub cx: Context,
    /// Encoding of the instances.
    pub form: Form,
    /// Set if the lists have what DNS shows to a host. The sender must be that host's agent.
    pub dns: Option<DnsScope>,
    /// Copies that the client has.
    pub resume: Resume,
}

impl Subscription {
    /// Fetches the keys that its credential needs. A fetch that is given up goes on, for the client's next attempt.
    pub async fn prepare(&self, registry: &dyn Registry) {
        if let Some(credential) = &self.cx.credential {
            let state = registry.hub().newest();
            registry.access().begin_to_prepare(&state, credential.secret());
            registry.access().prepare(&state, Some(credential)).await;
        }
    }
}

/// Encoding of instances. Followers with the same one share the bytes of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Messages of the native API.
    Message,
    /// Encoding of the rows.
    Stored,
}

/// Part of a service that a host asks for in DNS.
#[derive(Clone, Debug)]
pub struct DnsScope {
    /// Node of the host.
    pub host: NodeName,
    /// Tag in any case, without which an instance is left out.
    pub tag: Option<Arc<str>>,
}

/// Settings with which this server's DNS reads the registry.
#[derive(Clone, Debug)]
pub struct DnsAccess {
    /// Credential for DNS.
    pub credential: Option<Credential>,
    /// True if instances with warnings are left out, too.
    pub only_passing: bool,
}

/// Returns the present settings of DNS. `None` if this server has no DNS.
pub type DnsSource = Box<dyn Fn() -> Option<DnsAccess> + Send + Sync>;

/// Copies from an earlier stream.
#[derive(Clone, Debug, Default)]
pub struct Resume {
    /// Cluster that they belong to.
    pub cluster_id: Arc<str>,
    /// Index below which no list may be sent.
    pub index: Index,
    /// Digests, by the names of the services in lower case.
    pub digests: Vec<(ServiceName, u64)>,
}

/// Message of a stream.
#[derive(Debug)]
pub enum Message {
    /// Piece of a list of the subscription with this id.
    Update(u64, ListUpdate),
    /// Each list of this subscription was sent completely.
    Synced(u64),
    /// This subscription has ended.
    Ended(u64, Error),
    /// Sign of life.
    Beat(Beat),
}

/// Piece of a list or of its changes.
#[derive(Debug)]
pub struct ListUpdate {
    /// Name of the service in lower case.
    pub service: ServiceName,
    /// Encoding that the subscription has asked for.
    pub form: Form,
    /// True if the list begins anew.
    pub reset: bool,
    /// Instances that have left it.
    pub removed: Vec<InstanceKey>,
    /// New and changed instances.
    pub instances: Vec<SentInstance>,
    /// Set if the list is complete with this piece.
    pub head: Option<ListHead>,
    /// Shares of the service's versions. Only a complete list in the [stored form](Form::Stored) has them.
    pub shares: VersionShares,
}

/// Properties of a complete list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListHead {
    /// Index of a server's answer with this list.
    pub index: Index,
    /// True if instances are left out because the credential may not read them.
    pub is_restricted: bool,
    /// Digest with which another stream resumes.
    pub digest: u64,
    /// Time at which the credential expires.
    pub credential_expires: Option<WallTime>,
}

/// Instance as one follower may see it.
#[derive(Debug)]
pub struct SentInstance {
    endpoint: Endpoint,
    /// Set for a change of which nothing is concealed from this follower.
    shared: Option<Arc<Encodings>>,
}

/// Bytes of a changed instance, by [`Form`].
type Encodings = [OnceLock<Bytes>; 2];

impl SentInstance {
    /// The instance.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Bytes of the instance. For a change, only the first follower with this form calls `encode`.
    pub fn encoded(&self, form: Form, encode: impl FnOnce(&Endpoint) -> Vec<u8>) -> Bytes {
        let encoded = || encode(&self.endpoint).into();
        match &self.shared {
            Some(shared) => shared[form as usize].get_or_init(encoded).clone(),
            None => encoded(),
        }
    }
}

/// Statement on how current the lists of a stream are.
#[derive(Clone, Debug)]
pub struct Beat {
    /// The cluster and this server.
    pub cluster: Arc<ClusterFacts>,
    /// True for the first beat of a stream.
    pub is_first: bool,
    /// Index up to which everything was sent.
    pub index: Index,
    /// Every write that was acknowledged longer ago was sent. `None` if no leader vouches for that.
    pub lag: Option<Duration>,
    /// Number of the newest complete [sync](Follower::sync), or 0.
    pub sync: u64,
    /// Time since it was requested, or since the stream began.
    pub since_sync: Duration,
}

/// Facts about the cluster that anybody may know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFacts {
    /// Id of the cluster.
    pub id: Arc<str>,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// True if this server is ready.
    pub is_ready: bool,
    /// Index of the last change of the members.
    pub members_index: Index,
    /// True if a request that no rule matches is allowed.
    pub allows_by_default: bool,
    /// Longest time between two beats.
    pub beat_interval: Duration,
}
