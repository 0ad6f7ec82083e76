//! Resources: encoded messages with names and versions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, ops,
    sync::Arc,
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    envoy::{self, Packed},
    limits,
};

/// Name of a resource, unique in its type.
pub(crate) type Name = Arc<str>;

/// Type of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceType {
    /// Settings of the connections to a set of instances.
    Cluster,
    /// Addresses of a cluster's instances.
    Endpoints,
    /// Certificates and keys.
    Secret,
    /// Port with its filters.
    Listener,
    /// Routes of a listener.
    Routes,
}

impl ResourceType {
    /// All types, in the order in which they are sent.
    pub const ALL: [Self; 5] = [Self::Cluster, Self::Endpoints, Self::Secret, Self::Listener, Self::Routes];

    /// Type URL in requests and responses.
    pub const fn url(self) -> &'static str {
        match self {
            Self::Cluster => envoy::Cluster::TYPE_URL,
            Self::Endpoints => envoy::ClusterLoadAssignment::TYPE_URL,
            Self::Secret => envoy::Secret::TYPE_URL,
            Self::Listener => envoy::Listener::TYPE_URL,
            Self::Routes => envoy::RouteConfiguration::TYPE_URL,
        }
    }

    /// Type with this URL.
    pub fn from_url(url: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.url() == url)
    }

    /// Name for lists and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Endpoints => "endpoints",
            Self::Secret => "secret",
            Self::Listener => "listener",
            Self::Routes => "routes",
        }
    }

    /// True if a client can subscribe to all resources of the type.
    pub const fn has_wildcard(self) -> bool {
        matches!(self, Self::Cluster | Self::Listener)
    }
}

/// One value for each type of resource.
#[derive(Clone, Default)]
pub(crate) struct ByType<T>([T; ResourceType::ALL.len()]);

impl<T> ops::Index<ResourceType> for ByType<T> {
    type Output = T;

    fn index(&self, kind: ResourceType) -> &T {
        &self.0[kind as usize]
    }
}

impl<T> ops::IndexMut<ResourceType> for ByType<T> {
    fn index_mut(&mut self, kind: ResourceType) -> &mut T {
        &mut self.0[kind as usize]
    }
}

/// Hash of the content of one resource, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version(pub u64);

impl Version {
    /// Bits that are set in the version of each outbound listener.
    const OUTBOUND: u64 = 0xff_ffff << 40;

    pub(crate) fn of(content: &[u8]) -> Self {
        Self(xxh3_64(content))
    }

    /// Version of a set of resources, whatever their order.
    pub(crate) fn of_set(versions: impl Iterator<Item = Self>) -> Self {
        Self(versions.fold(1, |sum, version| sum.wrapping_add(version.0)))
    }

    /// Other version for the same content, with which a client can't resume.
    pub(crate) fn provisional(self) -> Self {
        Self(!self.0)
    }

    /// Version for a listener through which a sidecar's instance calls others. By it a server recognizes
    /// these among the listeners of a client for which it may read nothing.
    pub(crate) fn of_outbound_listener(self) -> Self {
        Self(self.0 | Self::OUTBOUND)
    }

    pub(crate) fn is_of_outbound_listener(self) -> bool {
        self == self.of_outbound_listener()
    }

    /// Parses a version that a client has. Any other text gives a version that nothing has.
    pub(crate) fn parse(text: &str) -> Self {
        u64::from_str_radix(text, 16).map_or_default(Self)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Resource as it is sent. It has no `Debug`, because it may hold a private key.
pub(crate) struct Resource {
    pub kind: ResourceType,
    pub name: Name,
    pub version: Version,
    pub body: Bytes,
    /// Clusters to which a listener or routes send traffic.
    pub clusters: BTreeSet<Name>,
    /// True for the endpoints of a cluster without instances.
    pub is_empty: bool,
    /// Routes for a client that rejects these.
    pub fallback: Option<Arc<Self>>,
    /// Version of a better resource that this server may not send. A client that has it keeps it.
    pub better_version: Option<Version>,
}

impl Resource {
    pub(crate) fn new<M: Packed>(name: &str, message: &M) -> Self {
        let body = message.encode_to_vec();
        Self {
            kind: ResourceType::from_url(M::TYPE_URL).expect("the builders pass resources, not their parts"),
            name: name.into(),
            version: Version::of(&body),
            body: body.into(),
            clusters: BTreeSet::new(),
            is_empty: false,
            fallback: None,
            better_version: None,
        }
    }

    /// True if a client with this version needs no other.
    pub(crate) fn is_met_by(&self, version: Version) -> bool {
        version == self.version || Some(version) == self.better_version
    }

    pub(crate) fn pack(&self) -> envoy::Any {
        envoy::Any { type_url: self.kind.url().into(), value: self.body.clone() }
    }
}

/// Resources of one type.
pub(crate) type Resources = BTreeMap<Name, Arc<Resource>>;

/// Configuration of one client, or a part of it. A whole one has exactly the resources that the client will
/// subscribe to.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub resources: ByType<Resources>,
    /// Parts of the configuration that were left out, with the reasons.
    pub warnings: BTreeSet<Arc<str>>,
}

impl Snapshot {
    /// Adds a resource, unless there is one with its name.
    pub(crate) fn add(&mut self, resource: impl Into<Arc<Resource>>) {
        let resource = resource.into();
        self.resources[resource.kind].entry(resource.name.clone()).or_insert(resource);
    }

    pub(crate) fn warn(&mut self, text: impl Into<Arc<str>>) {
        if self.warnings.len() < limits::PROXY_WARNINGS_MAX {
            self.warnings.insert(text.into());
        }
    }

    /// Adds the resources and warnings of a part. They are shared, not copied.
    pub(crate) fn extend(&mut self, part: &Self) {
        for resource in part.resources.0.iter().flat_map(Resources::values) {
            self.add(resource.clone());
        }
        for warning in &part.warnings {
            self.warn(warning.clone());
        }
    }
}
