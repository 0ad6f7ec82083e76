//! Queries: reads of the state.
//!
//! A query is a value that implements [`Query`]. Run on a [`State`], it gives an [`Answer`]: the value, its
//! newest [`Index`], and the [`Interest`], which is the list of topics that the value depends on. A change
//! outside these topics can't change the answer. A change in one of them always raises the index. So a
//! blocking query reads the [head](Query::head), which is the answer without its value. If the index is not
//! greater than the client's, it waits for the interest and reads the head again. Then it reads the value.

mod addresses;
mod audit;
mod callers;
mod checks;
mod cluster;
mod config_entries;
mod etcd;
mod events;
mod failures;
mod governance;
mod held_checks;
mod host_timing;
mod hosts;
mod identities;
mod key_revisions;
mod keys;
mod leases;
mod links;
pub(crate) mod maintenance;
mod mesh;
mod mirror;
mod newest;
mod prepared_queries;
mod protected;
mod proxies;
mod queue;
mod recent_keys;
mod replaced;
mod secrets;
mod servers;
mod shuffled;
mod sidecar;
mod summaries;
mod teams;
mod timeline;
mod transactions;
mod user_events;
mod value_changes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub use self::{
    addresses::{AddressHolder, AddressHolders, HasOnlyIpv4},
    audit::{AuditFilter, AuditPage, AuditRecords},
    callers::{CallersView, DefaultIntention, RegisteredCallers},
    checks::{AllChecks, CheckView, NodeChecks, OneCheck, ServiceChecks},
    cluster::{
        AutopilotSettings, CaRootView, CaRoots, MassFailure, MassFailureView, MemberView, Members, OneMember,
        StateSnapshot, WholeState,
    },
    config_entries::{ChainOf, ChainView, ConfigEntriesOfKind, OneConfigEntry},
    etcd::{ChangesFrom, RowsOfTxn, StoreStatus, StoreStatusView, TimedLease, TimedLeases, UserToken},
    events::{Compacted, EventBatch, EventsFrom, WatchedKeys},
    failures::{FailingSince, Failure, FailureList, FailureTime, Failures, Severity},
    governance::{GovernanceStatus, GovernanceStatusView, GovernanceTables, TokenBySecret, TokenWithLinks},
    held_checks::{CheckVisitor, HoldsChecks, VisitChecks},
    host_timing::{TimedRow, TimedRows, TimingView},
    hosts::{AGENT_STOPPED, HOST_LEASE_NOTES, HostProblems, HostRows, HostView, host_lease_output},
    identities::{ClusterCaStatus, ClusterCaView, ListIdentities, ListInvitations},
    key_revisions::{KeyRevisions, RevisionPage, RevisionSummary},
    keys::{CountKeys, FirstKeysAt, GetKey, KeyHistory, KeyNames, KeysAndFolders, ListKeys, ListKeysAt},
    leases::{AllLeases, LeaseUsage, LeaseUsageView, LeaseView, OneLease, TtlTexts, WithTtlTexts},
    links::{AllLinks, CopyQuery, InLink, LinkView},
    maintenance::InMaintenance,
    mesh::{IntentionsFor, MatchingIntentions, MayCall, MeshCa, MeshEndpoints},
    mirror::{MirrorSafeguards, MirrorStatus, MirrorView, SafeguardsView},
    newest::{NewestAuditRecords, NewestEvents, NewestRows, ServiceAuditRecords},
    prepared_queries::{
        AllPreparedQueries, ExecutePreparedQuery, Execution, ExecutionPage, OnePreparedQuery,
        ResolvePreparedQuery, UncompiledTemplate,
    },
    protected::{FindProtected, ProtectedRows},
    proxies::{CalledServices, DeniedCallers, ReadableCallers, ReadableDestinations, ServicesWithProxies},
    queue::{
        FirstInQueue, HolderOfQueue, KeyQueue, NoDataKeyAhead, PlaceInQueue, QueueFront, QueuePlace,
        QueuePosition, RoomInQueue,
    },
    recent_keys::{KeyEdit, KeyEditKind, RecentKeys},
    replaced::ReplacedBy,
    secrets::{ListSecrets, OneSecret, SealedKeys, SealedKeysView, SecretWithKeys},
    servers::{NodeOfInstanceCheck, RegisteredThrough, ServiceThrough},
    shuffled::{ShuffledInstances, ShuffledPage},
    sidecar::{PlanSidecar, SidecarChanges, SidecarSource},
    summaries::{EndpointsOn, ServiceList, ServiceSummaries, ServiceSummariesAfter, ServiceSummary},
    teams::{ReadableTables, TeamMembers, TeamUses, TeamView},
    timeline::{AuthorOf, CountsUntil, RecentChanges, TimeOf, TimelinePage},
    transactions::{ReadCatalogTxn, ReadTxn},
    user_events::NewestUserEvents,
    value_changes::{ChangeStage, RefusedValues, ValueChange},
};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    catalog::{Instance, Node},
    command::{Scope, Status},
    event::{EVENTS_SCANNED_MAX, Interest, Topic},
    health::Check,
    id::{Index, InstanceKey, NodeName, ServiceName},
    kv::Record,
    outcome::Rejection,
    state::State,
};

