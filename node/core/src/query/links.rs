//! Queries on links, and the queries of the catalog as a link's copy answers them.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    AllChecks, AllEndpoints, Answer, CheckView, Endpoint, HasOnlyIpv4, HeadOf, NodeChecks, NodeServices,
    NodeWithInstances, Nodes, Query, ServiceChecks, ServiceHealth, ServiceSummariesAfter, ServiceSummary,
    Services, ServicesAfter, has_many_rows,
};
use crate::{
    access::{Access, Need, Reader, Resource},
    event::Topic,
    id::{NodeName, ServiceName},
    link::{Link, LinkCopy},
    state::State,
};

/// All links, by name. Reading them needs the right to read `operator`.
#[derive(Clone, Copy, Debug)]
pub struct AllLinks;

/// Link with the size of its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// The link.
    pub link: Arc<Link>,
    /// Number of instances.
    pub instances: usize,
}

impl Query for AllLinks {
    type Value = Vec<LinkView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = |link: &Arc<Link>| LinkView {
            link: link.clone(),
            instances: state.links().copy(&link.name).len(),
        };
        // Nobody waits for it, and a new reason for being down has no event.
        Answer::new(state, vec![Topic::All], state.links().all().map(view).collect())
    }

    fn restrict(&self, links: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator)).map(|()| links)
    }
}

/// Query that a link's copy can answer too.
pub trait CopyQuery: Query {
    /// Reads the value from a copy.
    fn ask_copy(&self, copy: &LinkCopy) -> Self::Value;

    /// The one service on which the value depends. `None` if it may depend on any.
    fn service(&self) -> Option<&ServiceName> {
        None
    }

    /// See [`Query::is_large`].
    fn is_large_in(&self, copy: &LinkCopy) -> bool {
        self.service().map_or_else(|| has_many_rows(copy.all()), |name| has_many_rows(copy.of_service(name)))
    }
}

/// Query on the copy of a link. The reader needs the same rights as for local rows with the same names.
///
/// Check [`Links::readable`](crate::link::Links::readable) first: this reads whatever rows there are.
pub struct InLink<'a, V> {
    /// Name of the link.
    pub link: &'a Arc<str>,
    /// The query.
    pub query: &'a dyn CopyQuery<Value = V>,
}

impl<V: Send> Query for InLink<'_, V> {
    type Value = V;

    fn ask(&self, state: &State) -> Answer<V> {
        self.head(state).with(self.query.ask_copy(&state.links().copy(self.link)))
    }

    fn head(&self, state: &State) -> Answer<()> {
        let rows = Topic::Copy(self.link.clone(), self.query.service().map(ServiceName::folded));
        Answer::new(state, vec![Topic::Links, rows], ())
    }

    fn is_large(&self, state: &State) -> bool {
        self.query.is_large_in(&state.links().copy(self.link))
    }

    fn restrict(&self, value: V, reader: &Reader<'_>) -> Result<V, Need> {
        self.query.restrict(value, reader)
    }
}

impl<Q: Query> CopyQuery for HeadOf<Q> {
    fn ask_copy(&self, _: &LinkCopy) {}

    fn service(&self) -> Option<&ServiceName> {
        self.0.of_copies()?.service()
    }
}

impl CopyQuery for ServiceHealth {
    fn ask_copy(&self, copy: &LinkCopy) -> Vec<Endpoint> {
        cloned(copy.of_service(&self.0))
    }

    fn service(&self) -> Option<&ServiceName> {
        Some(&self.0)
    }
}

impl CopyQuery for HasOnlyIpv4 {
    fn ask_copy(&self, copy: &LinkCopy) -> bool {
        copy.has_only_ipv4(&self.0)
    }

    fn is_large_in(&self, _: &LinkCopy) -> bool {
        false
    }
}

impl CopyQuery for AllEndpoints {
    fn ask_copy(&self, copy: &LinkCopy) -> Vec<Endpoint> {
        cloned(copy.all())
    }
}

impl CopyQuery for Services {
    fn ask_copy(&self, copy: &LinkCopy) -> Self::Value {
        let mut services = Self::Value::new();
        for service in copy.all().map(|row| &row.instance.service) {
            services.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
        }
        services
    }
}

impl CopyQuery for ServiceSummariesAfter {
    fn ask_copy(&self, copy: &LinkCopy) -> Self::Value {
        let ServicesAfter { after, limit } = &self.0;
        let after = after.clone().unwrap_or_else(ServiceName::least);
        let services = copy.services_after(&after).take(*limit);
        services.filter_map(|name| ServiceSummary::of(&cloned(copy.of_service(name)))).collect()
    }
}

/// A copy has only the nodes of its instances.
impl CopyQuery for Nodes {
    fn ask_copy(&self, copy: &LinkCopy) -> Self::Value {
        let nodes: BTreeMap<_, _> = copy.all().map(|row| (&row.node.name, &row.node)).collect();
        nodes.into_values().cloned().collect()
    }
}

impl CopyQuery for NodeServices {
    fn ask_copy(&self, copy: &LinkCopy) -> Self::Value {
        let name = NodeName::parse(&self.node).ok()?;
        let node = copy.on_node(&name).next()?.node.clone();
        let instances: BTreeMap<_, _> =
            copy.on_node(&name).map(|row| (&row.instance.service.id, &row.instance)).collect();
        Some(NodeWithInstances { node, instances: instances.into_values().cloned().collect() })
    }

    fn is_large_in(&self, copy: &LinkCopy) -> bool {
        NodeName::parse(&self.node).is_ok_and(|name| has_many_rows(copy.on_node(&name)))
    }
}

impl CopyQuery for NodeChecks {
    fn ask_copy(&self, copy: &LinkCopy) -> Vec<CheckView> {
        checks(copy.on_node(&self.0))
    }

    fn is_large_in(&self, copy: &LinkCopy) -> bool {
        has_many_rows(copy.on_node(&self.0))
    }
}

impl CopyQuery for ServiceChecks {
    fn ask_copy(&self, copy: &LinkCopy) -> Vec<CheckView> {
        checks(copy.of_service(&self.0)).into_iter().filter(|view| view.instance.is_some()).collect()
    }

    fn service(&self) -> Option<&ServiceName> {
        Some(&self.0)
    }
}

impl CopyQuery for AllChecks {
    fn ask_copy(&self, copy: &LinkCopy) -> Vec<CheckView> {
        let is_wanted = |view: &CheckView| self.status.is_none_or(|status| view.check.status == status);
        checks(copy.all()).into_iter().filter(is_wanted).collect()
    }
}

pub(super) fn cloned<'a>(rows: impl Iterator<Item = &'a Arc<Endpoint>>) -> Vec<Endpoint> {
    rows.map(|row| Endpoint::clone(row)).collect()
}

/// Checks of some rows by node and id. Each row repeats those of its node, and they are listed once.
fn checks<'a>(rows: impl Iterator<Item = &'a Arc<Endpoint>>) -> Vec<CheckView> {
    let mut found = BTreeMap::new();
    for row in rows {
        for check in &row.checks {
            found.entry((&check.node, &check.definition.id)).or_insert_with(|| CheckView {
                check: check.clone(),
                instance: check.definition.service.as_ref().map(|_| row.instance.clone()),
                node: row.node.clone(),
            });
        }
    }
    found.into_values().collect()
}
