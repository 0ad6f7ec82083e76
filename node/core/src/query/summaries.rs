//! Lists of services with the numbers of their instances by health.
//!
//! A list doesn't visit the healthy instances. It starts from the catalog's groups, in which every instance
//! counts as passing, and corrects that for the checks that fail. So a change of a status updates no counter,
//! however many instances its node has.
//!
//! A service is read instance by instance only if a hold may change its health, or if the reader may see just
//! a part of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Answer, CopyQuery, Endpoint, HoldsChecks, Query, ServicesAfter, VisitChecks, has_many_rows};
use crate::{
    access::{Need, Reader, Secrecy},
    catalog::Instance,
    command::Status,
    id::{InstanceKey, NodeName, ServiceName},
    state::State,
};

/// Number of failing checks that take as long to count as one endpoint takes to read.
const CHECKS_PER_ENDPOINT: usize = 8;

/// Summary of the instances of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceSummary {
    /// Name of the service. Of several spellings it is the first in byte order.
    pub name: ServiceName,
    /// Tags of all instances.
    pub tags: BTreeSet<Arc<str>>,
    /// Sum of the present weights by `version` in the metadata. `None` stands for the instances without one.
    pub weights: BTreeMap<Option<Arc<str>>, u64>,
    /// Numbers of instances by status.
    counts: [usize; 3],
}

impl ServiceSummary {
    /// Summarizes instances of one service. `None` if there are none.
    pub fn of(endpoints: &[Endpoint]) -> Option<Self> {
        let mut summary = Self::empty(endpoints.iter().map(|one| &one.instance.service.name).min()?);
        for endpoint in endpoints {
            let service = &endpoint.instance.service;
            summary.tags.extend(service.tags.iter().cloned());
            *summary.weights.entry(service.version().cloned()).or_default() += u64::from(endpoint.weight());
            summary.counts[endpoint.status() as usize] += 1;
        }
        Some(summary)
    }

    /// Number of instances with a status.
    pub fn count(&self, status: Status) -> usize {
        self.counts[status as usize]
    }

    /// Number of instances.
    pub fn instances(&self) -> usize {
        self.counts.iter().sum()
    }

    /// Number of instances that aren't passing.
    pub fn unhealthy(&self) -> usize {
        self.instances() - self.count(Status::Passing)
    }

    fn empty(name: &ServiceName) -> Self {
        Self { name: name.clone(), tags: BTreeSet::new(), weights: BTreeMap::new(), counts: [0; 3] }
    }

    /// Counts an instance with another status than before.
    fn recount(&mut self, instance: &Instance, before: Status, after: Status) {
        self.counts[before as usize] -= 1;
        self.counts[after as usize] += 1;
        let weight = self.weights.get_mut(&instance.service.version().cloned());
        let weight = weight.expect("the instance is in a group");
        *weight = *weight - u64::from(instance.weight(before)) + u64::from(instance.weight(after));
    }
}

/// Page of summaries, by the services' names in lower case.
#[derive(Clone, Debug)]
pub struct ServiceSummariesAfter(pub ServicesAfter);