/// Read of the state.
pub trait Query: Send + Sync {
    /// Type of the answer's value.
    type Value: Send;

    /// Reads the answer from `state`.
    fn ask(&self, state: &State) -> Answer<Self::Value>;

    /// Reads the answer without its value, to see if there is something new. Much cheaper if the value is
    /// long.
    fn head(&self, state: &State) -> Answer<()> {
        self.ask(state).with(())
    }

    /// True if reading and encoding the answer may take so long that it would delay other requests
    /// noticeably.
    fn is_large(&self, _state: &State) -> bool {
        false
    }

    /// Removes from the value everything that the reader may not read.
    ///
    /// # Errors
    /// The need without which there is no answer. A page of a list needs the right to the whole list: with
    /// rows left out, it would look like the last one.
    fn restrict(&self, value: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need>;

    /// Reads the answer for a reader. A query whose value can't be restricted afterwards, such as the newest
    /// rows up to a limit, implements this, and refuses in [`restrict`](Self::restrict).
    ///
    /// # Errors
    /// The need without which there is no answer.
    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        let Answer { value, index, interest, is_restricted } = self.ask(state);
        Ok(Answer { value: self.restrict(value, reader)?, index, interest, is_restricted })
    }

    /// Modes in which reading the answer needs rights.
    fn secrecy(&self) -> Secrecy {
        Secrecy::Governed
    }

    /// Function that finds the checks in the value, so that their secrets can be left out. `None` if it never
    /// has one.
    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        None
    }

    /// Function that finds the other rows with secrets in the value. `None` if it never has one.
    fn protected(&self) -> Option<FindProtected<Self::Value>> {
        None
    }

    /// The same query for the copies of [links](crate::link). `None` if copies can't answer it.
    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        None
    }
}

/// Number of rows above which an answer is large. Reading and encoding this many instances takes about 0.1
/// ms.
const LARGE_ROWS: usize = 32;
/// Bytes of values above which an answer is large.
const LARGE_BYTES: usize = 64 << 10;

/// Steps of a transaction above which it delays other requests.
const LARGE_STEPS: u64 = 40_000;

/// True if there are so many rows that an answer with all of them is large.
fn has_many_rows(mut rows: impl Iterator) -> bool {
    rows.nth(LARGE_ROWS).is_some()
}

/// True if the values of these rows make an answer large.
fn has_long_values<'a>(rows: impl IntoIterator<Item = &'a Record>) -> bool {
    rows.into_iter().map(|row| row.value().len()).sum::<usize>() > LARGE_BYTES
}

/// Answer to a query.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer<T> {
    /// Value that was read.
    pub value: T,
    /// Newest index of the topics in `interest`, deletions included. It never falls between two answers to
    /// one query. It is at least 1, because clients take 0 for "no index". A cluster's first request is its
    /// leader's own.
    pub index: Index,
    /// Topics that the value depends on.
    pub interest: Interest,
    /// True if rows were left out because the reader may not read them.
    pub is_restricted: bool,
}

