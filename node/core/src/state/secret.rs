//! Secrets, and the sealed keys of the cluster.

use std::sync::Arc;

use super::{State, StoredRoot};
use crate::{
    command::{CaRoot, ResealedKey, SecretUpdate},
    event::Change,
    outcome::{Outcome, Rejection, SecretDone},
    secret::Secrets,
    writer::Writer,
};

impl State {
    /// Secrets for services, with the keys that encrypt them.
    pub fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    pub(super) fn update_secrets(
        &mut self,
        w: &mut Writer,
        update: &SecretUpdate,
    ) -> Result<Outcome, Rejection> {
        let done = match update {
            SecretUpdate::Put(put) => self.secrets.put(w.index, w.wall, put)?,
            SecretUpdate::Delete(delete) => self.secrets.delete(delete),
            SecretUpdate::Destroy { name, version } => self.secrets.destroy(name, *version)?,
            SecretUpdate::AddDataKey(key) => {
                let identities = self.links.all().filter_map(|link| link.identity.as_ref());
                self.secrets.add_data_key(w.index, key, identities)?
            }
            SecretUpdate::ResealDataKey(key) => self.secrets.reseal_data_key(key),
            SecretUpdate::ResealCaRoot(key) => self.reseal_ca_root(key),
        };
        match update {
            SecretUpdate::Put(put) if done.is_written() => w.emit(Change::Secret(put.name.clone())),
            SecretUpdate::Delete(delete) if done.is_written() => w.emit(Change::Secret(delete.name.clone())),
            SecretUpdate::Destroy { name, .. } if done.is_written() => w.emit(Change::Secret(name.clone())),
            // No client sees the sealed form of a key.
            _ => {}
        }
        Ok(Outcome::Secret(done))
    }

    /// Replaces the sealed form of a CA root's private key. The active root stays the same.
    fn reseal_ca_root(&mut self, key: &ResealedKey) -> SecretDone {
        let stored = self.ca_roots.get(&key.id);
        let Some(stored) = stored.filter(|stored| stored.root.sealed_key.as_ref() == Some(&key.before))
        else {
            return SecretDone::KeyConflict;
        };
        let root = CaRoot { sealed_key: Some(key.after.clone()), ..CaRoot::clone(&stored.root) };
        let stored = StoredRoot { root: Arc::new(root), index: stored.index };
        self.ca_roots.put(key.id.clone(), stored.into());
        SecretDone::KeyStored
    }
}
