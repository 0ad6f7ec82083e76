//! Reads and writes of the governance tables.
//!
//! Clients link policies and roles by id or by name, and send no secret when they change a token. So a write
//! first reads the tables, and then sets the whole row, with its index in these tables as the guard. If
//! somebody else has changed the row meanwhile, the write begins again.

use spine_core::{
    AccessBootstrap, Applied, Command, Dialect, GovernanceChange, GovernanceDone, GovernanceTables,
    GovernanceUpdate, Guard, Index, Outcome, ReadableTables, Rejection, access::Governance,
};
use spine_model::objects::{Definition, HIDDEN, is_uuid};

use super::{
    DeleteOutcome, GovernanceKind as Kind, Object, ObjectError, ObjectStore, PutOptions, PutOutcome,
    conflicts,
    draft::{Assumed, Draft, Planned, Target},
    imported_id, policy,
    rows::Rows,
    token::{self, TokenIds},
};
use crate::{
    login::client_secret::{self, NewSecret},
    read::Read,
    registry::Context,
};

/// Attempts to set a row that others change at the same time.
const CHANGE_ATTEMPTS: usize = 10;

/// State in which [`ObjectStore::write`] expects a row. An auth method may have either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existence {
    /// The row is created. A policy, a role and a binding rule have an id from [`ObjectStore::new_id`].
    New,
    /// The row with the id is replaced, and must exist.
    Stored,
}

