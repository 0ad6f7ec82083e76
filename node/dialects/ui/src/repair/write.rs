//! Writes of repairs. They take the same way as those of any client, with the visitor's credential.

use spine_core::{
    CatalogUnmet, Command, ConfigUpdate, GovernanceChange, GovernanceUpdate, Guard, Index, Outcome,
    Rejection, StoredDone, stored::ConfigChange,
};
use spine_model::config_entry;
use spine_registry::{
    Error, compiling, mesh,
    objects::{DeleteOutcome, GovernanceKind, ObjectKind, ObjectStore},
};

use crate::visit::Visit;

/// Write with its condition.
pub(super) enum Write {
    Command(Command),
    /// Whole config entry in JSON.
    ConfigEntry(String, Guard),
    /// Removal of the token with this accessor ID, if it has this index.
    TokenRemoval(String, Index),
}

impl Write {
    /// Command with the same effect, for the preview. `None` if the write will be refused.
    pub(super) fn command(&self) -> Option<Command> {
        Some(match self {
            Self::Command(command) => command.clone(),
            Self::ConfigEntry(json, guard) => {
                let change = ConfigChange::Set(config_entry::decode(json.as_bytes()).ok()?);
                Command::ConfigEntry(ConfigUpdate { change, guard: *guard }.into())
            }
            Self::TokenRemoval(accessor, _) => {
                let change = GovernanceChange::RemoveToken(accessor.as_str().into());
                Command::Governance(GovernanceUpdate::always(change).into())
            }
        })
    }

    /// Returns false if the row has changed, so that nothing was written.
    pub(super) async fn run(&self, visit: &Visit) -> Result<bool, Error> {
        let (registry, cx) = (&*visit.site.registry, visit.context());
        let command = match self {
            Self::Command(command) => command.clone(),
            Self::ConfigEntry(json, guard) => {
                let entry = compiling::config_entry(registry, &cx, json.clone().into(), config_entry::decode)
                    .await??;
                mesh::check_replacement(registry, &cx, &entry).await?;
                Command::ConfigEntry(ConfigUpdate { change: ConfigChange::Set(entry), guard: *guard }.into())
            }
            Self::TokenRemoval(accessor, index) => {
                let (store, kind) =
                    (ObjectStore::new(registry, cx, None), ObjectKind::Governance(GovernanceKind::Token));
                return Ok(store.delete(kind, accessor, Some(*index)).await? == DeleteOutcome::Deleted);
            }
        };
        match registry.propose(&cx, command).await?.result? {
            Outcome::CatalogTxn { .. }
            | Outcome::Stored(StoredDone::Stored)
            | Outcome::HoldReleased { .. }
            | Outcome::Governance(_) => Ok(true),
            Outcome::Stored(StoredDone::GuardFailed | StoredDone::Missing) => Ok(false),
            Outcome::Stored(StoredDone::Needed(reason)) => {
                Err(Rejection::Invalid(reason.to_string().into()).into())
            }
            Outcome::CatalogTxnUnmet { mut unmet } => match unmet.pop().map(|op| op.why) {
                Some(CatalogUnmet::Refused(rejection)) => Err((*rejection).into()),
                _ => Ok(false),
            },
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// Condition that a row still has this index, or is still missing.
pub(super) fn unchanged(index: Option<Index>) -> Guard {
    index.map_or(Guard::Absent, Guard::ModifyIndex)
}
