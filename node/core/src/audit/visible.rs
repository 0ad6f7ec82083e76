//! Items of audit records that a reader sees.
//!
//! Whoever may read the governance tables sees all. Everybody else sees the items that they may write, and a member the
//! changes of its team and of the team's tokens. A range of items is seen only by whoever may write all of it.

use std::sync::Arc;

use super::{AuditRecord, ChangedItem, ItemKind};
use crate::{
    access::{Access, GovernanceRow, NamePattern, Need, Reader, Resource, Team},
    kv::KeyRange,
    state::State,
    stored::{ConfigKey, ConfigKind},
};

/// Reader of the audit trails.
#[derive(Debug)]
pub(crate) struct AuditReader<'a> {
    /// `None` if it sees all.
    restricted: Option<&'a Reader<'a>>,
    /// Teams of which it is a member.
    teams: Vec<Arc<GovernanceRow<Team>>>,
}

impl<'a> AuditReader<'a> {
    /// Reader that sees all.
    pub(crate) const ALL: Self = Self { restricted: None, teams: Vec::new() };

    /// # Errors
    /// The reader may write nothing, and lacks this need.
    pub(crate) fn new(state: &State, reader: &'a Reader<'a>) -> Result<Self, Need> {
        match reader.require(Need::unnamed(Access::Read, Resource::Governance)) {
            Ok(()) => Ok(Self::ALL),
            Err(need) if !reader.writes_anything() => Err(need),
            Err(_) => {
                let tables = state.governance();
                let teams = tables.memberships(reader.credentials()).into_iter();
                let teams = teams.filter_map(|team| tables.teams().get(&team.id).cloned()).collect();
                Ok(Self { restricted: Some(reader), teams })
            }
        }
    }

    pub(crate) fn sees_all(&self) -> bool {
        self.restricted.is_none()
    }

    /// Record with the items that the reader sees. `None` if there are none.
    pub(crate) fn visible(&self, mut record: AuditRecord) -> Option<AuditRecord> {
        let Some(reader) = self.restricted else { return Some(record) };
        let of_kind = |kind| record.items.iter().filter(move |item| item.kind == kind);
        let writes = |item: &ChangedItem| write_need(item).is_some_and(|need| reader.has_right(&need));
        // A record doesn't say which instance belongs to which of its services.
        let has_services =
            of_kind(ItemKind::Service).next().is_some() && of_kind(ItemKind::Service).all(writes);
        // Older records with the name of a team are those of a deleted one.
        let mut teams = self.teams.iter().filter(|team| team.create_index <= record.index);
        let is_member =
            teams.any(|team| of_kind(ItemKind::Team).any(|item| item.name == team.content.name.as_bytes()));
        let has_subject =
            is_member || of_kind(ItemKind::Secret).chain(of_kind(ItemKind::ConfigEntry)).any(writes);
        record.items.retain(|item| match item.kind {
            ItemKind::Instance => has_services,
            ItemKind::Setting if has_services && item.name.starts_with(b"maintenance/") => true,
            ItemKind::Governance | ItemKind::Team | ItemKind::Name => is_member,
            ItemKind::Right | ItemKind::Version => has_subject,
            _ => writes(item),
        });
        (!record.items.is_empty()).then_some(record)
    }
}

/// Right to write an item. `None` if its name doesn't tell.
fn write_need(item: &ChangedItem) -> Option<Need> {
    let resource = match item.kind {
        ItemKind::Key => Resource::Key,
        ItemKind::Service => Resource::Service,
        ItemKind::Node => Resource::Node,
        ItemKind::Secret => Resource::Secret,
        ItemKind::Query => Resource::Query,
        ItemKind::Event => Resource::Event,
        ItemKind::Server | ItemKind::CaRoot | ItemKind::Setting => {
            return Some(Need::unnamed(Access::Write, Resource::Operator));
        }
        ItemKind::ConfigEntry => return item.config_key().map(|key| key.write_need()),
        ItemKind::Instance
        | ItemKind::Lease
        | ItemKind::Governance
        | ItemKind::Right
        | ItemKind::Version
        | ItemKind::Team
        | ItemKind::Name => return None,
    };
    let last = item.range.as_ref().map_or(&item.name, |range| &range.last);
    let names = KeyRange { start: item.name.clone(), end: KeyRange::one(last.clone()).end };
    Some(Need { resource, names: NamePattern::of(names), access: Access::Write })
}

impl ChangedItem {
    /// Key of the config entry that this item is.
    pub fn config_key(&self) -> Option<ConfigKey> {
        let is_entry = self.kind == ItemKind::ConfigEntry && self.range.is_none();
        let (kind, name) = str::from_utf8(&self.name).ok().filter(|_| is_entry)?.split_once('/')?;
        Some(ConfigKey::new(ConfigKind::parse(kind)?, name))
    }
}
