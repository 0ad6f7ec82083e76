//! Queries for people who look at the mesh: the services that have proxies, and the neighbours of a service.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{Answer, IntentionsFor, Query, RegisteredCallers, callers::referring_to, has_many_rows};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::Topic,
    id::ServiceName,
    mesh::ANY_SERVICE,
    state::State,
    stored::{ConfigEntry, ConfigKey, ConfigKind},
};

/// Services that have a proxy, by their names in lower case. It reads no checks and no nodes.
#[derive(Clone, Copy, Debug)]
pub struct ServicesWithProxies;

impl Query for ServicesWithProxies {
    type Value = BTreeSet<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(state.catalog().proxied_services().cloned().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Instances], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().proxied_services())
    }

    fn restrict(&self, mut services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        services.retain(|service| reader.sees(reader.may_read_service(service)));
        Ok(services)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Services that a proxy has as its upstream, each with its callers, by their names in lower case. They need
/// have no instance.
#[derive(Clone, Copy, Debug)]
pub struct CalledServices;

impl Query for CalledServices {
    type Value = BTreeMap<ServiceName, BTreeSet<ServiceName>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let catalog = state.catalog();
        let calls = catalog
            .upstreams()
            .map(|upstream| (upstream.clone(), catalog.callers_of(upstream).cloned().collect()));
        self.head(state).with(calls.collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Instances], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().upstreams())
    }

    fn restrict(&self, mut calls: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        calls.retain(|upstream, callers| {
            callers.retain(|caller| {
                reader.sees(reader.may_read_service(upstream) && reader.may_read_service(caller))
            });
            !callers.is_empty()
        });
        Ok(calls)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Those of some callers to which the intentions deny every call to a service.
#[derive(Clone, Debug)]
pub struct DeniedCallers {
    /// Called service.
    pub service: ServiceName,
    /// Callers, by their names in lower case.
    pub callers: BTreeSet<ServiceName>,
    /// Reads the sources whose requests an entry decides one by one, in lower case. Only its text has that.
    pub with_permissions: fn(&ConfigEntry) -> BTreeSet<String>,
}

impl Query for DeniedCallers {
    type Value = Vec<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let intentions = IntentionsFor(self.service.as_str().into()).ask(state);
        let entry =
            state.stored().config.get(&ConfigKey::new(ConfigKind::ServiceIntentions, self.service.as_str()));
        let with_permissions =
            LazyCell::new(|| entry.map_or_default(|row| (self.with_permissions)(&row.content)));
        let is_denied = |caller: &&ServiceName| {
            let (name, all) = (caller.as_str(), &intentions.value);
            let source = if all.named.contains_key(name) { name } else { ANY_SERVICE };
            !all.allows(name) && !with_permissions.contains(source)
        };
        let denied = self.callers.iter().filter(is_denied).cloned().collect();
        intentions.with(denied)
    }

    // As for `MayCall`.
    fn restrict(&self, denied: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Read, Resource::Service, self.service.as_str())).map(|()| denied)
    }
}

/// The [`RegisteredCallers`], and those whose requests arrive through splits or routes, as far as the reader
/// may read them.
#[derive(Clone, Debug)]
pub struct ReadableCallers(pub RegisteredCallers);

impl Query for ReadableCallers {
    type Value = BTreeSet<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let limit = self.0.limit;
        let mut upstreams = self.0.ask(state).value.upstreams;
        // A request passes one router, then any number of splitters, then resolvers. This goes backwards.
        for kind in [ConfigKind::ServiceSplitter, ConfigKind::ServiceRouter] {
            let mut unvisited: Vec<_> = upstreams.iter().cloned().collect();
            while upstreams.len() < limit
                && let Some(upstream) = unvisited.pop()
            {
                for service in referring_to(state, &upstream, kind).take(limit) {
                    if upstreams.insert(service.clone()) && kind == ConfigKind::ServiceSplitter {
                        unvisited.push(service);
                    }
                }
            }
        }
        let callers = upstreams.iter().flat_map(|upstream| state.catalog().callers_of(upstream).take(limit));
        let callers = callers.collect::<BTreeSet<_>>().into_iter().take(limit).cloned().collect();
        Answer::new(state, vec![Topic::Instances, Topic::ConfigEntries], callers)
    }

    fn restrict(&self, mut callers: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Read, Resource::Service, self.0.service.as_str()))?;
        callers.retain(|caller| reader.sees(reader.may_read_service(caller)));
        Ok(callers)
    }
}

/// Services with an intention that names this one as its source, in lower case.
///
/// Nobody decides on a call by this list, so unlike [`MatchingIntentions`](super::MatchingIntentions) it
/// leaves out a hidden denial instead of being refused.
#[derive(Clone, Debug)]
pub struct ReadableDestinations(pub ServiceName);

impl Query for ReadableDestinations {
    type Value = Vec<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let kind = ConfigKind::ServiceIntentions;
        let named = referring_to(state, &self.0, kind).filter(|service| service.as_str() != ANY_SERVICE);
        Answer::new(state, vec![Topic::ConfigKind(kind)], named.collect())
    }

    fn restrict(&self, mut services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let need = |service: &ServiceName| Need::named(Access::Read, Resource::Intention, service.as_str());
        reader.require(need(&self.0))?;
        services.retain(|service| reader.sees(reader.require(need(service)).is_ok()));
        Ok(services)
    }
}
