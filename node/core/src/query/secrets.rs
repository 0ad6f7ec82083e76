//! Queries on secrets, and on the keys that protect them.

use std::sync::Arc;

use bytes::Bytes;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::Topic,
    secret::{DataKey, Secret},
    state::State,
};

/// One secret with its encrypted values.
#[derive(Clone, Debug)]
pub struct OneSecret(pub Arc<str>);

/// Secret with the keys that encrypt its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretWithKeys {
    /// Secret.
    pub secret: Arc<Secret>,
    /// Data keys of the versions, by id.
    pub data_keys: Vec<(Arc<str>, Arc<DataKey>)>,
}

impl Query for OneSecret {
    type Value = Option<SecretWithKeys>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let secrets = state.secrets();
        let found = secrets.get(&self.0).map(|secret| {
            let mut ids: Vec<_> = secret.versions.iter().map(|version| &version.value.data_key).collect();
            ids.sort_unstable();
            ids.dedup();
            let keys = ids.into_iter().filter_map(|id| Some((id.clone(), secrets.data_key(id)?.clone())));
            SecretWithKeys { secret: secret.clone(), data_keys: keys.collect() }
        });
        self.head(state).with(found)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Secret(self.0.clone())], ())
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Read, Resource::Secret, &self.0))?;
        Ok(found)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Secrets whose names begin with a prefix, by name. Their values are encrypted.
#[derive(Clone, Debug, Default)]
pub struct ListSecrets {
    /// Prefix of the names. Empty for all secrets.
    pub prefix: Arc<str>,
    /// Name of the last secret of the page before. Empty for the first page.
    pub after: Arc<str>,
}

impl Query for ListSecrets {
    type Value = Vec<(Arc<str>, Arc<Secret>)>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = state.secrets().list(&self.prefix, &self.after);
        let rows = rows.map(|(name, secret)| (name.clone(), secret.clone())).collect();
        self.head(state).with(rows)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Secrets], ())
    }

    fn restrict(&self, mut rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let may_list = |name: &str| reader.require(Need::named(Access::List, Resource::Secret, name)).is_ok();
        rows.retain(|(name, _)| reader.sees(may_list(name)));
        Ok(rows)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// All keys that are sealed with a sealing key of the servers.
#[derive(Clone, Copy, Debug)]
pub struct SealedKeys;

/// Sealed keys of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SealedKeysView {
    /// Data keys by id, with their sealed forms.
    pub data_keys: Vec<(Arc<str>, Bytes)>,
    /// Id of the data key with which new values are encrypted.
    pub newest_data_key: Option<Arc<str>>,
    /// Private keys of the CA roots by the root's id, with their sealed forms.
    pub ca_roots: Vec<(Arc<str>, Bytes)>,
}

impl Query for SealedKeys {
    type Value = SealedKeysView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let secrets = state.secrets();
        let data_keys = secrets.data_keys();
        let roots = state.ca_roots().into_iter();
        let view = SealedKeysView {
            data_keys: data_keys.map(|(id, key)| (id.clone(), key.sealed.clone())).collect(),
            newest_data_key: secrets.newest_data_key().map(|(id, _)| id.clone()),
            ca_roots: roots
                .filter_map(|view| Some((view.root.id.clone(), view.root.sealed_key.clone()?)))
                .collect(),
        };
        Answer::new(state, vec![Topic::Secrets, Topic::CaRoots], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator))?;
        Ok(view)
    }
}
