//! Changes of the secrets for services, and of the keys that protect the cluster's secrets.
//!
//! Values and keys are encrypted before they are proposed, so neither the log nor the state has a plain one.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Change a secret, or a key that protects the cluster's secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretUpdate {
    /// Store the next version of a secret.
    Put(SecretPut),
    /// Delete a secret with all its versions.
    Delete(SecretDelete),
    /// Store a data key. New values are encrypted with it.
    AddDataKey(NewDataKey),
    /// Replace the sealed form of a data key.
    ResealDataKey(ResealedKey),
    /// Replace the sealed form of a CA root's private key.
    ResealCaRoot(ResealedKey),
    /// Remove one version of a secret, other than the newest. Since level 11.
    Destroy {
        /// Name of the secret.
        name: Arc<str>,
        /// Number of the version.
        version: u64,
    },
}

/// Store the next version of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretPut {
    /// Name of the secret.
    pub name: Arc<str>,
    /// Number of the new version. It must follow the newest one, or be 1 if the secret doesn't exist, so no
    /// writer replaces a version that it doesn't know.
    pub version: u64,
    /// Encrypted value.
    pub value: EncryptedValue,
}

/// Value of a secret, encrypted with a data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedValue {
    /// Id of the data key.
    pub data_key: Arc<str>,
    /// Nonce and ciphertext.
    pub bytes: Bytes,
}

/// Delete a secret with all its versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretDelete {
    /// Name of the secret.
    pub name: Arc<str>,
    /// Newest version that the author knows. `None` deletes the secret whatever its newest version is.
    pub version: Option<u64>,
}

/// Store a data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDataKey {
    /// Id of the key.
    pub id: Arc<str>,
    /// Key, sealed with the sealing key of a server.
    pub sealed: Bytes,
    /// Id of the newest data key that the author knows. The key is stored only if that is still the newest.
    pub after: Option<Arc<str>>,
}

/// Replace the sealed form of a key, which itself stays the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResealedKey {
    /// Id of the data key or of the CA root.
    pub id: Arc<str>,
    /// Sealed form that the author has read. The key is replaced only if the stored form still equals it.
    pub before: Bytes,
    /// New sealed form.
    pub after: Bytes,
}

impl SecretUpdate {
    /// True if the change removes a secret.
    pub(crate) fn deletes(&self) -> bool {
        matches!(self, Self::Delete(_))
    }

    /// True if the change makes the state grow. Then it is rejected when the quota is used up.
    pub(crate) fn grows(&self) -> bool {
        match self {
            Self::Put(_) | Self::AddDataKey(_) => true,
            Self::Delete(_) | Self::Destroy { .. } | Self::ResealDataKey(_) | Self::ResealCaRoot(_) => false,
        }
    }
}
