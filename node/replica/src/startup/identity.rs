//! Identity of a node: cluster id and node id. It is created once. Every log segment and every checkpoint
//! contains it.

use std::{fmt, str::FromStr, sync::Arc};

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{raft::wire::Malformed, world::rng::Rng};

/// Cluster id: random, created with the cluster. Its text form is a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Creates the id of a new cluster.
    pub fn random(rng: &dyn Rng) -> Self {
        let id = uuid::Builder::from_random_bytes(rng.wide_bits().to_be_bytes()).into_uuid();
        Self(id.as_u128())
    }

    /// Returns the 16 bytes of the id.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    /// Reads an id from its bytes. `None` unless there are 16.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }
}

/// Error for a text that isn't a cluster id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a cluster's id")]
pub struct NoClusterId(String);

impl FromStr for ClusterId {
    type Err = NoClusterId;

    fn from_str(text: &str) -> Result<Self, NoClusterId> {
        let id = Uuid::parse_str(text).map_err(|_| NoClusterId(text.to_owned()))?;
        Ok(Self(id.as_u128()))
    }
}

impl TryFrom<String> for ClusterId {
    type Error = NoClusterId;

    fn try_from(text: String) -> Result<Self, NoClusterId> {
        text.parse()
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> Self {
        id.to_string()
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_u128(self.0).fmt(f)
    }
}

/// Cluster id and node id of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Node id in the cluster. Never 0.
    pub node: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {:016x} of cluster {}", self.node, self.cluster)
    }
}

impl Identity {
    /// Creates the identity of the first node of a new cluster.
    pub fn random(rng: &dyn Rng) -> Self {
        Self { cluster: ClusterId::random(rng), node: random_node_id(rng) }
    }

    /// Id of this server's node in the catalog: a UUID derived from the cluster id and the node id.
    pub(crate) fn catalog_uuid(&self) -> Arc<str> {
        let node = u128::from(self.node);
        let bits = self.cluster.0 ^ (node << 64 | node);
        uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid().to_string().into()
    }

    /// Encodes the identity.
    pub fn encode(&self) -> Bytes {
        let message = IdentityMessage { cluster: self.cluster.to_bytes(), node: self.node };
        message.encode_to_vec().into()
    }

    /// Decodes an identity.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let message = IdentityMessage::decode(bytes).map_err(|_| Malformed("identity"))?;
        let cluster = ClusterId::from_bytes(&message.cluster).ok_or(Malformed("identity"))?;
        Ok(Self { cluster, node: message.node })
    }
}

/// Creates a node id.
pub(super) fn random_node_id(rng: &dyn Rng) -> u64 {
    // 63 bits, so that no API shows a negative number.
    (rng.bits() >> 1).max(1)
}

#[derive(Clone, PartialEq, Eq, Message)]
struct IdentityMessage {
    #[prost(bytes = "bytes", tag = "1")]
    cluster: Bytes,
    #[prost(uint64, tag = "2")]
    node: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::rng::OsRng;

    #[test]
    fn an_identity_survives_its_bytes() {
        let identity = Identity::random(&OsRng);
        assert_eq!(Identity::decode(&identity.encode()), Ok(identity));
        assert_eq!(Identity::decode(b"\xff"), Err(Malformed("identity")));
        assert_eq!(identity.cluster.to_string().parse(), Ok(identity.cluster));
        assert!("n1".parse::<ClusterId>().is_err());
    }
}
