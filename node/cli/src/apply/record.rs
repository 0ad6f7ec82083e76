//! Record of the items that a set has created: one key for each, `spine/apply/SET/KIND/NAME`.
//!
//! An item and its record can't be written in one step. So the intention is recorded first, then the item is
//! created, and then its create index is recorded. A run that finds an intention decides by the item's age
//! and content whether the interrupted run has created it.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use spine_client::proto as v1;
use spine_model::applied;
pub(super) use spine_model::applied::PREFIX;

use super::{
    diff,
    item::{ItemId, Kind},
    plan::StoredItem,
};

/// Name of a set of files.
#[derive(Clone, Debug)]
pub(super) struct SetName(String);

/// Value of a record's key.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Claim {
    /// The set is about to create the item, with this checksum of its view.
    Creating(u32),
    /// The set has created the item at this index.
    CreatedAt(u64),
}

/// Record of one item.
#[derive(Clone, Copy)]
pub(super) struct Record {
    pub(super) claim: Claim,
    /// Index at which the record was written.
    pub(super) index: u64,
}

impl Record {
    /// True if the set has created this very item, and not an earlier one of its name.
    pub(super) fn covers(self, item: &StoredItem) -> bool {
        match self.claim {
            Claim::CreatedAt(index) => item.create_index == index,
            Claim::Creating(checksum) => {
                item.create_index > self.index && diff::checksum(&item.view) == checksum
            }
        }
    }
}

impl SetName {
    pub(super) fn prefix(&self) -> String {
        format!("{PREFIX}{}/", self.0)
    }

    pub(super) fn key(&self, id: &ItemId) -> String {
        applied::key(&self.0, id.kind.as_str(), &id.name)
    }

    /// Decodes a key of the set. `None` if it is no record that this release knows; it is left alone then.
    pub(super) fn decode(&self, row: &v1::KeyValue) -> Option<(ItemId, Record)> {
        let (kind, name) = str::from_utf8(&row.key).ok()?.strip_prefix(&self.prefix())?.split_once('/')?;
        let kind = Kind::parse(kind).filter(|kind| *kind != Kind::Node)?;
        let record = Record { claim: serde_json::from_slice(&row.value).ok()?, index: row.modify_index };
        Some((ItemId { kind, name: name.to_owned() }, record))
    }

    /// Decodes a key of another set.
    pub(super) fn decode_foreign(&self, row: &v1::KeyValue) -> Option<(ItemId, Record)> {
        let name = str::from_utf8(&row.key).ok()?.strip_prefix(PREFIX)?;
        let mut sets = name.match_indices('/').take(2).map(|(end, _)| &name[..end]);
        let (set, record) = sets.find_map(|set| Some((set, Self(set.to_owned()).decode(row)?)))?;
        (set != self.0).then_some(record)
    }
}

impl FromStr for SetName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = |part: &str| {
            !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        match text.split_once('/') {
            // Its records would be those of the set with the first part as its name.
            Some((_, part)) if Kind::parse(part).is_some() => {
                Err("the name of a set doesn't end with a kind of items")
            }
            _ if text.len() <= 128 && text.splitn(2, '/').all(is_plain) => Ok(Self(text.to_owned())),
            _ => Err("the name of a set has 1 to 128 letters, digits and . _ -, and may begin with TEAM/"),
        }
    }
}