impl<T> Answer<T> {
    fn new(state: &State, interest: Interest, value: T) -> Self {
        let index = interest.iter().map(|topic| state.newest(topic)).max().unwrap_or_default();
        Self { value, index: index.max(Index(1)), interest, is_restricted: false }
    }

    /// Replaces the value of the answer.
    pub fn with<U>(self, value: U) -> Answer<U> {
        Answer { value, index: self.index, interest: self.interest, is_restricted: self.is_restricted }
    }
}

/// Head of another query as a query of its own. Its answer changes with that of the other one, and has no
/// value.
#[derive(Clone, Copy, Debug)]
pub struct HeadOf<Q>(pub Q);

impl<Q: Query> Query for HeadOf<Q> {
    type Value = ();

    fn ask(&self, state: &State) -> Answer<()> {
        self.0.head(state)
    }

    fn restrict(&self, (): (), _reader: &Reader<'_>) -> Result<(), Need> {
        Ok(())
    }

    fn secrecy(&self) -> Secrecy {
        self.0.secrecy()
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }
}

/// All nodes, by name.
#[derive(Clone, Copy, Debug)]
pub struct Nodes;

impl Query for Nodes {
    type Value = Vec<Arc<Node>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(state.catalog().nodes().cloned().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Nodes], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().nodes())
    }

    fn restrict(&self, mut nodes: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        nodes.retain(|node| reader.sees(reader.may_read_node(&node.name)));
        Ok(nodes)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// One node with its instances.
#[derive(Clone, Debug)]
pub struct NodeServices {
    /// Name or id of the node.
    pub node: Arc<str>,
}

/// Node with its instances.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeWithInstances {
    /// Node.
    pub node: Arc<Node>,
    /// Instances on the node, by id.
    pub instances: Vec<Arc<Instance>>,
}

impl Query for NodeServices {
    type Value = Option<NodeWithInstances>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let found = state.catalog().find_node(&self.node).map(|node| NodeWithInstances {
            node: node.clone(),
            instances: state.catalog().on_node(&node.name).cloned().collect(),
        });
        self.head(state).with(found)
    }

    fn head(&self, state: &State) -> Answer<()> {
        let Some(node) = state.catalog().find_node(&self.node) else {
            // Any new node may have this name or id.
            return Answer::new(state, vec![Topic::Nodes], ());
        };
        let mut interest = vec![Topic::Node(node.name.clone()), Topic::NodeServices(node.name.clone())];
        if *self.node != *node.name.as_str() {
            // The node was found by its id. A node with this text as its name would take precedence.
            interest.extend(NodeName::parse(&self.node).ok().map(Topic::Node));
        }
        Answer::new(state, interest, ())
    }

    fn is_large(&self, state: &State) -> bool {
        let node = state.catalog().find_node(&self.node);
        node.is_some_and(|node| has_many_rows(state.catalog().on_node(&node.name)))
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let found = found.filter(|found| reader.sees(reader.may_read_node(&found.node.name)));
        Ok(found.map(|mut found| {
            found.instances.retain(|instance| reader.sees(reader.may_read_service(&instance.service.name)));
            found
        }))
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// All services, each with the tags of its instances.
#[derive(Clone, Copy, Debug)]
pub struct Services;

impl Query for Services {
    type Value = BTreeMap<ServiceName, BTreeSet<Arc<str>>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut services = Self::Value::new();
        for (group, _) in state.catalog().groups.all() {
            services.entry(group.spelling.clone()).or_default().extend(group.tags.iter().cloned());
        }
        self.head(state).with(services)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Services], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().groups.all())
    }

    fn restrict(&self, mut services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        services.retain(|service, _| reader.sees(reader.may_read_service(service)));
        Ok(services)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Instance with its node and all checks that monitor it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Node of the instance.
    pub node: Arc<Node>,
    /// Instance.
    pub instance: Arc<Instance>,
    /// Checks of the instance, then those of the node.
    pub checks: Vec<Arc<Check>>,
    /// True if a critical check is shown as passing, because the instance is only silent, and its service needs it.
    pub held: bool,
}

