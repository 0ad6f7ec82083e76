//! Addresses of the pages. They have the form of Consul's: `/ui/DATACENTER/services/photo/instances`.

use std::{fmt, sync::Arc};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use spine_core::{InstanceId, InstanceKey, Key, LeaseId, NodeName, ServiceName};
use uuid::Uuid;

use crate::repair::Repair;

/// Page, with the names in its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PagePath {
    Overview,
    Search,
    Services,
    Service(ServiceName),
    Topology(ServiceName),
    Instance(ServiceName, InstanceKey),
    Deregister(ServiceName, InstanceKey),
    /// Services that a link imports. The link's name stands in the place of the datacenter.
    LinkedServices(Arc<str>),
    LinkedService(Arc<str>, ServiceName),
    Nodes,
    Node(NodeName),
    /// Keys and folders directly under a prefix, which is empty or ends with a slash.
    Folder(Key),
    NewKey(Key),
    Key(Key),
    EditKey(Key),
    DeleteKey(Key),
    /// Earlier version of a key, by its revision.
    KeyVersion(Key, u64),
    Leases,
    Lease(LeaseId),
    Intentions,
    Proxies,
    Cluster,
    Transfer(NodeName),
    Access,
    AccessCheck,
    Policies,
    Policy(String),
    Teams,
    Team(String),
    Secrets,
    Events,
    Repair(Repair),
    Login,
    Logout,
    Unknown,
}

impl PagePath {
    /// Parses the path of a request.
    pub(super) fn parse(path: &str, datacenter: &str) -> Self {
        let parts: Vec<_> = path.split('/').skip(2).collect();
        let found = match &parts[..] {
            [""] => Some(Self::Overview),
            ["services"] => Some(Self::Services),
            [first, rest @ ..] if decode(first) == datacenter.as_bytes() => Self::within_datacenter(rest),
            [link, rest @ ..] => Self::within_link(link, rest),
            [] => None,
        };
        found.unwrap_or(Self::Unknown)
    }

    /// Only services are imported. The page finds out whether the link exists.
    fn within_link(link: &str, parts: &[&str]) -> Option<Self> {
        let link = String::from_utf8(decode(link)).ok()?.into();
        match Self::within_datacenter(parts)? {
            Self::Overview | Self::Services => Some(Self::LinkedServices(link)),
            Self::Service(name) | Self::Instance(name, _) => Some(Self::LinkedService(link, name)),
            _ => None,
        }
    }

    /// Parses the parts behind the datacenter. Consul has tabs for a service or a node, which are one page
    /// here.
    pub(super) fn within_datacenter(parts: &[&str]) -> Option<Self> {
        let text = |part: &str| String::from_utf8(decode(part)).ok();
        let service = |part: &str| ServiceName::parse(&text(part)?).ok();
        let node = |part: &str| NodeName::parse(&text(part)?).ok();
        let instance = |host: &str, id: &str| {
            Some(InstanceKey { node: node(host)?, id: InstanceId::parse(&text(id)?).ok()? })
        };
        Some(match parts {
            ["kv", rest @ ..] => Self::of_keys(rest),
            // A login and the events name the pages of a link in this way.
            ["..", link, "services", rest @ ..] => Self::within_link(link, &[&["services"], rest].concat())?,
            [] | ["" | "overview"] => Self::Overview,
            ["search"] => Self::Search,
            ["services"] | ["services", ""] => Self::Services,
            ["services", name, "topology"] => Self::Topology(service(name)?),
            ["services", name, "instances", host, id, "deregister"] => {
                Self::Deregister(service(name)?, instance(host, id)?)
            }
            ["services", name, "instances", host, id, ..] => {
                Self::Instance(service(name)?, instance(host, id)?)
            }
            ["services", name, ..] => Self::Service(service(name)?),
            ["nodes"] | ["nodes", ""] => Self::Nodes,
            ["nodes", name, ..] => Self::Node(node(name)?),
            ["leases" | "locks"] => Self::Leases,
            ["leases", id] => Self::Lease(LeaseId(Uuid::parse_str(id).ok()?.as_u128())),
            ["cluster"] | ["overview", ..] => Self::Cluster,
            ["cluster", "transfer", name] => Self::Transfer(node(name)?),
            ["intentions", ..] => Self::Intentions,
            ["proxies"] => Self::Proxies,
            ["acls", "policies"] | ["acls", "policies", ""] => Self::Policies,
            ["acls", "policies", name] => Self::Policy(text(name)?),
            ["teams"] | ["teams", ""] => Self::Teams,
            ["teams", name] => Self::Team(text(name)?),
            ["secrets"] => Self::Secrets,
            ["access"] | ["acls", ..] => Self::Access,
            ["access", "check"] => Self::AccessCheck,
            ["events"] => Self::Events,
            ["repair", rest @ ..] => Self::Repair(Repair::parse(rest)?),
            ["login"] => Self::Login,
            ["logout"] => Self::Logout,
            _ => return None,
        })
    }

    fn of_keys(parts: &[&str]) -> Self {
        let (last, parts) = parts.split_last().unwrap_or((&"", &[]));
        let folder: Key = parts.iter().flat_map(|part| [decode(part), vec![b'/']]).flatten().collect();
        let key = folder.slice(..folder.len().saturating_sub(1));
        match *last {
            "" => Self::Folder(folder),
            "create" => Self::NewKey(folder),
            "view" => Self::Key(key),
            "edit" => Self::EditKey(key),
            "delete" => Self::DeleteKey(key),
            other => match other.strip_prefix("revision-").and_then(|number| number.parse().ok()) {
                Some(revision) => Self::KeyVersion(key, revision),
                None => Self::Folder(folder.iter().copied().chain(decode(other)).chain(*b"/").collect()),
            },
        }
    }

