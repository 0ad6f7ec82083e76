//! Rows of the timeline. A row copies only what is shown, so that it keeps no large row of the state alive.

use std::sync::Arc;

use crate::{
    access::{Governance, Reader, RequestAuthor},
    command::{CheckKind, Status},
    health::{Check, public_output, without_password},
    id::{CheckKey, Index, InstanceId, InstanceKey, NodeName, ServiceName},
    limits,
    stored::{ConfigKey, ServiceSplit},
    time::WallTime,
    tree::Stamped,
};

/// One change with its time. [`AuthorOf`](crate::AuthorOf) gives its author, which needs another right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineRow {
    /// Index of the request.
    pub index: Index,
    /// Wall time of its entry.
    pub wall: WallTime,
    /// Content of the change.
    pub change: TimelineChange,
    pub(crate) subject: Subject,
    /// Name of the author at the time of the change. `None` for the first result of a check.
    pub(crate) author: Option<Arc<str>>,
}

impl TimelineRow {
    /// Leaves of a check's output what a reader may see.
    pub(crate) fn restrict_output(row: &mut Arc<Self>, reader: &Reader<'_>) {
        let TimelineChange::Status(change) = &row.change else { return };
        if !reader.may_read_output(&change.check.node, row.subject.service()) {
            // A row doesn't have the kind of its check.
            let output = public_output(&change.check.id, false, &change.output).into();
            let change = TimelineChange::Status(StatusChange { output, ..change.clone() });
            Arc::make_mut(row).change = change;
        }
    }

    /// True if a reader may see the row: by the same rules as for its event. As in `MeshEndpoints`, the right
    /// to a service suffices for its proxies.
    pub(crate) fn is_readable(&self, reader: &Reader<'_>) -> bool {
        let may_read = |service| {
            reader.may_read_service(service)
                || self.subject.service().is_some_and(|owner| reader.may_read_service(owner))
        };
        match &self.change {
            TimelineChange::Status(StatusChange { check, instance, .. }) => {
                reader.may_read_node(&check.node)
                    && instance.as_ref().is_none_or(|(service, _)| may_read(service))
            }
            TimelineChange::Instance { service, key, .. } => {
                reader.may_read_node(&key.node) && may_read(service)
            }
            TimelineChange::Config { key, .. } => key.is_readable(reader),
            TimelineChange::Hold(service, _) => reader.may_read_service(service),
        }
    }
}

impl Stamped for TimelineRow {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Rows that share a bound. Services have their names in lower case, and include their sidecars.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Changes of the status of a service's checks, and its holds.
    Health(ServiceName),
    /// Registrations and removals of a service's instances.
    Instances(ServiceName),
    /// Config entries of a service.
    Config(ServiceName),
    /// Config entries that apply to all services. It must follow `Config`: `Timeline::of_caller` reads up to
    /// here.
    Mesh,
    /// Other config entries.
    OtherConfig,
    /// Changes of the status of a node's own checks. It must stay the last variant: `Timeline::of_nodes`
    /// reads from here to the end.
    Node(NodeName),
}

impl Subject {
    /// Service to which the rows belong.
    pub(crate) fn service(&self) -> Option<&ServiceName> {
        match self {
            Self::Health(service) | Self::Instances(service) | Self::Config(service) => Some(service),
            Self::Mesh | Self::OtherConfig | Self::Node(_) => None,
        }
    }
}

/// Change that the timeline records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimelineChange {
    /// A check got another status, or a failing one was added or removed. If the status is the same before
    /// and afterwards, the first result of a new check was a failure.
    Status(StatusChange),
    /// An instance was registered, changed or removed.
    Instance {
        /// Service of the instance.
        service: ServiceName,
        /// Identity of the instance.
        key: InstanceKey,
        /// Value of `version` in its metadata.
        version: Option<Arc<str>>,
        /// Kind of the change.
        change: InstanceChange,
        /// Parts that an update has changed, such as `port 80 → 81`.
        differences: Vec<String>,
    },
    /// A config entry was stored or removed.
    Config {
        /// Identity of the entry.
        key: ConfigKey,
        /// Name of the entry, as its author wrote it.
        name: Arc<str>,
        /// False if it was removed.
        is_stored: bool,
        /// First shares of a splitter.
        splits: Vec<ServiceSplit>,
        /// First intentions that have changed.
        intentions: Vec<IntentionChange>,
        /// Number of further shares or changed intentions.
        more: usize,
    },
    /// The hold of a mass failure began (`true`) or ended for a service.
    Hold(ServiceName, bool),
}

