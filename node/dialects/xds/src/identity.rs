//! Identity of a client, which it states in the first request of a stream.

use std::{collections::BTreeMap, net::IpAddr};

use prost_types::{Struct, value::Kind};
use spine_core::{InstanceId, InstanceKey, NameError, NodeName, ServiceName};

use crate::{envoy::Node, limits};

/// Field of the metadata with the node on which a sidecar is registered.
const NODE_NAME: &str = "node_name";
/// Field of the metadata with the address on which a gateway listens.
const GATEWAY_ADDRESS: &str = "gateway_address";

/// Field of the metadata that a proxy has if its command drains it.
pub(crate) const DRAINED: &str = "drained";

/// Client of the xDS server. This is a claim: the stream's credential must have the rights for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Envoy beside an instance. The key is that of the proxy's own registration.
    Sidecar(InstanceKey),
    /// Envoy for callers from outside of the mesh.
    Gateway {
        /// Name of its `ingress-gateway` config entry, and its name in intentions.
        name: ServiceName,
        /// Address on which it listens.
        address: IpAddr,
    },
    /// gRPC client without a proxy, with a name for people.
    Proxyless(String),
}

/// Error in the identity of a client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidIdentity {
    #[error(
        "the first request needs a node.id of 1 to {} bytes: `spine connect` writes a bootstrap with one",
        limits::XDS_NAME_BYTES_MAX
    )]
    Id,
    #[error("node.metadata.{GATEWAY_ADDRESS} must be an IP address")]
    Address,
    #[error(transparent)]
    Name(#[from] NameError),
}

impl Identity {
    /// Id of the client.
    pub fn id(&self) -> &str {
        match self {
            Self::Sidecar(key) => key.id.as_str(),
            Self::Gateway { name, .. } => name.as_str(),
            Self::Proxyless(id) => id,
        }
    }

    /// Kind of the client, for lists and metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Sidecar(_) => "sidecar",
            Self::Gateway { .. } => "gateway",
            Self::Proxyless(_) => "grpc",
        }
    }

    /// Encodes the identity for the first request of a stream.
    pub fn to_node(&self) -> Node {
        let fields = self.metadata().into_iter().map(|(name, value)| (name.to_owned(), value.into()));
        Node {
            id: self.id().into(),
            cluster: self.kind().into(),
            metadata: Some(Struct { fields: fields.collect() }),
        }
    }

    pub(crate) fn metadata(&self) -> BTreeMap<&'static str, String> {
        match self {
            Self::Sidecar(key) => [(NODE_NAME, key.node.to_string())].into(),
            Self::Gateway { address, .. } => [(GATEWAY_ADDRESS, address.to_string())].into(),
            Self::Proxyless(_) => BTreeMap::new(),
        }
    }

    pub(crate) fn from_node(node: Option<&Node>) -> Result<Self, InvalidIdentity> {
        let has_id = |node: &&Node| (1..=limits::XDS_NAME_BYTES_MAX).contains(&node.id.len());
        let node = node.filter(has_id).ok_or(InvalidIdentity::Id)?;
        let text = |name| match &node.metadata.as_ref()?.fields.get(name)?.kind {
            Some(Kind::StringValue(text)) => Some(text),
            _ => None,
        };
        Ok(if let Some(address) = text(GATEWAY_ADDRESS) {
            Self::Gateway {
                name: ServiceName::parse(&node.id)?,
                address: address.parse().map_err(|_| InvalidIdentity::Address)?,
            }
        } else if let Some(name) = text(NODE_NAME) {
            Self::Sidecar(InstanceKey { node: NodeName::parse(name)?, id: InstanceId::parse(&node.id)? })
        } else {
            Self::Proxyless(node.id.clone())
        })
    }
}

/// True if the command of a proxy drains it.
pub(crate) fn is_drained(node: Option<&Node>) -> bool {
    node.and_then(|node| node.metadata.as_ref()).is_some_and(|metadata| metadata.fields.contains_key(DRAINED))
}
