//! Events and topics: events describe changes, and topics are what watchers wait for.
//!
//! Applying a request yields [`Event`]s, one for each changed row. A watcher names the [`Topic`]s that it
//! waits for, and each event lists the topics that it touches. The hub wakes watchers by topic. A woken
//! watcher reads the new events from the change log.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    catalog::{Instance, Node},
    command::{CaRoot, GovernanceRowId, Member},
    health::Check,
    id::{CheckKey, Index, InstanceKey, Key, LeaseId, NodeName, ServiceName},
    kv::{DeletedKeys, KeyRange, KvRow},
    member::Liveness,
    state::State,
    stored::{ConfigKey, ConfigKind, StoredItem},
    tree::Stamped,
};

/// Number of events of the change log that are scanned before looking at every node of a service instead.
pub(crate) const EVENTS_SCANNED_MAX: usize = 64;

/// Change of one row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Index of the request that caused it.
    pub index: Index,
    /// Changed row.
    pub change: Change,
}

impl Stamped for Event {
    fn index(&self) -> Index {
        self.index
    }
}

/// Row before and after a change. A new row has no `before`, and a removed row has no `after`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delta<T> {
    /// Row before the change.
    pub before: Option<T>,
    /// Row after the change.
    pub after: Option<T>,
}

/// Changed row, by table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Key.
    Key(Key, Delta<Arc<KvRow>>),
    /// Node.
    Node(NodeName, Delta<Arc<Node>>),
    /// Instance.
    Instance(InstanceKey, Delta<Arc<Instance>>),
    /// Check. The service is the one whose instance it monitors.
    Check(CheckKey, Option<ServiceName>, Delta<Arc<Check>>),
    /// A lease was created (`true`) or ended.
    Lease(LeaseId, bool),
    /// Member.
    Member(NodeName, Delta<Arc<Member>>),
    /// Roots or settings of the CA, with the root that is active afterwards.
    CaRoots(Arc<CaRoot>),
    /// Status of a member: the leader lost contact to it, or receives from it again.
    MemberStatus(Arc<Member>, Delta<Liveness>),
    /// Instances of a service became suspects of a mass failure (`true`), or stopped being suspects. The
    /// service's answers may change. `true` is repeated when the host of a suspect loses a lock.
    Hold(ServiceName, bool),
    /// Row of a governance table. The event doesn't hold the row, because most watchers mustn't see it.
    Governance(GovernanceRowId),
    /// Secret with this name. The event doesn't hold its value.
    Secret(Arc<str>),
    /// Item that clients store for others, such as a prepared query, was stored (`true`) or removed. The
    /// event doesn't hold its content.
    Stored(StoredItem, bool),
    /// Link with this name was added or has another status (`true`), or was removed.
    Link(Arc<str>, bool),
    /// Instances of a service have changed in the copy of a link. The service's name is in lower case.
    Copy(Arc<str>, ServiceName),
    /// One request deleted many keys. The change log returns one event for each key: see [`Event::each`]. It
    /// must stay the last variant: a skipped one before others would shift their numbers when they are read.
    #[serde(skip)]
    KeysDeleted(DeletedKeys),
}

impl Event {
    /// Splits the event into one event for each row that touches `interest`. Keys deleted by one request give
    /// the same events as if they had been deleted separately.
    pub fn each(&self, interest: &[Topic]) -> impl Iterator<Item = Self> + use<> {
        let (one, many) = match &self.change {
            Change::KeysDeleted(keys) => (None, keys.events(self.index, interest)),
            change => (change.touches_any(interest).then(|| self.clone()), Vec::new()),
        };
        one.into_iter().chain(many)
    }
}