impl Endpoint {
    /// Worst status of its checks.
    pub fn status(&self) -> Status {
        crate::health::worst(self.checks.iter().map(|check| check.status))
    }

    /// Weight for load balancing in its present health. 0 if it is critical.
    pub fn weight(&self) -> u16 {
        self.instance.weight(self.status())
    }

    /// Network address of the instance, or of its node if the instance has none.
    pub fn address(&self) -> &str {
        let own = &self.instance.service.address;
        if own.is_empty() { &self.node.definition.address } else { own }
    }

    /// True if it has one address, of IPv4.
    pub fn has_only_ipv4(&self) -> bool {
        self.address().parse().is_ok_and(|address: core::net::IpAddr| address.to_canonical().is_ipv4())
            && !self.instance.service.tagged_addresses.contains_key("lan_ipv6")
            && !self.node.definition.tagged_addresses.contains_key("lan_ipv6")
    }

    /// Removes the endpoints that a reader may not see.
    fn restrict(mut endpoints: Vec<Self>, reader: &Reader<'_>) -> Vec<Self> {
        endpoints.retain(|row| reader.sees(reader.may_read_instance(&row.node, &row.instance)));
        endpoints
    }

    pub(crate) fn of(state: &State, instance: &Arc<Instance>) -> Self {
        let node = state.catalog().node(&instance.node).expect("an instance's node has a row");
        let own = state.health().of(&instance.node, Some(&instance.service.id));
        let of_node = state.health().of(&instance.node, None).filter(|check| state.concerns(check, instance));
        let checks = own.chain(of_node).cloned().collect();
        Self { node: node.clone(), instance: instance.clone(), checks, held: false }
    }
}

/// All instances of a service with their nodes and checks.
#[derive(Clone, Debug)]
pub struct ServiceHealth(pub ServiceName);

