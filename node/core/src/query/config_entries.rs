//! Queries on config entries, and on the discovery chains that are compiled from them.

use std::{collections::BTreeSet, sync::Arc};

use super::{Answer, FindProtected, ProtectedRows, Query, has_many_rows};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::{Interest, Topic},
    state::State,
    stored::{ChainOptions, ConfigEntry, ConfigKey, ConfigKind, DiscoveryChain, StoredRow},
};

/// Kinds of a service's entries that chains are compiled from. All but the first can make a chain long.
const SERVICE_KINDS: [ConfigKind; 4] = [
    ConfigKind::ServiceDefaults,
    ConfigKind::ServiceRouter,
    ConfigKind::ServiceSplitter,
    ConfigKind::ServiceResolver,
];
/// Number of services in a chain above which its watchers wait for any config entry, to keep their interest
/// small.
const WATCHED_SERVICES: usize = 64;

/// Config entries of one kind, by name.
#[derive(Clone, Copy, Debug)]
pub struct ConfigEntriesOfKind(pub ConfigKind);

impl Query for ConfigEntriesOfKind {
    type Value = Vec<Arc<StoredRow<ConfigEntry>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = state.stored().config.of_kind(self.0);
        self.head(state).with(rows.cloned().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::ConfigKind(self.0)], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.stored().config.of_kind(self.0))
    }

    fn restrict(&self, mut rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        rows.retain(|row| reader.sees(row.content.key().is_readable(reader)));
        Ok(rows)
    }

    fn protected(&self) -> Option<FindProtected<Self::Value>> {
        (self.0.may_have_secrets() || self.0.has_headers_in_public())
            .then_some(|rows| ProtectedRows::ConfigEntries(rows))
    }

    fn secrecy(&self) -> Secrecy {
        self.0.secrecy()
    }
}

/// One config entry.
#[derive(Clone, Debug)]
pub struct OneConfigEntry(pub ConfigKey);

impl Query for OneConfigEntry {
    type Value = Option<Arc<StoredRow<ConfigEntry>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let row = state.stored().config.get(&self.0);
        Answer::new(state, vec![Topic::ConfigEntry(self.0.clone())], row.cloned())
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.check_readable(reader)?;
        Ok(found)
    }

    fn protected(&self) -> Option<FindProtected<Self::Value>> {
        let kind = self.0.kind;
        (kind.may_have_secrets() || kind.has_headers_in_public())
            .then_some(|row| ProtectedRows::ConfigEntries(row.as_mut_slice()))
    }

    fn secrecy(&self) -> Secrecy {
        self.0.kind.secrecy()
    }
}

/// Discovery chain of a service. Every service has one, also without config entries.
#[derive(Clone, Debug)]
pub struct ChainOf(pub ChainOptions);

/// Discovery chain with what else is needed to show or to use it.
#[derive(Clone, Debug, PartialEq)]
pub struct ChainView {
    /// Chain, or the reason why it doesn't compile. The chains of stored config entries do, unless their
    /// options or the services that they refer to are unusual.
    pub chain: Result<DiscoveryChain, String>,
    /// Config entries `service-defaults`, `service-router` and `service-resolver` of the services in the
    /// chain, for the parts of their text that the chain refers to.
    pub entries: Vec<Arc<StoredRow<ConfigEntry>>>,
    /// Trust domain of the service mesh. Empty if there is no CA root.
    pub trust_domain: Arc<str>,
}

impl Query for ChainOf {
    type Value = ChainView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let config = &state.stored().config;
        let (chain, sources) = config.compile_with_sources(&self.0);
        let services = chain.iter().flat_map(|chain| chain.targets.values());
        let services = services.map(|target| &target.target.to.service).chain([&self.0.service]);
        let mut keys: Vec<_> = services
            .flat_map(|service| {
                let kinds =
                    [ConfigKind::ServiceDefaults, ConfigKind::ServiceRouter, ConfigKind::ServiceResolver];
                kinds.map(|kind| ConfigKey::new(kind, service))
            })
            .collect();
        keys.sort_unstable();
        keys.dedup();
        let roots = state.ca_roots().into_iter().find(|root| root.active);
        let view = ChainView {
            chain,
            entries: keys.iter().filter_map(|key| config.get(key).cloned()).collect(),
            trust_domain: roots.map_or_default(|root| root.root.trust_domain.clone()),
        };
        Answer::new(state, chain_interest(&sources), view)
    }

    fn is_large(&self, state: &State) -> bool {
        let has = |kind| state.stored().config.get(&ConfigKey::new(kind, &self.0.service)).is_some();
        SERVICE_KINDS[1..].iter().copied().any(has)
    }

    fn restrict(&self, mut view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let need = Need::named(Access::Read, Resource::Service, &self.0.service);
        reader.require(need.clone())?;
        if reader.require_right(need).is_err() {
            view.entries.retain(|row| reader.sees(row.content.kind.is_public()));
        }
        Ok(view)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Topics of a chain that was compiled from the entries of these services.
fn chain_interest(services: &BTreeSet<Arc<str>>) -> Interest {
    if services.len() > WATCHED_SERVICES {
        return vec![Topic::ConfigEntries, Topic::CaRoots];
    }
    let keys = services.iter().flat_map(|service| SERVICE_KINDS.map(|kind| ConfigKey::new(kind, service)));
    let keys: BTreeSet<_> = keys.chain([ConfigKey::new(ConfigKind::ProxyDefaults, "global")]).collect();
    keys.into_iter().map(Topic::ConfigEntry).chain([Topic::CaRoots]).collect()
}
