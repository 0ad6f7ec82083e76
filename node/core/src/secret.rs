//! Secrets for services: encrypted values with numbered versions, and the data keys that encrypt them.
//!
//! ```text
//!  sealing key (configuration of the servers)
//!   └─ seals ─► data key (replicated) ── encrypts ─► versions of secrets (replicated)
//! ```
//!
//! The state has only encrypted values and sealed keys. It can't check them, so it stores them as they are.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    command::{EncryptedValue, NewDataKey, ResealedKey, SecretDelete, SecretPut},
    id::Index,
    limits,
    outcome::{Rejection, SecretDone},
    table::Table,
    time::WallTime,
    tree::Stamped,
};

/// Secret with the versions that are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// Versions by number, the oldest first. There is at least one.
    pub versions: Vec<SecretVersion>,
    /// Index at which the secret was created.
    pub create_index: Index,
}

/// Version of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    /// Number of the version. The first one has number 1.
    pub number: u64,
    /// Encrypted value.
    pub value: EncryptedValue,
    /// Wall time at which the version was written, for people.
    pub written: WallTime,
    /// Index at which the version was written.
    pub index: Index,
}

impl Secret {
    /// Newest version.
    pub fn newest(&self) -> &SecretVersion {
        self.versions.last().expect("a secret has a version")
    }

    /// Version with this number. `None` if it isn't kept or never existed.
    pub fn version(&self, number: u64) -> Option<&SecretVersion> {
        self.versions.iter().find(|version| version.number == number)
    }
}

impl Stamped for Secret {
    fn index(&self) -> Index {
        self.versions.last().map_or(self.create_index, |version| version.index)
    }
}

/// Data key. It encrypts the values of secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKey {
    /// Key, sealed with the sealing key of a server.
    pub sealed: Bytes,
    /// Index at which the key was stored. New values are encrypted with the newest key.
    pub create_index: Index,
}

impl Stamped for DataKey {
    fn index(&self) -> Index {
        self.create_index
    }
}

/// Tables of the secrets and of the data keys.
#[derive(Clone, Debug, Default)]
pub struct Secrets {
    pub(crate) rows: Table<Arc<str>, Arc<Secret>>,
    pub(crate) data_keys: Table<Arc<str>, Arc<DataKey>>,
}

impl Secrets {
    /// Secret with this name.
    pub fn get(&self, name: &Arc<str>) -> Option<&Arc<Secret>> {
        self.rows.get(name)
    }

