//! Items that clients store for others to use: prepared queries, config entries and user events. They are
//! part of Consul's API, and each kind has a table of its own.

mod chain_check;
mod config_entry;
mod config_restore;
mod discovery_chain;
mod prepared_query;
mod regex_cache;
mod template;
mod user_event;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::{
    config_entry::{
        ChainPart, ConfigChange, ConfigEntries, ConfigEntry, ConfigKey, ConfigKind, ConfigUpdate,
        ServiceResolver, ServiceSplit, ServiceSubset, ServiceTarget, SubsetDefinition,
    },
    discovery_chain::{
        ChainNode, ChainOptions, ChainResolver, ChainRoute, ChainSplit, ChainTarget, DiscoveryChain,
    },
    prepared_query::{
        FailoverTarget, NameTemplate, PreparedQuery, PreparedQueryUpdate, QueryFailover, QueryTarget,
    },
    user_event::UserEvent,
};
pub(crate) use self::{prepared_query::PreparedQueries, user_event::UserEvents};
use crate::{
    access::{Reader, Resource},
    audit::ItemKind,
    id::Index,
    tree::Stamped,
};

/// Tables of the stored items.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub(crate) queries: PreparedQueries,
    pub(crate) config: ConfigEntries,
    pub(crate) events: UserEvents,
}

/// Row of a stored item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRow<T> {
    /// Item, as its author defined it.
    pub content: T,
    /// Index at which the item was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl<T> Stamped for StoredRow<T> {
    fn index(&self) -> Index {
        self.modify_index
    }
}

/// Identity of a stored item in events.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StoredItem {
    /// Prepared query.
    Query {
        /// Id.
        id: Arc<str>,
        /// Name. Empty if it has none.
        name: Arc<str>,
    },
    /// Config entry.
    ConfigEntry(ConfigKey),
    /// User event, by name.
    Event(Arc<str>),
}

impl StoredItem {
    /// Kind of the item in audit records.
    pub const fn kind(&self) -> ItemKind {
        match self {
            Self::Query { .. } => ItemKind::Query,
            Self::ConfigEntry(_) => ItemKind::ConfigEntry,
            Self::Event(_) => ItemKind::Event,
        }
    }

    /// True if a reader may know of the item.
    pub(crate) fn is_readable(&self, reader: &Reader<'_>) -> bool {
        match self {
            Self::Query { name, .. } if name.is_empty() => reader.may_read(Resource::Governance, b""),
            Self::Query { name, .. } => reader.may_read(Resource::Query, name.as_bytes()),
            Self::ConfigEntry(key) => key.is_readable(reader),
            Self::Event(name) => reader.may_read(Resource::Event, name.as_bytes()),
        }
    }

    /// Name of the item, or its id if it has no name. That of a config entry is `KIND/NAME`.
    pub fn name(&self) -> String {
        match self {
            Self::Query { id, name } => if name.is_empty() { id } else { name }.to_string(),
            Self::ConfigEntry(ConfigKey { kind, name }) => format!("{}/{name}", kind.as_str()),
            Self::Event(name) => name.to_string(),
        }
    }
}

/// Result of a change of a stored item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredDone {
    /// The item was stored, or it already had this content.
    Stored,
    /// The item was removed.
    Removed,
    /// There is no such item. Nothing was written.
    Missing,
    /// The guard did not hold. Nothing was written.
    GuardFailed,
    /// Other items need this one, as the text says. Nothing was written.
    Needed(Arc<str>),
}
