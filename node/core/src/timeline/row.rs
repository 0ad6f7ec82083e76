//! Rows of the timeline. A row copies only what is shown, so that it keeps no large row of the state alive.

use std::sync::Arc;

use crate::{
    access::{CredentialId, Governance, Reader, RequestAuthor},
    command::{CheckKind, Status},
    health::{Check, without_password},
    id::{CheckKey, Index, InstanceId, InstanceKey, NodeName, ServiceName},
    limits,
    mesh::Intention,
    stored::{ConfigKey, ServiceSplit},
    time::WallTime,
    tree::Stamped,
};

/// Length of the part of an accessor id that stands for a token without a description.
const ACCESSOR_SHOWN: usize = 8;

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
    pub(crate) author: Author,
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
    /// Config entries that apply to all services.
    Mesh,
    /// Other config entries.
    OtherConfig,
    /// Changes of the status of a node's own checks. It must stay the last variant: `Timeline::of_nodes`
    /// reads from here to the end.
    Node(NodeName),
}

/// Change that the timeline records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimelineChange {
    /// A check got another status, or a failing one was added or removed.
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
        /// False if it was removed.
        is_stored: bool,
        /// First shares of a splitter.
        splits: Vec<ServiceSplit>,
        /// First sources of intentions.
        intentions: Vec<Intention>,
        /// Number of further shares or sources.
        more: usize,
    },
    /// The hold of a mass failure began (`true`) or ended for a service.
    Hold(ServiceName, bool),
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
            name: check.definition.name.clone(),
            instance: service.cloned().zip(check.definition.service.clone()),
            before: before.map(|check| check.status),
            after: after.map(|check| check.status),
            output: after.map(shown_output).unwrap_or_default(),
        })
    }
}

impl TimelineChange {
    /// True if a reader may see the change: by the same rules as for its event.
    pub(crate) fn is_readable(&self, reader: &Reader<'_>) -> bool {
        match self {
            Self::Status(StatusChange { check, instance, .. }) => {
                reader.may_read_node(&check.node)
                    && instance.as_ref().is_none_or(|(service, _)| reader.may_read_service(service))
            }
            Self::Instance { service, key, .. } => {
                reader.may_read_node(&key.node) && reader.may_read_service(service)
            }
            Self::Config { key, .. } => key.is_readable(reader),
            Self::Hold(service, _) => reader.may_read_service(service),
        }
    }
}

/// Part of a request's author that names it to people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Cluster,
    /// Token, by its accessor id.
    Token(Arc<str>),
    /// User, or subject of a grant or a JWT.
    Named(Arc<str>),
    /// Client without a credential, with its address.
    Anonymous(Option<Arc<str>>),
}

impl From<&RequestAuthor> for Author {
    fn from(author: &RequestAuthor) -> Self {
        match author.credentials.first() {
            Some(CredentialId::Token(accessor)) => Self::Token(accessor.clone()),
            Some(CredentialId::User(_) | CredentialId::Grant(_) | CredentialId::Identity { .. }) => {
                Self::Named(author.principal.clone())
            }
            None if author.is_cluster => Self::Cluster,
            None => Self::Anonymous(author.peer.clone()),
        }
    }
}

impl Author {
    /// Name for people: a token's description, a principal, or the host of a client without a credential.
    pub(crate) fn name(&self, governance: &Governance) -> String {
        match self {
            Self::Cluster => "Spine".into(),
            Self::Named(name) => name.to_string(),
            Self::Token(accessor) => match governance.tokens().get(accessor) {
                Some(token) if !token.content.description.is_empty() => token.content.description.to_string(),
                _ => format!("token {}", &accessor[..accessor.floor_char_boundary(ACCESSOR_SHOWN)]),
            },
            Self::Anonymous(None) => "a client".into(),
            Self::Anonymous(Some(peer)) => peer.rsplit_once(':').map_or(&**peer, |(host, _)| host).into(),
        }
    }
}

/// Beginning of a check's output, without the password of its URL. Probes of release 0.4.0 quote a URL that
/// they can't parse, and a row is shown also to those who may not write the check.
pub(crate) fn shown_output(check: &Check) -> Arc<str> {
    let mut output = check.output.clone();
    if let CheckKind::Http(probe) = &check.definition.kind {
        let url = without_password(&probe.url);
        if *url != *probe.url {
            output = output.replace(&*probe.url, &url).into();
        }
    }
    if output.len() <= limits::TIMELINE_OUTPUT_BYTES_MAX {
        return output;
    }
    format!("{}…", &output[..output.floor_char_boundary(limits::TIMELINE_OUTPUT_BYTES_MAX)]).into()
}
