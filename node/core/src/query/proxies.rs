//! Queries for people who look at the mesh: the services that have proxies, and the callers of a service.

use std::collections::BTreeSet;

use super::{Answer, Query, RegisteredCallers, has_many_rows};
use crate::{
    access::{Access, Need, Reader, Resource},
    event::Topic,
    id::ServiceName,
    state::State,
};

/// Services that have a proxy, by their names in lower case. It reads no checks and no nodes.
#[derive(Clone, Copy, Debug)]
pub struct ServicesWithProxies;

impl Query for ServicesWithProxies {
    type Value = BTreeSet<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut services = BTreeSet::new();
        let mut last = None;
        for instance in state.catalog().instances() {
            // The proxies of one service mostly follow one another.
            if let Some(proxy) = &instance.details.proxy
                && last.replace(&proxy.destination) != Some(&proxy.destination)
            {
                services.extend(instance.proxied_service());
            }
        }
        self.head(state).with(services)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Instances], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().instances())
    }

    fn restrict(&self, mut services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        services.retain(|service| reader.sees(reader.may_read_service(service)));
        Ok(services)
    }
}

/// Those of the [`RegisteredCallers`] that the reader may read.
#[derive(Clone, Debug)]
pub struct ReadableCallers(pub RegisteredCallers);

impl Query for ReadableCallers {
    type Value = BTreeSet<ServiceName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut answer = self.0.ask(state);
        let callers = std::mem::take(&mut answer.value.callers);
        answer.with(callers)
    }

    fn restrict(&self, mut callers: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Read, Resource::Service, self.0.service.as_str()))?;
        callers.retain(|caller| reader.sees(reader.may_read_service(caller)));
        Ok(callers)
    }
}