impl ObjectStore<'_> {
    /// Writes a row by its id alone, also if it is unchanged. The caller has called
    /// [`check_writer`](Self::check_writer).
    pub async fn write(
        &self,
        mut definition: Definition,
        existence: Existence,
    ) -> Result<Object, ObjectError> {
        let (id, secret) = (definition.id(), self.take_client_secret(&mut definition).await?);
        let draft = Draft::new(self, definition).await?;
        let planned = |rows: &Rows| {
            let target = match existence {
                Existence::New => Target::New(&id),
                Existence::Stored => rows.check_exists(&id).map(|()| Target::Stored(&id))?,
            };
            let mut planned = draft.plan(self, rows, target, &Assumed::default())?;
            if let (Draft::Token(token, _), Existence::Stored) = (&draft, existence) {
                // A holder who has sent the secret gets it back.
                planned.secret.clone_from(&token.secret_id);
            }
            Ok(planned)
        };
        let written = self.set(draft.kind(), planned).await?;
        if let Some(secret) = secret {
            secret.store(self.registry).await?;
        }
        Ok(written)
    }

    async fn take_client_secret(
        &self,
        definition: &mut Definition,
    ) -> Result<Option<NewSecret>, ObjectError> {
        let Definition::AuthMethod(method) = definition else { return Ok(None) };
        Ok(NewSecret::take(self.registry, method).await?)
    }

    /// Creates a copy of a token with new ids. An empty description stands for that of the original.
    pub async fn copy_token(&self, original: &str, description: &str) -> Result<Object, ObjectError> {
        let ids = TokenIds::new(&self.new_id(), self.new_id());
        let planned = |rows: &Rows| {
            let change =
                ids.addition(&rows.tables, token::copy(&rows.tables, original, description, rows.now)?)?;
            Ok(Planned { change, id: ids.accessor.clone(), secret: ids.secret.clone() })
        };
        self.set(Kind::Token, planned).await
    }

    /// Creates the first management token, and returns its secret: the chosen one, unless that is empty.
    /// `reset` is the index of an earlier creation, with which an operator allows another.
    pub async fn bootstrap(&self, chosen: &str, reset: Option<Index>) -> Result<String, ObjectError> {
        let (token, secret) = token::first(self, chosen)?;
        let bootstrap = GovernanceChange::Bootstrap(AccessBootstrap { token, reset });
        self.propose(GovernanceUpdate::always(bootstrap)).await?;
        Ok(secret)
    }

    /// Removes a row by its id alone, which is in lower case. Returns false if there was none.
    pub async fn remove(&self, kind: Kind, id: &str) -> Result<bool, ObjectError> {
        if kind == Kind::Policy {
            // The removal of a built-in policy is refused before anything is read.
            policy::removal(id)?;
        }
        for _ in 0..CHANGE_ATTEMPTS {
            let tables = self.tables().await?;
            match self.propose(guarded(&tables, self.removal(kind, &tables, id)?)).await? {
                Outcome::Governance(GovernanceDone::GuardFailed { .. }) => {}
                Outcome::Governance(GovernanceDone::Removed { found }) => return Ok(found),
                _ => return Ok(true),
            }
        }
        Err(contended())
    }

    /// Sets the row that `plan` makes from the newest tables, and returns it as it is stored.
    async fn set(
        &self,
        kind: Kind,
        plan: impl Fn(&Rows) -> Result<Planned, ObjectError> + Send + Sync,
    ) -> Result<Object, ObjectError> {
        let now = self.now();
        for _ in 0..CHANGE_ATTEMPTS {
            let rows = Rows::new(kind, self.tables().await?, now);
            let Planned { change, id, secret } = plan(&rows)?;
            let outcome = self.propose(guarded(&rows.tables, change)).await?;
            if matches!(outcome, Outcome::Governance(GovernanceDone::GuardFailed { .. })) {
                continue;
            }
            // This server has applied the change. It may have taken the sender's rights, and a refusal now
            // would say that nothing was written.
            let view = self.registry.newest_view(&Context::new(Dialect::Internal));
            let row = Rows::new(kind, view.ask(&GovernanceTables)?.value, now).with_id(&id, &secret);
            return row
                .ok_or_else(|| ObjectError::Invalid("the row was removed right after the change".into()));
        }
        Err(contended())
    }

    /// Writes a row after trying that on a copy of the tables, which shows what the core would refuse, and
    /// whether anything changes.
    pub(super) async fn put_row(
        &self,
        mut definition: Definition,
        options: &PutOptions,
    ) -> Result<PutOutcome, ObjectError> {
        let kind = if matches!(definition, Definition::Token(_)) { Kind::Token } else { Kind::Policy };
        self.check_sender(super::ObjectKind::Governance(kind), options.check_only).await?;
        if matches!(&definition, Definition::AuthMethod(method) if NewSecret::is_given(method))
            || matches!(&definition, Definition::Token(token) if !["", HIDDEN].contains(&&*token.secret_id))
        {
            // A check would tell whether a guess is the stored secret.
            self.check_writer().await?;
        }
        let Some(secret) = self.take_client_secret(&mut definition).await? else {
            return self.put_checked_row(definition, options).await;
        };
        let (PutOutcome::Changed(row) | PutOutcome::Unchanged(row)) =
            self.put_checked_row(definition, options).await?
        else {
            return Ok(PutOutcome::Conflict);
        };
        if !options.check_only {
            secret.store(self.registry).await?;
        }
        Ok(PutOutcome::Changed(row))
    }

    async fn put_checked_row(
        &self,
        mut definition: Definition,
        options: &PutOptions,
    ) -> Result<PutOutcome, ObjectError> {
        match &mut definition {
            // A response names the auth method of a login, which no client sets.
            Definition::Token(token) => token.auth_method.clear(),
            Definition::BindingRule(rule) if !rule.id.is_empty() && !is_uuid(&rule.id) => {
                return Err(ObjectError::Invalid("Invalid Binding Rule: ID is not a valid UUID".into()));
            }
            _ => {}
        }
        let given_id = definition.id();
        let draft = Draft::new(self, definition).await?;
        let kind = draft.kind();
        let assumed = if options.check_only { Assumed::parse(&options.assumed)? } else { Assumed::default() };
        for _ in 0..CHANGE_ATTEMPTS {
            let mut rows = self.rows(kind).await?;
            let before = draft.stored(&rows);
            let index = before.as_ref().map(|row| Index(row.modify_index));
            if conflicts(options.expected_index, index) {
                return Ok(PutOutcome::Conflict);
            }
            assumed.add_to(self, kind, &mut rows.tables);
            let id = match (&before, kind) {
                (Some(row), _) => row.object.id(),
                (None, Kind::Policy | Kind::Role) if options.imported => imported_id(&given_id)?,
                (None, _) => self.new_id(),
            };
            let target = match before {
                Some(_) => Target::Stored(&id),
                None if options.imported => Target::Imported(&id),
                None => Target::New(&id),
            };
            let Planned { change, id, secret } = draft.plan(self, &rows, target, &assumed)?;
            if let Some(row) = before.filter(|_| rows.has(&change)) {
                return Ok(PutOutcome::Unchanged(row));
            }
            let update = guarded(&rows.tables, change);
            let command = Command::Governance(Box::new(update.clone()));
            command.check_sent()?;
            let checked = rows.after(index.unwrap_or_default(), &update, &id, "")?;
            if options.check_only {
                return Ok(PutOutcome::Changed(checked));
            }
            let Applied { index: applied, result } = self.registry.propose(&self.cx, command).await?;
            match result {
                Ok(Outcome::Governance(GovernanceDone::GuardFailed { .. })) => {}
                // The tables aren't read again, because the change may have taken that right from the sender.
                Ok(_) => return Ok(PutOutcome::Changed(rows.after(applied, &update, &id, &secret)?)),
                // The copy accepted the change, so somebody has just taken the name, or removed a linked row.
                Err(Rejection::Invalid(_)) if self.rows(kind).await?.revision != rows.revision => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }
        Err(contended())
    }

    pub(super) async fn delete_row(
        &self,
        kind: Kind,
        name: &str,
        expected: Option<Index>,
    ) -> Result<DeleteOutcome, ObjectError> {
        self.check_sender(super::ObjectKind::Governance(kind), false).await?;
        for _ in 0..CHANGE_ATTEMPTS {
            let rows = self.rows(kind).await?;
            let Some(row) = rows.find(name, name) else {
                return Ok(DeleteOutcome::Missing);
            };
            if conflicts(expected, Some(Index(row.modify_index))) {
                return Ok(DeleteOutcome::Conflict);
            }
            let change = self.removal(kind, &rows.tables, &row.object.id())?;
            let outcome = self.propose(guarded(&rows.tables, change)).await?;
            if !matches!(outcome, Outcome::Governance(GovernanceDone::GuardFailed { .. })) {
                return Ok(DeleteOutcome::Deleted);
            }
        }
        Err(contended())
    }

    /// Command that would replace a stored row, for its preview. `None` for a new row, which takes nothing away.
    pub async fn planned_put(&self, mut definition: Definition) -> Result<Option<Command>, ObjectError> {
        if let Definition::Token(token) = &mut definition {
            // With a secret, the preview would tell whether a guess is right.
            token.secret_id.clear();
            token.auth_method.clear();
        }
        let draft = Draft::new(self, definition).await?;
        let rows = self.rows(draft.kind()).await?;
        let Some(id) = draft.stored(&rows).map(|row| row.object.id()) else { return Ok(None) };
        let change = draft.plan(self, &rows, Target::Stored(&id), &Assumed::default())?.change;
        Ok(Some(Command::Governance(GovernanceUpdate::always(change).into())))
    }

    /// Command that would delete a row, for its preview. `None` if there is no such row.
    pub async fn planned_delete(&self, kind: Kind, name: &str) -> Result<Option<Command>, ObjectError> {
        let rows = self.rows(kind).await?;
        let change = rows.find(name, name).map(|row| self.removal(kind, &rows.tables, &row.object.id()));
        Ok(change.transpose()?.map(|change| Command::Governance(GovernanceUpdate::always(change).into())))
    }

    fn removal(&self, kind: Kind, tables: &Governance, id: &str) -> Result<GovernanceChange, ObjectError> {
        match kind {
            Kind::Policy => policy::removal(id),
            Kind::Role => Ok(GovernanceChange::RemoveRole(id.into())),
            Kind::Team => Ok(GovernanceChange::RemoveTeam(id.into())),
            Kind::Token => token::removal(self, tables, id),
            Kind::AuthMethod => Ok(GovernanceChange::RemoveAuthMethod(id.into())),
            Kind::BindingRule => Ok(GovernanceChange::RemoveBindingRule(id.into())),
        }
    }

    pub(super) async fn rows(&self, kind: Kind) -> Result<Rows, ObjectError> {
        let (tables, is_restricted) = if matches!(kind, Kind::Token | Kind::Team) {
            let answer = self.registry.read(&self.cx, &ReadableTables, None).await?;
            (answer.value, answer.is_restricted)
        } else {
            (self.tables().await?, false)
        };
        self.check_enabled().await?;
        Ok(Rows { is_restricted, ..Rows::new(kind, tables, self.now()) })
    }

    async fn tables(&self) -> Result<Governance, ObjectError> {
        Ok(self.registry.read(&self.cx, &GovernanceTables, None).await?.value)
    }

    async fn propose(&self, update: GovernanceUpdate) -> Result<Outcome, ObjectError> {
        let method = if let GovernanceChange::RemoveAuthMethod(name) = &update.change {
            Some(name.clone())
        } else {
            None
        };
        let outcome = self.registry.propose(&self.cx, Command::Governance(Box::new(update))).await?.result?;
        if let (Some(method), Outcome::Governance(GovernanceDone::Removed { found: true })) =
            (method, &outcome)
        {
            client_secret::remove(self.registry, &method).await;
        }
        Ok(outcome)
    }
}

/// Update that makes a change only if its row is still as in these tables.
fn guarded(tables: &Governance, change: GovernanceChange) -> GovernanceUpdate {
    let modify_index = change.row().and_then(|row| tables.modify_index(&row));
    GovernanceUpdate { change, guard: modify_index.map_or(Guard::Absent, Guard::ModifyIndex) }
}

fn contended() -> ObjectError {
    ObjectError::Invalid("others change this row at the same time: try again".into())
}