/// Identity of a changed row, by which the change log is searched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RowId {
    /// Key.
    Key(Key),
    /// Node.
    Node(NodeName),
    /// Instance.
    Instance(InstanceKey),
    /// Check.
    Check(CheckKey),
    /// Lease.
    Lease(LeaseId),
    /// Member.
    Member(NodeName),
    /// CA roots.
    CaRoots,
    /// Hold of a service's suspect instances.
    Hold(ServiceName),
    /// Row of a governance table.
    Governance(GovernanceRowId),
    /// Secret.
    Secret(Arc<str>),
    /// Stored item.
    Stored(StoredItem),
    /// Link, or one service of its copy.
    Link(Arc<str>, Option<ServiceName>),
}

/// Subject that a watcher can wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Topic {
    /// Keys of an interval.
    Keys(KeyRange),
    /// Rows of all nodes.
    Nodes,
    /// Row of one node, and the checks of the node itself.
    Node(NodeName),
    /// Instances on one node, and their checks.
    NodeServices(NodeName),
    /// Names and tags of all services.
    Services,
    /// Instances of one service, and their checks.
    Service(ServiceName),
    /// All checks.
    Checks,
    /// All instances.
    Instances,
    /// All leases.
    Leases,
    /// All members.
    Members,
    /// CA roots.
    CaRoots,
    /// All changes.
    All,
    /// Endpoints of one service: its instances with their checks, and the nodes of these instances with their
    /// checks. The state knows these nodes, so [`State::services_touched`] finds the services that an event
    /// concerns. The state doesn't store an index for this topic: it is the newest index of the topics that
    /// it covers.
    Endpoints(ServiceName),
    /// Governance tables: settings, credentials and what they refer to.
    Governance,
    /// Audit trail. No event touches it: its index is that of the newest record.
    Audit,
    /// Secrets for services.
    Secrets,
    /// Prepared queries.
    PreparedQueries,
    /// Config entries.
    ConfigEntries,
    /// User events.
    UserEvents,
    /// Instances that are proxies for one service, without their checks.
    Proxies(ServiceName),
    /// One config entry. The state doesn't store an index for this topic: it is that of the entry, or that of
    /// [`Topic::ConfigEntries`] while there is none.
    ConfigEntry(ConfigKey),
    /// Config entries of one kind. Its index is that of [`Topic::ConfigEntries`].
    ConfigKind(ConfigKind),
    /// Rights of the holder of the token with this accessor id: the governance tables without the other
    /// tokens. The state doesn't store an index for this topic: it is that of
    /// [`Governance`](Self::Governance).
    Rights(Arc<str>),
    /// Proxies that have one service as an upstream. The state doesn't store an index for this topic: it is
    /// that of [`Instances`](Self::Instances).
    Callers(ServiceName),
    /// Names and statuses of all links.
    Links,
    /// Instances in the copy of a link: those of one service, or all.
    Copy(Arc<str>, Option<ServiceName>),
    /// One secret. The state doesn't store an index for this topic: it is that of the newest version, or that of
    /// [`Topic::Secrets`] while there is none.
    Secret(Arc<str>),
}

impl Topic {
    /// Converts the topic to the form in which topics are compared: names of services and nodes in lower
    /// case.
    #[must_use]
    pub fn folded(&self) -> Self {
        match self {
            Self::Node(node) => Self::Node(node.folded()),
            Self::NodeServices(node) => Self::NodeServices(node.folded()),
            Self::Service(service) => Self::Service(service.folded()),
            Self::Endpoints(service) => Self::Endpoints(service.folded()),
            Self::Proxies(service) => Self::Proxies(service.folded()),
            Self::Callers(service) => Self::Callers(service.folded()),
            Self::Copy(link, service) => Self::Copy(link.clone(), service.as_ref().map(ServiceName::folded)),
            Self::Keys(_)
            | Self::Links
            | Self::Nodes
            | Self::Services
            | Self::Checks
            | Self::Instances
            | Self::Leases
            | Self::Members
            | Self::CaRoots
            | Self::Governance
            | Self::Audit
            | Self::Secrets
            | Self::Secret(_)
            | Self::PreparedQueries
            | Self::ConfigEntries
            | Self::ConfigEntry(_)
            | Self::ConfigKind(_)
            | Self::UserEvents
            | Self::Rights(_)
            | Self::All => self.clone(),
        }
    }
}