impl Query for ServiceHealth {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let instances = state.instances_of(&self.0);
        let endpoints = instances.map(|instance| Endpoint::of(state, instance));
        self.head(state).with(state.apply_hold(endpoints.collect()))
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Endpoints(self.0.clone())], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.instances_of(&self.0))
    }

    fn restrict(&self, endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(Endpoint::restrict(endpoints, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl State {
    /// Index of the last change of the topic [`Topic::Endpoints`] of a service.
    pub(crate) fn newest_endpoint(&self, service: &ServiceName) -> Index {
        let is_on = |node: &NodeName| self.catalog().is_on(service, node);
        newest_index_in_log(self, service, is_on)
            .unwrap_or_else(|| newest_index_on(self, service, self.catalog().nodes_of(service)))
    }
}

/// Newest index of a service's instances and of the given nodes.
fn newest_index_on<'a>(
    state: &State,
    service: &ServiceName,
    nodes: impl IntoIterator<Item = &'a NodeName>,
) -> Index {
    let of_nodes = nodes.into_iter().map(|node| Topic::Node(node.clone()));
    let topics = of_nodes.chain([Topic::Service(service.clone())]);
    topics.map(|topic| state.newest(&topic)).max().unwrap_or_default()
}

/// Same as [`newest_index_on`], but found in the newest events of the change log, and only for nodes that
/// `counts` accepts. `None` if these events touch none of them. So a woken watcher needn't look at every
/// node.
fn newest_index_in_log(
    state: &State,
    service: &ServiceName,
    counts: impl Fn(&NodeName) -> bool,
) -> Option<Index> {
    if !state.has_service(service) {
        // The service's tombstone may have been dropped. Then the floor replaces it, which is newer than the
        // last event.
        return None;
    }
    let concerns = |topic: &Topic| match topic {
        Topic::Service(touched) => state.is_same_service(touched, service),
        Topic::Node(node) => counts(node),
        _ => false,
    };
    let mut newest = state.changes().newest_without_keys(EVENTS_SCANNED_MAX);
    let found = newest.find(|event| event.change.topics().iter().any(concerns));
    found.map(|event| event.index.max(state.index_floor()))
}

/// All instances with their nodes and checks, by service.
#[derive(Clone, Copy, Debug)]
pub struct AllEndpoints;

impl Query for AllEndpoints {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let services = ServicesAfter::all().ask(state);
        self.head(state).with(services.value.into_iter().flatten().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        ServicesAfter::all().head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().instances())
    }

    fn restrict(&self, endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(Endpoint::restrict(endpoints, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Page of services with their instances, by the services' names in lower case.
#[derive(Clone, Debug)]
pub struct ServicesAfter {
    /// Last service of the page before. `None` for the first page.
    pub after: Option<ServiceName>,
    /// Greatest number of services in the page.
    pub limit: usize,
}

impl ServicesAfter {
    fn all() -> Self {
        Self { after: None, limit: usize::MAX }
    }
}

impl Query for ServicesAfter {
    type Value = Vec<Vec<Endpoint>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let after = self.after.clone().unwrap_or_else(ServiceName::least);
        let mut instances = state.catalog().instances_after(&after).peekable();
        let mut services = Vec::new();
        while services.len() < self.limit
            && let Some(first) = instances.next()
        {
            let name = first.service.name.folded();
            let mut endpoints = vec![Endpoint::of(state, first)];
            while let Some(instance) = instances.next_if(|next| next.service.name.folded() == name) {
                endpoints.push(Endpoint::of(state, instance));
            }
            services.push(state.apply_hold(endpoints));
        }
        self.head(state).with(services)
    }

    fn head(&self, state: &State) -> Answer<()> {
        let interest = vec![Topic::Services, Topic::Nodes, Topic::Checks, Topic::Instances];
        Answer::new(state, interest, ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().instances())
    }

    fn restrict(&self, services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::all(Access::Read, Resource::Service))?;
        reader.require(Need::all(Access::Read, Resource::Node))?;
        Ok(services)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// True for the instance that stands for a server. No client can remove it.
#[derive(Clone, Debug)]
pub struct IsServersOwn(pub InstanceKey);

impl Query for IsServersOwn {
    type Value = bool;

    fn ask(&self, state: &State) -> Answer<bool> {
        let is_own = state.is_members_own_row(&crate::CatalogKey::Instance(self.0.clone()));
        Answer::new(state, vec![Topic::Node(self.0.node.clone())], is_own)
    }

    fn restrict(&self, is_own: bool, reader: &Reader<'_>) -> Result<bool, Need> {
        Ok(is_own && reader.may_read_node(&self.0.node))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// One instance with its node and checks.
#[derive(Clone, Debug)]
pub struct InstanceHealth(pub InstanceKey);

impl Query for InstanceHealth {
    type Value = Option<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let endpoint = state.catalog().instance(&self.0).map(|instance| Endpoint::of(state, instance));
        let interest = vec![Topic::NodeServices(self.0.node.clone()), Topic::Node(self.0.node.clone())];
        Answer::new(state, interest, endpoint)
    }

    fn restrict(&self, found: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        if let Some(found) = &found {
            let service = found.instance.service.name.as_str();
            reader.require(Need::named(Access::Read, Resource::Service, service))?;
        }
        Ok(found)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Looks up an instance by id: on the named node, or else on the one other server's node that has the id.
#[derive(Clone, Debug)]
pub struct FindInstance(pub InstanceKey);

impl Query for FindInstance {
    type Value = Result<Option<InstanceKey>, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let found = state.locate_instance(&self.0.node, &self.0.id, Scope::Servers);
        // The members determine on which other nodes the id is looked up.
        Answer::new(state, vec![Topic::Instances, Topic::Members], found)
    }

    fn restrict(&self, found: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        // The caller knows the id, and learns only on which server it is registered.
        Ok(found)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