    /// Secrets whose names begin with a prefix and follow `after`, by name.
    pub fn list(&self, prefix: &str, after: &str) -> impl Iterator<Item = (&Arc<str>, &Arc<Secret>)> {
        let first: Arc<str> = prefix.max(after).into();
        let rows = self.rows.range(first..);
        rows.skip_while(move |(name, _)| !after.is_empty() && ***name <= *after)
            .take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Data keys, by id.
    pub fn data_keys(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<DataKey>)> {
        self.data_keys.iter()
    }

    /// Data key with this id.
    pub fn data_key(&self, id: &Arc<str>) -> Option<&Arc<DataKey>> {
        self.data_keys.get(id)
    }

    /// Newest data key, with its id. New values are encrypted with it.
    pub fn newest_data_key(&self) -> Option<(&Arc<str>, &Arc<DataKey>)> {
        self.data_keys().max_by_key(|(_, key)| key.create_index)
    }

    /// Stores the next version of a secret, and drops the oldest one if there are too many.
    pub(crate) fn put(
        &mut self,
        index: Index,
        written: WallTime,
        put: &SecretPut,
    ) -> Result<SecretDone, Rejection> {
        let before = self.rows.get(&put.name);
        let newest = before.map_or(0, |secret| secret.newest().number);
        if newest.checked_add(1) != Some(put.version) {
            return Ok(SecretDone::VersionConflict { newest });
        }
        if !self.data_keys.contains(&put.value.data_key) {
            return Ok(SecretDone::KeyConflict);
        }
        if before.is_none() && self.rows.len() >= limits::SECRETS_MAX {
            return Err(Rejection::too_many("secrets", limits::SECRETS_MAX));
        }
        let mut secret = before.map_or_else(
            || Secret { versions: Vec::new(), create_index: index },
            |secret| Secret::clone(secret),
        );
        secret.versions.push(SecretVersion { number: put.version, value: put.value.clone(), written, index });
        let excess = secret.versions.len().saturating_sub(limits::SECRET_VERSIONS_MAX);
        secret.versions.drain(..excess);
        self.rows.put(put.name.clone(), secret.into());
        Ok(SecretDone::Put { version: put.version })
    }

    /// Deletes a secret.
    pub(crate) fn delete(&mut self, delete: &SecretDelete) -> SecretDone {
        let newest = self.rows.get(&delete.name).map_or(0, |secret| secret.newest().number);
        if delete.version.is_some_and(|version| version != newest) {
            return SecretDone::VersionConflict { newest };
        }
        let found = self.rows.remove(&delete.name).is_some();
        SecretDone::Deleted { found }
    }

    /// Removes one version of a secret. The newest one stays, so that no number is used twice.
    pub(crate) fn destroy(&mut self, name: &Arc<str>, number: u64) -> Result<SecretDone, Rejection> {
        let Some(secret) = self.rows.get(name).filter(|secret| secret.version(number).is_some()) else {
            return Ok(SecretDone::Deleted { found: false });
        };
        if secret.newest().number == number {
            return Err(Rejection::invalid(format!(
                "version {number} is the newest one; store another value first, or delete the whole secret"
            )));
        }
        let mut secret = Secret::clone(secret);
        secret.versions.retain(|version| version.number != number);
        self.rows.put(name.clone(), secret.into());
        Ok(SecretDone::Deleted { found: true })
    }

    /// Stores a data key. Removes those with which no secret and none of the `others` is encrypted.
    pub(crate) fn add_data_key<'a>(
        &mut self,
        index: Index,
        key: &NewDataKey,
        others: impl Iterator<Item = &'a EncryptedValue>,
    ) -> Result<SecretDone, Rejection> {
        let newest = self.newest_data_key().map(|(id, _)| id);
        if newest != key.after.as_ref() || self.data_keys.contains(&key.id) {
            return Ok(SecretDone::KeyConflict);
        }
        let others: Vec<_> = others.map(|value| &value.data_key).collect();
        for id in self.unused_data_keys().into_iter().filter(|id| !others.contains(&id)) {
            self.data_keys.remove(&id);
        }
        if self.data_keys.len() >= limits::DATA_KEYS_MAX {
            return Err(Rejection::too_many(
                "data keys with which values are encrypted",
                limits::DATA_KEYS_MAX,
            ));
        }
        let row = DataKey { sealed: key.sealed.clone(), create_index: index };
        self.data_keys.put(key.id.clone(), row.into());
        Ok(SecretDone::KeyStored)
    }

    fn unused_data_keys(&self) -> Vec<Arc<str>> {
        let versions = self.rows.iter().flat_map(|(_, secret)| &secret.versions);
        let used: BTreeSet<_> = versions.map(|version| &version.value.data_key).collect();
        let ids = self.data_keys.iter().map(|(id, _)| id);
        ids.filter(|id| !used.contains(id)).cloned().collect()
    }

    /// Replaces the sealed form of a data key.
    pub(crate) fn reseal_data_key(&mut self, key: &ResealedKey) -> SecretDone {
        let Some(row) = self.data_keys.get(&key.id).filter(|row| row.sealed == key.before) else {
            return SecretDone::KeyConflict;
        };
        let row = DataKey { sealed: key.after.clone(), create_index: row.create_index };
        self.data_keys.put(key.id.clone(), row.into());
        SecretDone::KeyStored
    }
}