/// Topics of a watcher. A change of any of them wakes it.
pub type Interest = Vec<Topic>;

impl Change {
    /// Identity of the changed row. For many deleted keys it is the first key.
    pub fn row(&self) -> RowId {
        match self {
            Self::Key(key, _) => RowId::Key(key.clone()),
            Self::Node(name, _) => RowId::Node(name.clone()),
            Self::Instance(key, _) => RowId::Instance(key.clone()),
            Self::Check(key, ..) => RowId::Check(key.clone()),
            Self::Lease(id, _) => RowId::Lease(*id),
            Self::Member(name, _) => RowId::Member(name.clone()),
            Self::MemberStatus(member, _) => RowId::Member(member.name.clone()),
            Self::CaRoots(_) => RowId::CaRoots,
            Self::Hold(service, _) => RowId::Hold(service.clone()),
            Self::Governance(row) => RowId::Governance(row.clone()),
            Self::Secret(name) => RowId::Secret(name.clone()),
            Self::Stored(item, _) => RowId::Stored(item.clone()),
            Self::Link(name, _) => RowId::Link(name.clone(), None),
            Self::Copy(link, service) => RowId::Link(link.clone(), Some(service.clone())),
            Self::KeysDeleted(keys) => RowId::Key(Key::clone(keys.span().start())),
        }
    }

    /// Topics that the change touches, except for [`Topic::All`] and topics of keys. The latter are
    /// intervals, so they are matched by [`Change::key`] and [`DeletedKeys`].
    pub fn topics(&self) -> Vec<Topic> {
        match self {
            Self::Key(..) | Self::KeysDeleted(_) => Vec::new(),
            Self::Node(name, delta) => {
                let mut topics = vec![Topic::Nodes, Topic::Node(name.clone())];
                if delta.before.is_some() && delta.after.is_some() {
                    // Answers on checks contain the node. A new node has no checks, and the checks of a
                    // removed node were removed before it.
                    topics.push(Topic::Checks);
                }
                topics
            }
            Self::Instance(key, delta) => instance_topics(key, delta),
            Self::Check(key, None, _) => vec![Topic::Checks, Topic::Node(key.node.clone())],
            Self::Check(key, Some(service), _) => {
                vec![Topic::Checks, Topic::Service(service.clone()), Topic::NodeServices(key.node.clone())]
            }
            Self::Lease(..) => vec![Topic::Leases],
            Self::Member(..) | Self::MemberStatus(..) => vec![Topic::Members],
            Self::CaRoots(_) => vec![Topic::CaRoots],
            Self::Governance(_) => vec![Topic::Governance],
            Self::Secret(name) => vec![Topic::Secrets, Topic::Secret(name.clone())],
            Self::Stored(StoredItem::Query { .. }, _) => vec![Topic::PreparedQueries],
            Self::Stored(StoredItem::ConfigEntry(key), _) => {
                vec![Topic::ConfigEntries, Topic::ConfigKind(key.kind), Topic::ConfigEntry(key.clone())]
            }
            Self::Stored(StoredItem::Event(_), _) => vec![Topic::UserEvents],
            Self::Link(..) => vec![Topic::Links],
            Self::Copy(link, service) => {
                vec![Topic::Copy(link.clone(), None), Topic::Copy(link.clone(), Some(service.clone()))]
            }
            Self::Hold(service, _) => vec![Topic::Instances, Topic::Service(service.clone())],
        }
    }

    /// Changed key.
    pub fn key(&self) -> Option<&Key> {
        if let Self::Key(key, _) = self { Some(key) } else { None }
    }

    /// True if the change touches `topic`. For [`Topic::Endpoints`] a change of any node counts, because the
    /// service may have an instance there.
    pub fn touches(&self, topic: &Topic) -> bool {
        self.touches_any(std::slice::from_ref(topic))
    }

