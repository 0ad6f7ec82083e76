//! Rows of one kind of the governance tables, as objects.

use std::sync::Arc;

use spine_core::{
    GovernanceChange, GovernanceUpdate, Guard, Index, TokenWithLinks, WallTime,
    access::{ANONYMOUS, Governance},
};
use spine_model::objects::Definition;

use super::{GovernanceKind as Kind, Object, ObjectError, ObjectList, builtin, shown};

/// Rows of one kind at one moment.
#[derive(Clone)]
pub(super) struct Rows {
    pub(super) kind: Kind,
    pub(super) tables: Governance,
    /// True if the tables have only the rows of a member's teams.
    pub(super) is_restricted: bool,
    /// Governance revision at which the tables were read.
    pub(super) revision: Index,
    /// Time at which tokens may have expired.
    pub(super) now: WallTime,
}

impl Rows {
    pub(super) fn new(kind: Kind, tables: Governance, now: WallTime) -> Self {
        Self { kind, revision: tables.revision(), tables, is_restricted: false, now }
    }

    /// Rows with a greater id than `after`, by id.
    pub(super) fn following(self, after: &str) -> ObjectList {
        let tables = &self.tables;
        let ids: Box<dyn Iterator<Item = &Arc<str>>> = match self.kind {
            Kind::Policy => Box::new(builtin::policies(tables).map(|row| &row.content.id)),
            Kind::Role => Box::new(tables.roles().iter().map(|(id, _)| id)),
            Kind::Team => Box::new(tables.teams().iter().map(|(id, _)| id)),
            Kind::Token => Box::new(builtin::tokens(tables).map(|row| &row.content.accessor)),
            Kind::AuthMethod => Box::new(tables.auth_methods().iter().map(|(name, _)| name)),
            Kind::BindingRule => Box::new(tables.binding_rules().iter().map(|(id, _)| id)),
        };
        let mut ids: Vec<_> = ids.filter(|id| ***id > *after).cloned().collect();
        ids.sort();
        Box::new(ids.into_iter().filter_map(move |id| self.with_id(&id, "")))
    }

    /// Row with an id, or else the one with a name.
    pub(super) fn find(&self, id: &str, name: &str) -> Option<Object> {
        self.with_id(id, "").or_else(|| {
            let id = match self.kind {
                Kind::Policy => &builtin::policy_named(&self.tables, name)?.content.id,
                Kind::Role => &builtin::role_named(&self.tables, name)?.content.id,
                Kind::Team => &self.tables.team_called(name)?.content.id,
                Kind::Token | Kind::AuthMethod | Kind::BindingRule => return None,
            };
            self.with_id(id, "")
        })
    }

    /// Row with an id. A token shows its secret if that is the given one.
    pub(super) fn with_id(&self, id: &str, secret: &str) -> Option<Object> {
        let tables = &self.tables;
        Some(match self.kind {
            Kind::Policy => shown::policy(builtin::policy(tables, id)?).map(Definition::Policy),
            Kind::Role => shown::role(builtin::role(tables, id)?, |id| builtin::policy(tables, id))
                .map(Definition::Role),
            Kind::Team => shown::team(tables.teams().get(&id.into())?, tables).map(Definition::Team),
            Kind::Token if self.is_restricted && id == ANONYMOUS => return None,
            Kind::Token => {
                let view = TokenWithLinks::of(tables, builtin::live_token(tables, id, self.now)?);
                shown::token(&view, secret).map(Definition::Token)
            }
            Kind::AuthMethod => {
                shown::auth_method(tables.auth_methods().get(&id.into())?).map(Definition::AuthMethod)
            }
            Kind::BindingRule => {
                let row = tables.binding_rules().get(&id.to_ascii_lowercase().into())?;
                shown::binding_rule(row).map(Definition::BindingRule)
            }
        })
    }

    /// Refuses the id of a missing row.
    pub(super) fn check_exists(&self, id: &str) -> Result<(), ObjectError> {
        let what = match self.kind {
            Kind::Policy => "policy",
            Kind::Role => "role",
            Kind::Team => "team",
            Kind::BindingRule => "binding rule",
            // The replacement of a token has its own error, and an auth method is created.
            Kind::Token | Kind::AuthMethod => return Ok(()),
        };
        self.with_id(id, "").map(drop).ok_or_else(|| ObjectError::Invalid(format!("cannot find {what} {id}")))
    }

    /// True if the row that a change sets has this content already.
    pub(super) fn has(&self, change: &GovernanceChange) -> bool {
        let tables = &self.tables;
        match change {
            // The rules follow from the text, and a built-in policy has only that.
            GovernanceChange::SetPolicy(new) => builtin::policy(tables, &new.id).is_some_and(|row| {
                let old = &row.content;
                (&old.name, &old.description, &old.text, &old.datacenters)
                    == (&new.name, &new.description, &new.text, &new.datacenters)
            }),
            GovernanceChange::SetRole(new) => {
                tables.roles().get(&new.id).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetTeam(new) => {
                tables.teams().get(&new.id).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetToken(new) => {
                builtin::token(tables, &new.accessor).is_some_and(|row| {
                    // The core keeps the creator, whatever the change says.
                    let mut new = new.clone();
                    new.creator.clone_from(&row.content.creator);
                    row.content == new
                })
            }
            GovernanceChange::SetAuthMethod(new) => {
                tables.auth_methods().get(&new.name).is_some_and(|row| row.content == *new)
            }
            GovernanceChange::SetBindingRule(new) => {
                tables.binding_rules().get(&new.id).is_some_and(|row| row.content == *new)
            }
            _ => false,
        }
    }

    /// Row as it is after an update at an index.
    pub(super) fn after(
        &self,
        index: Index,
        update: &GovernanceUpdate,
        id: &str,
        secret: &str,
    ) -> Result<Object, ObjectError> {
        // The clone shares all rows.
        let mut after = self.clone();
        after
            .tables
            .update(index, &GovernanceUpdate { change: update.change.clone(), guard: Guard::Always })?;
        after
            .with_id(id, secret)
            .ok_or_else(|| ObjectError::Invalid("the token would have expired already".into()))
    }
}
