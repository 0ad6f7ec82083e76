//! Instances of a service in a random order, page by page. A page costs what it contains, however many
//! instances the service has. Nobody waits for these queries, so their interest is everything.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::{Answer, CopyQuery, Endpoint, HoldsChecks, Query, ServiceHealth, VisitChecks, links::cloned};
use crate::{
    access::{Need, Reader, Secrecy},
    catalog::Instance,
    event::Topic,
    id::ServiceName,
    link::LinkCopy,
    state::State,
};

/// Page of the instances of a service, in the order that a seed determines. The pages of one seed and one
/// state have together what [`ServiceHealth`] has.
#[derive(Clone, Debug)]
pub struct ShuffledInstances {
    /// The service.
    pub service: ServiceName,
    /// Tag in any case, without which an instance is left out of its page.
    pub tag: Option<Arc<str>>,
    /// Number that determines the order.
    pub seed: u64,
    /// Positions of the page in that order.
    pub positions: Range<usize>,
}

/// Instances at some positions of an order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShuffledPage {
    /// The instances, without those that were left out.
    pub endpoints: Vec<Endpoint>,
    /// True if there are later positions.
    pub has_more: bool,
}

impl ShuffledInstances {
    /// Answers the query from all endpoints of the service, as [`ServiceHealth`] gives them.
    pub fn page_of(&self, all: &[Arc<Endpoint>]) -> ShuffledPage {
        let ranks = shuffle(0..all.len(), self.seed).take(self.positions.end).skip(self.positions.start);
        let endpoints = ranks.map(|rank| &*all[rank]).filter(|endpoint| self.has_tag(&endpoint.instance));
        ShuffledPage { endpoints: endpoints.cloned().collect(), has_more: self.positions.end < all.len() }
    }

    fn has_tag(&self, instance: &Instance) -> bool {
        self.tag.as_ref().is_none_or(|tag| instance.service.has_dns_tag(tag))
    }
}

impl Query for ShuffledInstances {
    type Value = ShuffledPage;

    fn ask(&self, state: &State) -> Answer<ShuffledPage> {
        let has_tag = |instance: &&Arc<Instance>| self.has_tag(instance);
        let instances = state.shuffled(&self.service, self.seed, self.positions.clone()).filter(has_tag);
        let endpoints = state.endpoints_among(&self.service, instances);
        let has_more = self.positions.end < state.catalog().ranks_of(&self.service).len();
        Answer::new(state, vec![Topic::All], ShuffledPage { endpoints, has_more })
    }

    fn restrict(&self, page: ShuffledPage, reader: &Reader<'_>) -> Result<ShuffledPage, Need> {
        Ok(ShuffledPage { endpoints: Endpoint::restrict(page.endpoints, reader), ..page })
    }

    fn checks(&self) -> Option<VisitChecks<ShuffledPage>> {
        Some(|page, visitor| page.endpoints.visit_checks(visitor))
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl CopyQuery for ShuffledInstances {
    fn ask_copy(&self, copy: &LinkCopy) -> ShuffledPage {
        let mut page = copy.shuffled(&self.service, self.seed, self.positions.clone());
        page.endpoints.retain(|endpoint| self.has_tag(&endpoint.instance));
        page
    }

    fn service(&self) -> Option<&ServiceName> {
        Some(&self.service)
    }

    fn is_large_in(&self, _: &LinkCopy) -> bool {
        false
    }
}

impl LinkCopy {
    /// Instances of a service at some positions of the order that a seed determines.
    pub(super) fn shuffled(&self, service: &ServiceName, seed: u64, positions: Range<usize>) -> ShuffledPage {
        let all = self.ranks_of(service);
        let has_more = positions.end < all.len();
        let ranks = shuffle(all, seed).take(positions.end).skip(positions.start);
        ShuffledPage { endpoints: cloned(ranks.filter_map(|rank| self.at_rank(rank))), has_more }
    }
}

impl State {
    /// Instances of a service at some positions of the order that a seed determines.
    pub(super) fn shuffled(
        &self,
        service: &ServiceName,
        seed: u64,
        positions: Range<usize>,
    ) -> impl Iterator<Item = &Arc<Instance>> {
        let ranks = shuffle(self.catalog().ranks_of(service), seed).take(positions.end).skip(positions.start);
        let instances = ranks.filter_map(|rank| self.catalog().at_rank(rank));
        instances.filter(move |instance| self.is_same_service(&instance.service.name, service))
    }

    /// Some instances of a service, as [`ServiceHealth`] shows them.
    pub(super) fn endpoints_among<'a>(
        &self,
        service: &ServiceName,
        instances: impl Iterator<Item = &'a Arc<Instance>>,
    ) -> Vec<Endpoint> {
        let endpoints: Vec<_> = instances.map(|instance| Endpoint::of(self, instance)).collect();
        if !self.has_silent_instances() || !endpoints.iter().any(|endpoint| self.has_held_check(endpoint)) {
            return endpoints;
        }
        // The health of all the others decides whether a suspect is shown as passing.
        let all = ServiceHealth(service.clone()).ask(self).value;
        let held = |endpoint: &Endpoint| {
            let at = all.binary_search_by_key(&endpoint.instance.key(), |other| other.instance.key());
            Some(all[at.ok()?].clone())
        };
        endpoints.iter().filter_map(held).collect()
    }
}

/// Numbers of a range in an order that the seed determines. This is the shuffle of Fisher and Yates on a list
/// of which only the changed places are kept.
fn shuffle(numbers: Range<usize>, mut seed: u64) -> impl Iterator<Item = usize> {
    let mut moved = BTreeMap::new();
    let end = numbers.end;
    numbers.map(move |place| {
        // One step of SplitMix64, which spreads consecutive seeds, too.
        seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let drawn = place + (bits >> 33) as usize % (end - place);
        let first = moved.remove(&place).unwrap_or(place);
        if drawn == place { first } else { moved.insert(drawn, first).unwrap_or(drawn) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_comes_once_and_each_order_about_as_often() {
        let mut orders = BTreeMap::<Vec<usize>, u32>::new();
        for seed in 0..24_000 {
            *orders.entry(shuffle(7..11, seed).collect()).or_default() += 1;
        }
        assert_eq!(orders.len(), 24);
        for (mut order, count) in orders {
            assert!((850..1_150).contains(&count), "{order:?} came {count} times");
            order.sort_unstable();
            assert_eq!(order, [7, 8, 9, 10]);
        }
    }
}
