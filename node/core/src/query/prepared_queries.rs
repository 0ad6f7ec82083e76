//! Queries on prepared queries, and their execution.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::{Answer, Endpoint, HoldsChecks, Query, ServiceHealth, ShuffledPage, VisitChecks, links::cloned};
use crate::{
    access::{Access, Need, Principal, Reader, Reason, Resource, Secrecy},
    catalog::Instance,
    event::Topic,
    health::worst,
    id::{NodeName, ServiceName},
    link::Link,
    state::State,
    stored::{PreparedQuery, QueryTarget, StoredRow},
    time::WallTime,
};

/// All prepared queries, by id.
#[derive(Clone, Copy, Debug)]
pub struct AllPreparedQueries;

impl Query for AllPreparedQueries {
    type Value = Vec<Arc<StoredRow<PreparedQuery>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = state.stored().queries.rows.iter();
        self.head(state).with(rows.map(|(_, row)| row.clone()).collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::PreparedQueries], ())
    }

    fn is_large(&self, state: &State) -> bool {
        super::has_many_rows(state.stored().queries.rows.iter())
    }

    fn restrict(&self, mut rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        rows.retain(|row| {
            reader.sees(match row.content.governed_name() {
                Some(name) => reader.may_read(Resource::Query, name.as_bytes()),
                // Whoever knows the id of such a query may use it, so only administrators see the ids.
                None => reader.may_read(Resource::Governance, b""),
            })
        });
        Ok(rows.into_iter().map(|row| hide_session(row, reader)).collect())
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// One prepared query, by its id.
#[derive(Clone, Debug)]
pub struct OnePreparedQuery(pub Arc<str>);

impl Query for OnePreparedQuery {
    type Value = Option<Arc<StoredRow<PreparedQuery>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let row = state.stored().queries.get(&self.0);
        AllPreparedQueries.head(state).with(row.cloned())
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        require_name(found.as_ref().map(|row| &row.content), reader)?;
        Ok(found.map(|row| hide_session(row, reader)))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Prepared query that answers to an id or a name, with the references of a template replaced.
#[derive(Clone, Debug)]
pub struct ResolvePreparedQuery(pub Arc<str>);

impl Query for ResolvePreparedQuery {
    type Value = Option<StoredRow<PreparedQuery>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        AllPreparedQueries.head(state).with(resolve(state, &self.0))
    }

    fn head(&self, state: &State) -> Answer<()> {
        AllPreparedQueries.head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        state.stored().queries.uncompiled(&self.0).is_some()
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        require_name(found.as_ref().map(|row| &row.content), reader)?;
        Ok(found.map(|row| Arc::unwrap_or_clone(hide_session(row.into(), reader))))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Name of the template that answers to an id or a name, if its regular expression isn't compiled yet.
#[derive(Clone, Debug)]
pub struct UncompiledTemplate(pub Arc<str>);

impl Query for UncompiledTemplate {
    type Value = Option<Arc<str>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let template = state.stored().queries.uncompiled(&self.0);
        AllPreparedQueries.head(state).with(template.map(|template| template.name.clone()))
    }

    fn restrict(&self, name: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(name.filter(|name| reader.sees(reader.may_read(Resource::Query, name.as_bytes()))))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

fn resolve(state: &State, asked: &str) -> Option<StoredRow<PreparedQuery>> {
    let row = state.stored().queries.find(asked)?;
    // A template that is found by its id answers to its own name.
    let name = if row.content.id.eq_ignore_ascii_case(asked) { &row.content.name } else { asked };
    Some(StoredRow { content: row.content.resolved_with(name, &state.stored().queries.regexes), ..**row })
}

/// Requires the right to read a query with a name. Whoever knows the id of another one may read it.
fn require_name(query: Option<&PreparedQuery>, reader: &Reader<'_>) -> Result<(), Need> {
    let name = query.and_then(PreparedQuery::governed_name);
    name.map_or(Ok(()), |name| reader.require(Need::named(Access::Read, Resource::Query, name)))
}

/// Leaves out the session of a query that the reader sees only by public discovery.
fn hide_session(
    mut row: Arc<StoredRow<PreparedQuery>>,
    reader: &Reader<'_>,
) -> Arc<StoredRow<PreparedQuery>> {
    let lacks_right =
        |name: &Arc<str>| reader.require_right(Need::named(Access::Read, Resource::Query, name)).is_err();
    if row.content.session.is_some() && row.content.governed_name().is_some_and(lacks_right) {
        Arc::make_mut(&mut row).content.session = None;
    }
    row
}

/// Execution of a prepared query: the healthy instances that it finds. Every API executes them with this
/// query, DNS too.
///
/// The sender needs no right to the prepared query itself, only to the services and nodes found. If the
/// prepared query has a token, the rights of that token count instead.
#[derive(Clone, Debug)]
pub struct ExecutePreparedQuery {
    /// Id of the prepared query, or a name to which it answers.
    pub name: Arc<str>,
    /// Node whose instances come first, instead of the one that the prepared query names. May be empty.
    pub near: Arc<str>,
    /// True if instances in status warning are left out, also if the prepared query allows them.
    pub only_passing: bool,
    /// Node of the server that executes the query, which is `_agent`.
    pub agent: NodeName,
    /// Network address of the client, whose node is `_ip`. Empty if it isn't known.
    pub client: Arc<str>,
    /// Number that determines the order of the instances.
    pub seed: u64,
    /// Name of this data centre, in which the policies of a token must be valid.
    pub datacenter: Arc<str>,
    /// Wall time, at which a token may have expired.
    pub wall: WallTime,
}

/// Result of a prepared query.
#[derive(Clone, Debug, PartialEq)]
pub struct Execution {
    /// Prepared query, with the references of a template replaced.
    pub query: PreparedQuery,
    /// Instances, in the order in which clients should try them.
    pub endpoints: Vec<Endpoint>,
    /// Link whose copy has them. `None` for this cluster's.
    pub link: Option<Arc<Link>>,
    /// Number of links that were asked.
    pub failovers: usize,
    /// Result of looking up the prepared query's token. `None` if it has none.
    holder: Option<Result<Principal, Reason>>,
}

impl Query for ExecutePreparedQuery {
    type Value = Option<Execution>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let Some(StoredRow { content: query, .. }) = resolve(state, &self.name) else {
            return AllPreparedQueries.head(state).with(None);
        };
        let mut interest = vec![Topic::PreparedQueries];
        let mut found = self.execution(state, query);
        // A template can make a name that no service has.
        if let Ok(service) = ServiceName::parse(&found.query.target.service) {
            found.endpoints = match &found.link {
                Some(link) => cloned(state.links().copy(&link.name).of_service(&service)),
                None => ServiceHealth(service.clone()).ask(state).value,
            };
            let failover = &found.query.target.failover;
            let copy = |link: &Arc<Link>| Topic::Copy(link.name.clone(), Some(service.folded()));
            interest.extend(state.links().asked_by(failover).into_iter().map(copy));
            interest.extend((!failover.is_empty()).then_some(Topic::Links));
            interest.push(Topic::Endpoints(service));
        }
        let Execution { query, endpoints, link, .. } = &mut found;
        endpoints.retain(|endpoint| query.target.finds(endpoint, self.only_passing));
        shuffle(endpoints, self.seed);
        if let Some(near) = self.nearest_node(state, &query.target).filter(|_| link.is_none()) {
            endpoints.sort_by_key(|endpoint| endpoint.node.name.folded() != near);
        }
        Answer::new(state, interest, Some(found))
    }

    fn is_large(&self, state: &State) -> bool {
        state.stored().queries.uncompiled(&self.name).is_some()
    }

    fn head(&self, state: &State) -> Answer<()> {
        if self.is_large(state) {
            // The service isn't known before the expression is compiled, which a head must not do.
            return Answer::new(state, vec![Topic::All], ());
        }
        self.ask(state).with(())
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(found.map(|mut found| {
            found.endpoints = match &found.holder {
                None => Endpoint::restrict(found.endpoints, reader),
                Some(holder) => {
                    let rules = holder.as_ref().ok().map(|holder| &*holder.rules);
                    reader.with_rules_of(rules, |reader| Endpoint::restrict(found.endpoints, reader))
                }
            };
            found
        }))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Page of the execution of a prepared query, which costs what it contains. The instances of the nearest node
/// come before the first position.
#[derive(Clone, Debug)]
pub struct ExecutionPage {
    /// The execution.
    pub of: ExecutePreparedQuery,
    /// Positions of the page in the random order of the service's instances.
    pub positions: Range<usize>,
}

impl Query for ExecutionPage {
    /// The page, and whether there are later positions.
    type Value = (Option<Execution>, bool);

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let Self { of, positions } = self;
        let answer = self.head(state);
        let Some(StoredRow { content: query, .. }) = resolve(state, &of.name) else {
            return answer.with((None, false));
        };
        let mut found = of.execution(state, query);
        let target = &found.query.target;
        let Ok(service) = ServiceName::parse(&target.service) else {
            return answer.with((Some(found), false));
        };
        let ShuffledPage { mut endpoints, has_more } = match &found.link {
            Some(link) => state.links().copy(&link.name).shuffled(&service, of.seed, positions.clone()),
            None => self.local_page(state, target, &service),
        };
        endpoints.retain(|endpoint| target.finds(endpoint, of.only_passing));
        found.endpoints = endpoints;
        answer.with((Some(found), has_more))
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::All], ())
    }

    fn is_large(&self, state: &State) -> bool {
        self.of.is_large(state)
    }

    fn restrict(&self, (found, has_more): Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok((self.of.restrict(found, reader)?, has_more))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(|(found, _), visitor| found.visit_checks(visitor))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl ExecutionPage {
    fn local_page(&self, state: &State, target: &QueryTarget, service: &ServiceName) -> ShuffledPage {
        let (Self { of, positions }, catalog) = (self, state.catalog());
        let near = of.nearest_node(state, target).and_then(|name| catalog.node_called(&name));
        let near = near.map(|node| &node.name);
        let on_near =
            near.filter(|_| positions.start == 0).into_iter().flat_map(|node| catalog.on_node(node));
        let mut first: Vec<_> =
            on_near.filter(|row| state.is_same_service(&row.service.name, service)).collect();
        shuffle(&mut first, of.seed);
        let is_far = |instance: &&Arc<Instance>| Some(&instance.node) != near;
        let others = state.shuffled(service, of.seed, positions.clone()).filter(is_far);
        let endpoints = state.endpoints_among(service, first.into_iter().chain(others));
        ShuffledPage { endpoints, has_more: positions.end < catalog.ranks_of(service).len() }
    }
}

impl ExecutePreparedQuery {
    /// Result without its instances: their cluster, and the holder of the prepared query's token.
    fn execution(&self, state: &State, query: PreparedQuery) -> Execution {
        let (link, failovers) = self.fail_over(state, &query.target);
        let holder = query.token.as_ref().map(|token| {
            let holder = state.governance().token(token, &self.datacenter)?;
            match holder.expires {
                Some(expires) if expires <= self.wall => Err(Reason::Expired),
                _ => Ok(holder),
            }
        });
        Execution { query, endpoints: Vec::new(), link, failovers, holder }
    }

    /// Chooses the first cluster that has a healthy instance, and counts the links up to it. Held instances count only if
    /// no cluster has another one: a hold would delay the failover by minutes.
    fn fail_over(&self, state: &State, target: &QueryTarget) -> (Option<Arc<Link>>, usize) {
        let links = state.links().asked_by(&target.failover);
        let Some(service) = ServiceName::parse(&target.service).ok().filter(|_| !links.is_empty()) else {
            return (None, 0);
        };
        let finds = |endpoint: &Endpoint| target.finds(endpoint, self.only_passing);
        let first_link = |counts: &dyn Fn(&Endpoint) -> bool| {
            let at = links.iter().position(|link| {
                state.links().copy(&link.name).of_service(&service).any(|row| counts(row))
            })?;
            Some((Some(links[at].clone()), at + 1))
        };
        if state.instances_of(&service).any(|instance| finds(&Endpoint::of(state, instance))) {
            return (None, 0);
        }
        let has_held = || {
            state.has_silent_instances() && ServiceHealth(service.clone()).ask(state).value.iter().any(finds)
        };
        first_link(&|row| !row.held && finds(row))
            .or_else(|| if has_held() { None } else { first_link(&finds) })
            .unwrap_or((None, links.len()))
    }

    /// Node whose instances come first, in lower case.
    fn nearest_node(&self, state: &State, target: &QueryTarget) -> Option<NodeName> {
        let near = if self.near.is_empty() { &target.near } else { &self.near };
        match &**near {
            "" => None,
            "_agent" => Some(self.agent.folded()),
            "_ip" => {
                let mut nodes = state.catalog().nodes();
                let node = nodes.find(|node| *node.definition.address == *self.client)?;
                Some(node.name.folded())
            }
            name => Some(NodeName::parse(name).ok()?.folded()),
        }
    }
}

impl QueryTarget {
    /// True if the target includes an instance of its service.
    fn finds(&self, endpoint: &Endpoint, only_passing: bool) -> bool {
        let counts = |id| !self.ignored_checks.contains(id);
        let checks = endpoint.checks.iter().filter(|check| counts(&check.definition.id));
        let is_healthy = worst(checks.map(|check| check.status)).is_served(self.only_passing || only_passing);
        let service = &endpoint.instance.service;
        let has_tag = |asked: &str| service.has_dns_tag(asked);
        is_healthy
            && self.tags.iter().all(|tag| match tag.strip_prefix('!') {
                Some(unwanted) => !has_tag(unwanted),
                None => has_tag(tag),
            })
            && includes(&endpoint.node.definition.meta, &self.node_meta)
            && includes(&service.meta, &self.service_meta)
    }
}

/// True if `meta` has all pairs that are asked for.
fn includes(meta: &BTreeMap<Arc<str>, Arc<str>>, asked: &BTreeMap<Arc<str>, Arc<str>>) -> bool {
    asked.iter().all(|(key, value)| meta.get(key) == Some(value))
}

/// Brings rows into an order that the seed determines.
fn shuffle<T>(rows: &mut [T], mut seed: u64) {
    for length in (2..=rows.len()).rev() {
        // A linear congruential generator, whose upper bits are the better ones.
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let drawn = (seed >> 33) as usize % length;
        rows.swap(length - 1, drawn);
    }
}
