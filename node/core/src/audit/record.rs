//! Records of the audit trail.

use std::{borrow::Cow, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ReadableItem;
use crate::{access::RequestAuthor, id::Index, kv::KeyRange, time::WallTime};

/// Record of a request that changed something. Its encoded form is part of the hash chain, so it must never
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Index of the request.
    pub index: Index,
    /// Wall time at which the leader made the entry of the request.
    pub wall: WallTime,
    /// Author of the request.
    pub author: RequestAuthor,
    /// Name of the command, such as `put`.
    pub command: Cow<'static, str>,
    /// Changed items. There is at least one.
    pub items: Vec<ChangedItem>,
}

/// Changed item, or several of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedItem {
    /// Kind of the item.
    pub kind: ItemKind,
    /// Name of the item. Keys are bytes, and all other names are text.
    pub name: Bytes,
    /// Set if this stands for several items: `name` is the first of them in byte order.
    pub range: Option<ItemRange>,
    /// True if the item was removed.
    pub is_removed: bool,
}

/// End of a range of changed items. Other items with a name in between may be unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemRange {
    /// Last name in byte order.
    pub last: Bytes,
    /// Number of changes.
    pub count: u64,
}

/// Kind of a changed item. New kinds are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ItemKind {
    /// Key.
    Key,
    /// Service, by name.
    Service,
    /// Instance of a service, as `NODE/ID`.
    Instance,
    /// Node, by name.
    Node,
    /// Lease or session, by its id in hexadecimal.
    Lease,
    /// Server, by name.
    Server,
    /// Root certificate of the service mesh, by id.
    CaRoot,
    /// Row of a governance table, as `TABLE/ID`.
    Governance,
    /// Setting of the cluster.
    Setting,
    /// Secret, by name.
    Secret,
    /// Prepared query, by name, or by id if it has none.
    Query,
    /// Config entry, as `KIND/NAME`.
    ConfigEntry,
    /// User event, by name.
    Event,
    /// Right that the changed row has gained or lost, in words. Since level 11, like the following.
    Right,
    /// Version of the secret that was read or destroyed, by its number.
    Version,
    /// Team that was changed, or whose token was, by name.
    Team,
    /// Name or description of the first row of a governance table.
    Name,
}

impl ItemKind {
    /// All kinds.
    pub const ALL: [Self; 17] = [
        Self::Key,
        Self::Service,
        Self::Instance,
        Self::Node,
        Self::Lease,
        Self::Server,
        Self::CaRoot,
        Self::Governance,
        Self::Setting,
        Self::Secret,
        Self::Query,
        Self::ConfigEntry,
        Self::Event,
        Self::Right,
        Self::Version,
        Self::Team,
        Self::Name,
    ];

    /// Name of the kind in every API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Service => "service",
            Self::Instance => "instance",
            Self::Node => "node",
            Self::Lease => "lease",
            Self::Server => "server",
            Self::CaRoot => "ca_root",
            Self::Governance => "governance",
            Self::Setting => "setting",
            Self::Secret => "secret",
            Self::Query => "query",
            Self::ConfigEntry => "config_entry",
            Self::Event => "event",
            Self::Right => "right",
            Self::Version => "version",
            Self::Team => "team",
            Self::Name => "name",
        }
    }

    /// Parses the name of a kind.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == word)
    }

    /// Converts a name to the form in which names of this kind are compared. Those of services and nodes are
    /// compared without regard to the case of ASCII letters.
    pub(super) fn folded(self, name: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Self::Service | Self::Instance | Self::Node | Self::Server
                if name.iter().any(u8::is_ascii_uppercase) =>
            {
                name.to_ascii_lowercase().into()
            }
            _ => name.into(),
        }
    }
}

impl ChangedItem {
    /// True if the item, or one of a range, may have a name in `names`. These must be in lower case for kinds
    /// whose case doesn't matter.
    pub(crate) fn may_be_in(&self, kind: ItemKind, names: &KeyRange) -> bool {
        if self.kind != kind {
            return false;
        }
        let first = kind.folded(&self.name);
        let last = self.range.as_ref().map(|range| kind.folded(&range.last));
        let begins_before_end = names.end.as_ref().is_none_or(|end| *first < **end);
        begins_before_end && *last.unwrap_or(first) >= *names.start
    }
}

/// Formats the item as [`ReadableItem`] does.
impl fmt::Display for ChangedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ReadableItem::from(self).fmt(f)
    }
}
