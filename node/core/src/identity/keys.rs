//! Rotation of the cluster's keys, and its recovery key ([reasons](../../../decisions/0025-recovery-key.md)).
//!
//! A key is *wrapped* if it is encrypted for a public key. The core can't open one, and stores it as it is.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClusterCa, KeyHash};
use crate::{
    access::SecretHash,
    id::check_name,
    limits,
    outcome::Rejection,
    time::WallTime,
    validate::{check_count, check_size},
};

/// Change of the cluster's keys. Since level 9.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeysChange {
    /// Record how a member gets its keys. It sends this itself.
    DescribeServer {
        /// Name of the member.
        name: Arc<str>,
        /// Hash of its identity's key.
        key: KeyHash,
        /// Its description.
        keys: ServerKeys,
    },
    /// Store the first recovery key, or other sealing keys for the present one.
    SetRecovery(Recovery),
    /// Begin a rotation.
    BeginRotation(NewKeys),
    /// Give the new sealing key to a server that has joined during the rotation.
    Offer(MemberKey),
    /// End the rotation to the CA of this generation.
    FinishRotation(u32),
    /// Replace the keys of a restored state, which has no servers yet.
    Restore(NewKeys),
}

/// Ways in which a server gets its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerKeys {
    /// Public key for which sealing keys are wrapped.
    pub wrapping_key: Bytes,
    /// True if `--seal-key` names its sealing key, so that it can't store another one.
    pub has_given_seal_key: bool,
    /// True if it would join by a founding secret after the loss of its disk.
    pub uses_founding_secret: bool,
}

/// Public recovery key, and the sealing keys that it opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Public key.
    pub public_key: Bytes,
    /// Wrapped sealing keys, each with its id.
    pub seal_keys: Vec<(Arc<str>, Bytes)>,
}

/// Sealing key that is wrapped for a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberKey {
    /// Hash of the key of the member's identity.
    pub member: KeyHash,
    /// Id of the sealing key.
    pub id: Arc<str>,
    /// Wrapped key.
    pub wrapped: Bytes,
}

/// Keys that a rotation or a restore brings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKeys {
    /// Id of the sealing key.
    pub seal_key: Arc<str>,
    /// That key for each member that lacks it.
    pub members: Vec<MemberKey>,
    /// CA, sealed with that key.
    pub ca: ClusterCa,
    /// Recovery key from now on. `None` if the cluster has none.
    pub recovery: Option<Recovery>,
    /// Public key that replaces that of the root authority.
    pub root: Option<[u8; 32]>,
    /// Invitation of a new founding secret.
    pub founding: Option<SecretHash>,
    /// Time of the request.
    pub now: WallTime,
}

/// Rotation that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Id of the new sealing key.
    pub seal_key: Arc<str>,
    /// That key for each member.
    pub members: Vec<MemberKey>,
    /// New CA. It is stored once everything is sealed with the new key.
    pub ca: ClusterCa,
    /// Servers that were gone at its beginning. Those that leave later know the new keys.
    pub(crate) shuts_out: Vec<KeyHash>,
}

impl KeysChange {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::DescribeServer { .. } => "describe_server",
            Self::SetRecovery(_) => "set_recovery_key",
            Self::BeginRotation(_) => "rotate_keys",
            Self::Offer(_) => "offer_seal_key",
            Self::FinishRotation(_) => "finish_rotation",
            Self::Restore(_) => "restore_keys",
        }
    }

    pub(super) fn check(&self) -> Result<(), Rejection> {
        match self {
            Self::DescribeServer { name, keys, .. } => {
                check_name("name", name)?;
                check_key(&keys.wrapping_key)
            }
            Self::SetRecovery(recovery) => recovery.check(),
            Self::BeginRotation(keys) | Self::Restore(keys) => keys.check(),
            Self::Offer(key) => key.check(),
            Self::FinishRotation(_) => Ok(()),
        }
    }
}

impl NewKeys {
    fn check(&self) -> Result<(), Rejection> {
        check_name("ID of the sealing key", &self.seal_key)?;
        check_size("cluster CA", self.ca.sealed.len() as u64, limits::CLUSTER_CA_BYTES_MAX)?;
        check_count("wrapped keys", self.members.len(), limits::WRAPPED_KEYS_MAX)?;
        self.members.iter().try_for_each(MemberKey::check)?;
        self.recovery.iter().try_for_each(Recovery::check)
    }
}

impl Recovery {
    fn check(&self) -> Result<(), Rejection> {
        check_key(&self.public_key)?;
        check_count("wrapped keys", self.seal_keys.len(), limits::WRAPPED_KEYS_MAX)?;
        self.seal_keys.iter().try_for_each(|(id, wrapped)| check_wrapped(id, wrapped))
    }
}

impl MemberKey {
    fn check(&self) -> Result<(), Rejection> {
        check_wrapped(&self.id, &self.wrapped)
    }
}

fn check_wrapped(id: &str, wrapped: &Bytes) -> Result<(), Rejection> {
    check_name("ID of the sealing key", id)?;
    check_key(wrapped)
}

fn check_key(key: &Bytes) -> Result<(), Rejection> {
    check_size("key", key.len() as u64, limits::WRAPPED_KEY_BYTES_MAX)
}