/// Change of the intention for one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentionChange {
    /// Name of the calling service, or `*`.
    pub source: Arc<str>,
    /// True if all its calls are allowed now. `None` if its intention was removed.
    pub allows: Option<bool>,
}

/// Kind of the change of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceChange {
    /// The instance is new.
    Registered,
    /// It was registered again with other content.
    Updated,
    /// It was removed.
    Removed,
}

/// Change of the status of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusChange {
    /// Identity of the check.
    pub check: CheckKey,
    /// Name of the check.
    pub name: Arc<str>,
    /// Service and id of the monitored instance. `None` for a check of the node.
    pub instance: Option<(ServiceName, InstanceId)>,
    /// Status before. `None` for a new check.
    pub before: Option<Status>,
    /// Status afterwards. `None` for a removed check.
    pub after: Option<Status>,
    /// Beginning of the output.
    pub output: Arc<str>,
}

impl StatusChange {
    /// Change between two forms of a check of a service, or of a node. `None` if there is neither.
    pub fn of(service: Option<&ServiceName>, before: Option<&Check>, after: Option<&Check>) -> Option<Self> {
        let check = after.or(before)?;
        Some(Self {
            check: check.key(),
            name: shortened(&check.definition.name),
            instance: service.cloned().zip(check.definition.service.clone()),
            before: before.map(|check| check.status),
            after: after.map(|check| check.status),
            output: after.map_or_default(shown_output),
        })
    }
}

/// Name of a request's author for people. For a client without a credential it is the host.
pub(crate) fn author_name(author: &RequestAuthor, governance: &Governance) -> Arc<str> {
    match (author.credentials.first(), &author.peer) {
        (Some(_), _) => shortened(&governance.author_name(author).unwrap_or_default()),
        (None, _) if author.is_cluster => "Spine".into(),
        (None, Some(peer)) => peer.rsplit_once(':').map_or(&**peer, |(host, _)| host).into(),
        (None, None) => "a client".into(),
    }
}

/// True if the check looks like a new one: critical only because nothing has run it or reported to it. An
/// external check without a monitor, such as that of a maintenance, has its status from its registration.
pub(crate) fn awaits_result(check: &Check) -> bool {
    let gets_results = check.definition.kind != CheckKind::External || !check.details.monitor.is_empty();
    gets_results && check.status == Status::Critical && check.output.is_empty()
}

/// Beginning of a check's output, without the password of its URL. Probes of release 0.4.0 quote a URL that
/// they can't parse, and a row is shown also to those who may not write the check.
pub(crate) fn shown_output(check: &Check) -> Arc<str> {
    match &check.definition.kind {
        CheckKind::Http(probe) if *without_password(&probe.url) != *probe.url => {
            shortened(&check.output.replace(&*probe.url, &without_password(&probe.url)).into())
        }
        // A maintenance has its reason in the notes.
        CheckKind::External if check.output.is_empty() || check.definition.id.is_maintenance() => {
            shortened(&check.definition.notes)
        }
        CheckKind::External
        | CheckKind::Ttl(_)
        | CheckKind::Http(_)
        | CheckKind::Tcp(_)
        | CheckKind::Grpc(_) => shortened(&check.output),
    }
}

/// Beginning of a text whose length a client chooses.
pub(crate) fn shortened(text: &Arc<str>) -> Arc<str> {
    if text.len() <= limits::TIMELINE_OUTPUT_BYTES_MAX {
        return text.clone();
    }
    format!("{}…", &text[..text.floor_char_boundary(limits::TIMELINE_OUTPUT_BYTES_MAX)]).into()
}