    /// Page in the navigation to which this one belongs.
    pub(super) fn section(&self) -> Self {
        match self {
            Self::Overview => Self::Overview,
            Self::Search => Self::Search,
            Self::Services
            | Self::Service(_)
            | Self::Topology(_)
            | Self::Instance(..)
            | Self::Deregister(..)
            | Self::LinkedServices(_)
            | Self::LinkedService(..) => Self::Services,
            Self::Intentions | Self::Proxies => Self::Intentions,
            Self::Nodes | Self::Node(_) => Self::Nodes,
            Self::Folder(_)
            | Self::NewKey(_)
            | Self::Key(_)
            | Self::EditKey(_)
            | Self::DeleteKey(_)
            | Self::KeyVersion(..) => Self::Folder(Key::new()),
            Self::Leases | Self::Lease(_) => Self::Leases,
            Self::Cluster | Self::Transfer(_) => Self::Cluster,
            Self::Access
            | Self::AccessCheck
            | Self::Policies
            | Self::Policy(_)
            | Self::Teams
            | Self::Team(_)
            | Self::Secrets => Self::Access,
            Self::Events => Self::Events,
            Self::Repair(repair) => repair.origin().section(),
            Self::Login | Self::Logout | Self::Unknown => Self::Unknown,
        }
    }

    /// Page to which the form on this one returns if it is cancelled.
    pub(super) fn before_form(&self) -> Option<Self> {
        match self {
            Self::NewKey(prefix) => Some(Self::Folder(prefix.clone())),
            Self::EditKey(key) | Self::DeleteKey(key) | Self::KeyVersion(key, _) => {
                Some(Self::Key(key.clone()))
            }
            Self::Deregister(name, instance) => Some(Self::Instance(name.clone(), instance.clone())),
            Self::Transfer(_) => Some(Self::Cluster),
            Self::Repair(repair) => Some(repair.origin()),
            _ => None,
        }
    }
}

/// Formats the part of the address behind the datacenter.
impl fmt::Display for PagePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = |key: &Key| key.split(|byte| *byte == b'/').map(encode).collect::<Vec<_>>().join("/");
        match self {
            Self::Overview | Self::Unknown => write!(f, "overview"),
            Self::Search => write!(f, "search"),
            Self::Services => write!(f, "services"),
            Self::Topology(name) => write!(f, "services/{}/topology", encode(name.as_str())),
            Self::Intentions => write!(f, "intentions"),
            Self::Proxies => write!(f, "proxies"),
            Self::Teams => write!(f, "teams"),
            Self::Team(name) => write!(f, "teams/{}", encode(name)),
            Self::Policies => write!(f, "acls/policies"),
            Self::Policy(name) => write!(f, "acls/policies/{}", encode(name)),
            Self::Secrets => write!(f, "secrets"),
            Self::Service(name) => write!(f, "services/{}/instances", encode(name.as_str())),
            Self::Instance(name, InstanceKey { node, id }) => {
                write!(f, "{}/{}/{}", Self::Service(name.clone()), encode(node.as_str()), encode(id.as_str()))
            }
            Self::Deregister(name, instance) => {
                write!(f, "{}/deregister", Self::Instance(name.clone(), instance.clone()))
            }
            Self::LinkedServices(link) => write!(f, "../{}/{}", encode(&**link), Self::Services),
            Self::LinkedService(link, name) => {
                write!(f, "../{}/{}", encode(&**link), Self::Service(name.clone()))
            }
            Self::Nodes => write!(f, "nodes"),
            Self::Node(name) => write!(f, "nodes/{}", encode(name.as_str())),
            Self::Folder(prefix) => write!(f, "kv/{}", key(prefix)),
            Self::NewKey(prefix) => write!(f, "kv/{}create", key(prefix)),
            Self::Key(name) => write!(f, "kv/{}/view", key(name)),
            Self::EditKey(name) => write!(f, "kv/{}/edit", key(name)),
            Self::DeleteKey(name) => write!(f, "kv/{}/delete", key(name)),
            Self::KeyVersion(name, revision) => write!(f, "kv/{}/revision-{revision}", key(name)),
            Self::Leases => write!(f, "leases"),
            Self::Lease(LeaseId(id)) => write!(f, "leases/{}", Uuid::from_u128(*id)),
            Self::Cluster => write!(f, "cluster"),
            Self::Transfer(name) => write!(f, "cluster/transfer/{}", encode(name.as_str())),
            Self::Access => write!(f, "access"),
            Self::AccessCheck => write!(f, "access/check"),
            Self::Events => write!(f, "events"),
            Self::Repair(repair) => write!(f, "repair/{repair}"),
            Self::Login => write!(f, "login"),
            Self::Logout => write!(f, "logout"),
        }
    }
}

/// Encodes a name as one part of a path. Browsers resolve `.` and `..` even if they are escaped, so these get
/// a mark.
pub(super) fn encode(name: impl AsRef<[u8]>) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    let mark = if matches!(name.as_ref(), b"." | b"..") { "!" } else { "" };
    format!("{mark}{}", percent_encode(name.as_ref(), RESERVED))
}

pub(super) fn decode(part: &str) -> Vec<u8> {
    let part = if matches!(part, "!." | "!..") { &part[1..] } else { part };
    percent_decode_str(part).collect()
}