    /// True if the change [touches](Self::touches) one of these topics.
    pub(crate) fn touches_any(&self, interest: &[Topic]) -> bool {
        // Listed once, because the interest of a proxy may have hundreds of topics.
        let touched = LazyCell::new(|| self.topics().iter().map(Topic::folded).collect::<Vec<_>>());
        interest.iter().any(|topic| match topic {
            Topic::All => true,
            Topic::Keys(range) => match self {
                Self::KeysDeleted(keys) => keys.any_in(range),
                _ => self.key().is_some_and(|key| range.contains(key)),
            },
            Topic::Rights(accessor) => match self {
                Self::Governance(GovernanceRowId::Token(changed)) => changed == accessor,
                _ => matches!(self, Self::Governance(row) if row.concerns_rights()),
            },
            Topic::Endpoints(service) => {
                touched.contains(&Topic::Service(service.folded()))
                    || touched.iter().any(|topic| matches!(topic, Topic::Node(_)))
            }
            other => touched.contains(&other.folded()),
        })
    }
}

impl State {
    /// Services, by their names in lower case, whose [`Topic::Endpoints`] the given events touch. The events
    /// must be those that led to this state.
    ///
    /// An instance that has left its node since then has an event of its own, which names the service.
    pub fn services_touched(&self, events: &[Event]) -> BTreeSet<ServiceName> {
        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for topic in events.iter().flat_map(|event| event.change.topics()) {
            if let Topic::Service(service) = topic {
                services.insert(service.folded());
            } else if let Topic::Node(node) = topic {
                nodes.insert(node);
            }
        }
        for node in &nodes {
            let instances = self.catalog().on_node(node);
            services.extend(instances.map(|instance| instance.service.name.folded()));
        }
        services
    }

    /// True if nothing in `interest` has changed after index `since`. Also false if the change log doesn't
    /// reach back that far, or if there are so many events that repeating the query is cheaper than scanning
    /// them.
    pub fn is_quiet(&self, interest: &[Topic], since: Index) -> bool {
        // The indexes of these topics also rise without an event that touches them.
        let has_risen = |topic: &Topic| {
            matches!(topic, Topic::Audit | Topic::ConfigEntry(_) | Topic::ConfigKind(_) | Topic::Secret(_))
                && self.newest(topic) > since
        };
        if since < self.index_floor() || interest.iter().any(has_risen) {
            return false;
        }
        let log = self.changes();
        let from = since.next();
        from >= log.oldest() && log.has_no_match(from, EVENTS_SCANNED_MAX, interest)
    }
}

fn instance_topics(key: &InstanceKey, delta: &Delta<Arc<Instance>>) -> Vec<Topic> {
    let name = |row: &Option<Arc<Instance>>| row.as_ref().map(|row| row.service.name.clone());
    let tags = |row: &Option<Arc<Instance>>| row.as_ref().map(|row| row.service.tags.clone());
    let before = name(&delta.before);
    let after = name(&delta.after);
    let mut topics = vec![Topic::Instances, Topic::NodeServices(key.node.clone())];
    if before != after || tags(&delta.before) != tags(&delta.after) {
        // Answers on checks contain the name and tags of the instance.
        topics.extend([Topic::Services, Topic::Checks]);
    }
    let rows = delta.before.iter().chain(&delta.after);
    topics.extend(rows.filter_map(|row| row.proxied_service()).map(Topic::Proxies));
    let [old_proxy, new_proxy] =
        [&delta.before, &delta.after].map(|row| row.as_ref()?.details.proxy.as_ref());
    if old_proxy != new_proxy {
        let calls =
            |row: &Option<Arc<Instance>>| row.iter().flat_map(|row| row.calls()).collect::<BTreeSet<_>>();
        let (old, new) = (calls(&delta.before), calls(&delta.after));
        topics.extend(old.symmetric_difference(&new).map(|call| Topic::Callers(call.upstream.clone())));
    }
    let moved = before != after;
    topics.extend(before.into_iter().map(Topic::Service));
    if moved {
        topics.extend(after.into_iter().map(Topic::Service));
    }
    topics
}
