//! Teams.

use serde::{Deserialize, Serialize};

use super::{Link, Object};
use crate::Unread;

/// Owner of names, with tokens and a quota of its own.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Team {
    /// Id. Its policy and its role have the same.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Description, for people.
    pub description: String,
    /// Names of its services, and prefixes with `*` at their end.
    pub services: Vec<String>,
    /// Prefixes of further keys.
    pub prefixes: Vec<String>,
    /// Policies with further rights.
    pub policies: Vec<Link>,
    /// Size that its rows may have, such as `200MiB`. If it is empty, a stored team keeps its quota, and a new one gets
    /// the default.
    pub quota: String,
    /// Use of the quota, which `spine team show` adds.
    #[serde(skip_serializing)]
    pub used: Unread,
    /// Members, which `spine team show` adds.
    #[serde(skip_serializing)]
    pub members: Unread,
}

impl Object for Team {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.name)
    }
}
