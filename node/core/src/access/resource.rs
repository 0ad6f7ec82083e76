//! Resources: the kinds of items that rules protect.

use serde::{Deserialize, Serialize};

/// Kind of item that a rule protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// Instances of a service and their checks, by the service's name.
    Service,
    /// Rows of nodes and the checks of the nodes themselves, by the node's name.
    Node,
    /// Keys of the key/value store.
    Key,
    /// Sessions, by the name of the node with which they end.
    Session,
    /// User events, by their name.
    Event,
    /// Prepared queries, by their name.
    Query,
    /// Operations of a server's agent API, by the name of its node.
    Agent,
    /// Intentions, by the name of the destination service.
    Intention,
    /// Secrets for services, by their name.
    Secret,
    /// Configuration entries, as `KIND/NAME`.
    Config,
    /// Administration of the cluster. It has no names.
    Operator,
    /// Credentials, policies, authorities and the mode (`acl` in Consul). It has no names.
    Governance,
    /// Keys of Consul's gossip encryption. It has no names.
    Keyring,
    /// Settings of the whole service mesh. It has no names.
    Mesh,
    /// Connections to other clusters. It has no names.
    Peering,
}

impl Resource {
    /// All resources, in their order.
    pub const ALL: [Self; 15] = [
        Self::Service,
        Self::Node,
        Self::Key,
        Self::Session,
        Self::Event,
        Self::Query,
        Self::Agent,
        Self::Intention,
        Self::Secret,
        Self::Config,
        Self::Operator,
        Self::Governance,
        Self::Keyring,
        Self::Mesh,
        Self::Peering,
    ];

    /// Name of the resource in grants, messages and scripts.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Node => "node",
            Self::Key => "key",
            Self::Session => "session",
            Self::Event => "event",
            Self::Query => "query",
            Self::Agent => "agent",
            Self::Intention => "intention",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Operator => "operator",
            Self::Governance => "governance",
            Self::Keyring => "keyring",
            Self::Mesh => "mesh",
            Self::Peering => "peering",
        }
    }

    /// Parses the name of a resource.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|resource| resource.as_str() == word)
    }

    /// True if the items of this resource have names. The others are accessed under the empty name.
    pub const fn has_names(self) -> bool {
        match self {
            Self::Service
            | Self::Node
            | Self::Key
            | Self::Session
            | Self::Event
            | Self::Query
            | Self::Agent
            | Self::Intention
            | Self::Secret
            | Self::Config => true,
            Self::Operator | Self::Governance | Self::Keyring | Self::Mesh | Self::Peering => false,
        }
    }

    /// True if names are compared without regard to the case of ASCII letters, because they are names of
    /// services or nodes.
    pub const fn ignores_case(self) -> bool {
        match self {
            Self::Service | Self::Node | Self::Session | Self::Agent | Self::Intention | Self::Config => true,
            Self::Key
            | Self::Event
            | Self::Query
            | Self::Secret
            | Self::Operator
            | Self::Governance
            | Self::Keyring
            | Self::Mesh
            | Self::Peering => false,
        }
    }
}