impl Query for ServiceSummariesAfter {
    type Value = Vec<ServiceSummary>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(summaries(state, &self.0))
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        self.0.is_large(state)
    }

    fn restrict(&self, services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.0.restrict(Vec::new(), reader).map(|_| services)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Summaries of all services, as far as the reader may see their instances.
#[derive(Clone, Copy, Debug)]
pub struct ServiceSummaries;

/// Value of [`ServiceSummaries`].
#[derive(Clone, Debug)]
pub struct ServiceList {
    /// Summaries, by the services' names in lower case.
    pub services: Vec<ServiceSummary>,
    /// Source of the summaries, because hidden instances can't be taken out of one.
    state: State,
}

impl Query for ServiceSummaries {
    type Value = ServiceList;

    fn ask(&self, state: &State) -> Answer<ServiceList> {
        let services = summaries(state, &ServicesAfter::all());
        self.head(state).with(ServiceList { services, state: state.clone() })
    }

    fn head(&self, state: &State) -> Answer<()> {
        ServicesAfter::all().head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        ServicesAfter::all().is_large(state)
    }

    fn restrict(&self, list: ServiceList, reader: &Reader<'_>) -> Result<ServiceList, Need> {
        let ServiceList { services, state } = list;
        let catalog = state.catalog();
        let sees_all_nodes = catalog.nodes().all(|node| reader.may_read_node(&node.name));
        let restrict = |summary: ServiceSummary| {
            let name = summary.name.folded();
            let groups =
                catalog.groups.starting_at(name.clone()).take_while(|(group, _)| group.service == name);
            let mut visible = Visible::of(groups.map(|(group, _)| reader.may_read_service(&group.spelling)));
            if visible != Visible::Nothing && !sees_all_nodes {
                visible =
                    visible.min(Visible::of(catalog.nodes_of(&name).map(|node| reader.may_read_node(node))));
            }
            reader.sees(visible == Visible::All);
            match visible {
                Visible::Nothing => None,
                Visible::Part => ServiceSummary::of(&Endpoint::restrict(endpoints(&state, &name), reader)),
                Visible::All => Some(summary),
            }
        };
        let services = services.into_iter().filter_map(restrict).collect();
        Ok(ServiceList { services, state })
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Part of a service's instances that a reader may see.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Visible {
    Nothing,
    Part,
    All,
}

impl Visible {
    fn of(mut may_read: impl Iterator<Item = bool>) -> Self {
        let first = may_read.next() == Some(true);
        match (first, may_read.all(|further| further == first)) {
            (true, true) => Self::All,
            (false, true) => Self::Nothing,
            (_, false) => Self::Part,
        }
    }
}

/// Instances on some nodes with their checks, by node and id. A hold applies as in their services.
#[derive(Clone, Debug)]
pub struct EndpointsOn(pub BTreeSet<NodeName>);

impl Query for EndpointsOn {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut held = BTreeMap::new();
        let endpoint = |instance| {
            let endpoint = Endpoint::of(state, instance);
            if !state.has_silent_instances() || !state.has_held_check(&endpoint) {
                return endpoint;
            }
            let service = held.entry(instance.service.name.folded());
            let all = service.or_insert_with_key(|name| endpoints(state, name));
            let at = all.binary_search_by_key(&instance.key(), |one| one.instance.key());
            all[at.expect("an instance belongs to its service")].clone()
        };
        let found = self.0.iter().flat_map(|node| state.catalog().on_node(node)).map(endpoint).collect();
        self.head(state).with(found)
    }

    fn head(&self, state: &State) -> Answer<()> {
        ServicesAfter::all().head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        state.has_silent_instances()
            || has_many_rows(self.0.iter().flat_map(|node| state.catalog().on_node(node)))
    }

    fn restrict(&self, endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(Endpoint::restrict(endpoints, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// All instances of a service in any spelling, by node and id, with the hold applied.
fn endpoints(state: &State, name: &ServiceName) -> Vec<Endpoint> {
    state.apply_hold(state.catalog().of_service(name).map(|instance| Endpoint::of(state, instance)).collect())
}

fn summaries(state: &State, page: &ServicesAfter) -> Vec<ServiceSummary> {
    let mut services = as_if_passing(state, page);
    let instances: usize = services.values().map(ServiceSummary::instances).sum();
    // A short page mustn't cost as much as the failures of all other services.
    let is_short = instances * CHECKS_PER_ENDPOINT < state.health().failing_count();
    // The silence of a server's machine concerns only some instances of its node.
    let asks_each = is_short || state.has_silent_server();
    if !asks_each {
        count_failures(state, &mut services);
    }
    let is_held = state.has_silent_instances();
    let exact = |(name, summary): (ServiceName, ServiceSummary)| {
        let may_be_held = is_held && summary.count(Status::Critical) * 2 > summary.instances();
        if asks_each || may_be_held { ServiceSummary::of(&endpoints(state, &name)) } else { Some(summary) }
    };
    services.into_iter().filter_map(exact).collect()
}

/// Summaries of a page in which every instance is passing, by the services' names in lower case.
fn as_if_passing(state: &State, page: &ServicesAfter) -> BTreeMap<ServiceName, ServiceSummary> {
    let first = page.after.as_ref().map_or_else(ServiceName::least, |after| after.folded().next());
    let mut groups = state.catalog().groups.starting_at(first).peekable();
    let services = std::iter::from_fn(|| {
        let (first, _) = *groups.peek()?;
        let mut summary = ServiceSummary::empty(&first.spelling);
        while let Some((group, size)) = groups.next_if(|(group, _)| group.service == first.service) {
            summary.tags.extend(group.tags.iter().cloned());
            *summary.weights.entry(group.version.clone()).or_default() +=
                u64::from(group.weight) * size as u64;
            summary.counts[Status::Passing as usize] += size;
        }
        Some((first.service.clone(), summary))
    });
    services.take(page.limit).collect()
}

/// Counts the instances that aren't passing with their real status.
fn count_failures(state: &State, services: &mut BTreeMap<ServiceName, ServiceSummary>) {
    let mut recount = |instance: &Instance, before, after| {
        if let Some(summary) = services.get_mut(&instance.service.name.folded()) {
            summary.recount(instance, before, after);
        }
    };
    let mut failing_node = None;
    for (node, id, status) in state.health().failing() {
        let Some(id) = id else {
            failing_node = Some((node, status));
            for instance in state.catalog().on_node(node) {
                recount(instance, Status::Passing, status);
            }
            continue;
        };
        let of_node = failing_node.filter(|(name, _)| *name == node).map_or(Status::Passing, |(_, own)| own);
        if status > of_node
            && let Some(instance) =
                state.catalog().instance(&InstanceKey { node: node.clone(), id: id.clone() })
        {
            recount(instance, of_node, status);
        }
    }
}
