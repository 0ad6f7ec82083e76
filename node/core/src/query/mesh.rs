//! Queries of the service mesh: endpoints, intentions and the CA.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Answer, ConfigEntriesOfKind, DefaultIntention, Endpoint, HoldsChecks, Query, VisitChecks, has_many_rows,
};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::Topic,
    id::ServiceName,
    mesh::{ANY_SERVICE, CaView, Callers, Intention},
    state::State,
    stored::{ConfigEntry, ConfigKey, ConfigKind, StoredRow},
};

/// Instances that take the mesh's connections for a service: its proxies, and its own instances that need
/// none.
#[derive(Clone, Debug)]
pub struct MeshEndpoints(pub ServiceName);

impl Query for MeshEndpoints {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let native = state.instances_of(&self.0).filter(|row| row.details.is_mesh_native);
        let instances = state.catalog().proxies_of(&self.0).chain(native);
        let endpoints = instances.map(|instance| Endpoint::of(state, instance));
        self.head(state).with(state.apply_hold_to_proxies(endpoints.collect()))
    }

    fn head(&self, state: &State) -> Answer<()> {
        let proxies = state.catalog().proxies_of(&self.0).map(|row| &row.service.name);
        let services: BTreeSet<_> = proxies.chain([&self.0]).map(ServiceName::folded).collect();
        let interest = services.into_iter().map(Topic::Endpoints).chain([Topic::Proxies(self.0.folded())]);
        Answer::new(state, interest.collect(), ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().proxies_of(&self.0).chain(state.instances_of(&self.0)))
    }

    // The right to a service suffices for its proxies, whatever their own names are.
    fn restrict(&self, mut endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        endpoints.retain(|row| {
            reader.sees(reader.may_read_service(&self.0) && reader.may_read_node(&row.node.name))
        });
        Ok(endpoints)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Services that may call a service. As in Consul, a call that no intention matches is allowed unless access
/// control denies by default.
#[derive(Clone, Debug)]
pub struct IntentionsFor(pub Arc<str>);

impl Query for IntentionsFor {
    type Value = Callers;

    fn ask(&self, state: &State) -> Answer<Callers> {
        let default = DefaultIntention.ask(state).value;
        self.head(state).with(state.stored().config.callers(&self.0, default))
    }

    fn head(&self, state: &State) -> Answer<()> {
        let entries = intention_keys(&self.0).into_iter().map(Topic::ConfigEntry);
        Answer::new(state, entries.chain([Topic::Governance]).collect(), ())
    }

    // The proxies of a service enforce its intentions, so the right to be that service suffices.
    fn restrict(&self, callers: Callers, reader: &Reader<'_>) -> Result<Callers, Need> {
        let as_proxy = reader.require(Need::named(Access::Write, Resource::Service, &self.0));
        as_proxy.or_else(|_| reader.require(Need::named(Access::Read, Resource::Intention, &self.0)))?;
        Ok(callers)
    }
}

/// Keys of the entries with intentions for a destination.
fn intention_keys(destination: &str) -> BTreeSet<ConfigKey> {
    [destination, ANY_SERVICE].map(|name| ConfigKey::new(ConfigKind::ServiceIntentions, name)).into()
}

/// Config entries `service-intentions` with an intention that matches a service, by name.
#[derive(Clone, Debug)]
pub enum MatchingIntentions {
    /// The service is the source. The entries may have intentions for other sources as well.
    Source(Arc<str>),
    /// The service is the destination.
    Destination(Arc<str>),
}

impl MatchingIntentions {
    const ALL: ConfigEntriesOfKind = ConfigEntriesOfKind(ConfigKind::ServiceIntentions);

    fn keys(&self, state: &State) -> BTreeSet<ConfigKey> {
        match self {
            Self::Destination(service) => intention_keys(service),
            Self::Source(service) => {
                let entries = |source| state.stored().config.referring_to(source, Self::ALL.0);
                entries(service).chain(entries(ANY_SERVICE)).cloned().collect()
            }
        }
    }
}

impl Query for MatchingIntentions {
    type Value = Vec<Arc<StoredRow<ConfigEntry>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let keys = self.keys(state);
        let rows = keys.iter().filter_map(|key| state.stored().config.get(key));
        self.head(state).with(rows.cloned().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        match self {
            // Any entry may get this source.
            Self::Source(_) => Self::ALL.head(state),
            Self::Destination(service) => {
                let entries = intention_keys(service).into_iter().map(Topic::ConfigEntry);
                Answer::new(state, entries.collect(), ())
            }
        }
    }

    fn is_large(&self, state: &State) -> bool {
        let rows = self.ask(state).value;
        has_many_rows(rows.iter().flat_map(|row| &row.content.intentions))
    }

    // Clients decide on calls by this list, so it must lack no deny.
    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let need = |service: &str| Need::named(Access::Read, Resource::Intention, service);
        let (Self::Source(service) | Self::Destination(service)) = self;
        reader.require(need(service))?;
        let denies = |intention: &Intention| {
            let source = &*intention.source;
            !intention.allows && (source == ANY_SERVICE || source.eq_ignore_ascii_case(service))
        };
        let mut shown = Vec::new();
        for row in rows {
            // The intentions for all destinations are also those of this service.
            let destination = &*row.content.name;
            if reader.sees(destination == ANY_SERVICE || reader.require(need(destination)).is_ok()) {
                shown.push(row);
            } else if row.content.intentions.iter().any(denies) {
                // The refusal must not name the hidden destination.
                return Err(Need::all(Access::Read, Resource::Intention));
            }
        }
        Ok(shown)
    }
}

/// Decision of the intentions about the calls from one service to another.
#[derive(Clone, Debug)]
pub struct MayCall {
    /// Name of the calling service.
    pub source: Arc<str>,
    /// Name of the called service.
    pub destination: Arc<str>,
}

impl Query for MayCall {
    type Value = bool;

    fn ask(&self, state: &State) -> Answer<bool> {
        let callers = IntentionsFor(self.destination.clone()).ask(state);
        let allowed = callers.value.allows(&self.source);
        callers.with(allowed)
    }

    fn restrict(&self, allowed: bool, reader: &Reader<'_>) -> Result<bool, Need> {
        reader.require(Need::named(Access::Read, Resource::Service, &self.destination))?;
        Ok(allowed)
    }
}

/// Roots and settings of the mesh's CA.
#[derive(Clone, Copy, Debug)]
pub struct MeshCa;

impl Query for MeshCa {
    type Value = CaView;

    fn ask(&self, state: &State) -> Answer<CaView> {
        self.head(state).with(state.ca())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::CaRoots], ())
    }

    fn restrict(&self, ca: CaView, _reader: &Reader<'_>) -> Result<CaView, Need> {
        Ok(ca)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}
