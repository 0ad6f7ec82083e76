//! Reads and writes of prepared queries.

mod conversion;

use std::sync::Arc;

use spine_core::{
    AllPreparedQueries, Applied, Command, GovernanceStatus, Index, LeaseId, OnePreparedQuery, Outcome,
    PreparedQuery, PreparedQueryUpdate, StoredDone, StoredRow, TokenBySecret,
    access::{Access, Mode, Need, Resource},
};
use spine_model::objects::{self as model, Definition, HIDDEN};
use uuid::Uuid;

pub use self::conversion::shown;
use super::{
    DeleteOutcome, Object, ObjectError, ObjectList, ObjectStore, PutOptions, PutOutcome, conflicts,
    imported_id,
};
use crate::{
    access::{Demand, hash_secret, precheck},
    compiling,
    read::Read,
};

type Row = Arc<StoredRow<PreparedQuery>>;

impl ObjectStore<'_> {
    /// Checks a definition, and converts it to the query to store under an id.
    pub async fn checked_query(
        &self,
        id: &str,
        given: model::PreparedQuery,
    ) -> Result<PreparedQuery, ObjectError> {
        let (token, session) = (given.token.clone(), given.session.clone());
        let mut query = conversion::stored(given)?;
        query.id = id.into();
        if !session.is_empty() {
            let invalid = |_| ObjectError::Invalid(format!("invalid session {session:?}"));
            query.session = Some(LeaseId(Uuid::parse_str(&session).map_err(invalid)?.as_u128()));
        }
        query.token = match token.as_str() {
            "" => None,
            // The client has read the query and sends it back.
            HIDDEN => {
                let before = self.read_local(&OnePreparedQuery(id.into())).await?;
                before.ok_or_else(|| ObjectError::Malformed(format!("Bad Token '{HIDDEN}'")))?.content.token
            }
            secret => {
                let token = hash_secret(secret);
                let is_governed = self.read_local(&GovernanceStatus).await?.settings.mode != Mode::Open;
                if is_governed && self.read_local(&TokenBySecret(token)).await?.is_none() {
                    return Err(ObjectError::NoQueryToken);
                }
                Some(token)
            }
        };
        if query.template.as_ref().is_none_or(|template| template.regex.is_empty()) {
            return Ok(query);
        }
        self.check_query_writer(Some(&query.name)).await?;
        let client = crate::fair::Client::of(self.registry, &self.cx);
        let checked = compiling::run(&client, move || query.check_regex().map(|()| query)).await?;
        checked.map_err(ObjectError::Malformed)
    }

    /// Queries with a greater id than `after`.
    pub(super) async fn list_queries(&self, after: &str) -> Result<ObjectList, ObjectError> {
        let mut rows = self.readable_queries().await?;
        rows.retain(|row| *row.content.id > *after);
        Ok(Box::new(rows.into_iter().map(|row| object(&row))))
    }

    pub(super) async fn get_query(&self, name: &str) -> Result<Option<Object>, ObjectError> {
        Ok(self.find_query(name, Some(name)).await?.as_deref().map(object))
    }

    pub(super) async fn put_query(
        &self,
        given: model::PreparedQuery,
        put: &PutOptions,
    ) -> Result<PutOutcome, ObjectError> {
        let name = given.governed_name().map(str::to_owned);
        self.check_query_writer(name.as_deref()).await?;
        let before = self.find_query(&given.id, name.as_deref()).await?;
        if conflicts(put.expected_index, before.as_ref().map(|row| row.modify_index)) {
            return Ok(PutOutcome::Conflict);
        }
        let id = match &before {
            Some(row) => row.content.id.to_string(),
            None if put.imported => imported_id(&given.id)?,
            None => self.new_id(),
        };
        let query = self.checked_query(&id, given).await?;
        if let Some(row) = &before {
            self.check_query_writer(row.content.governed_name().map(|name| &**name)).await?;
            if row.content == query {
                return Ok(PutOutcome::Unchanged(object(row)));
            }
        }
        let written = |index| {
            let create_index = before.as_ref().map_or(index, |row| row.create_index);
            PutOutcome::Changed(object(&StoredRow {
                content: query.clone(),
                create_index,
                modify_index: index,
            }))
        };
        let update = match (&before, put.expected_index) {
            (None, _) => PreparedQueryUpdate::Create(query.clone()),
            (Some(_), None) => PreparedQueryUpdate::Replace(query.clone()),
            (Some(_), Some(index)) => PreparedQueryUpdate::ReplaceAt(query.clone(), index),
        };
        let command = Command::PreparedQuery(Box::new(update));
        command.check_sent()?;
        if put.check_only {
            return Ok(written(before.as_ref().map_or_default(|row| row.modify_index)));
        }
        let Applied { index, result } = self.registry.propose(&self.cx, command).await?;
        match result {
            Ok(Outcome::Stored(StoredDone::Stored)) => Ok(written(index)),
            Ok(_) if put.expected_index.is_some() => Ok(PutOutcome::Conflict),
            Ok(_) => Err(ObjectError::NoQuery),
            // Somebody has just taken the name.
            Err(_)
                if put.expected_index == Some(Index(0))
                    && self.find_query("", name.as_deref()).await?.is_some() =>
            {
                Ok(PutOutcome::Conflict)
            }
            Err(rejection) => Err(rejection.into()),
        }
    }

    pub(super) async fn delete_query(
        &self,
        name: &str,
        expected: Option<Index>,
    ) -> Result<DeleteOutcome, ObjectError> {
        let Some(row) = self.find_query(name, Some(name)).await? else {
            return Ok(DeleteOutcome::Missing);
        };
        let id = row.content.id.clone();
        let update = match expected {
            None => PreparedQueryUpdate::Remove(id),
            Some(index) => PreparedQueryUpdate::RemoveAt(id, index),
        };
        Ok(match self.registry.propose(&self.cx, Command::PreparedQuery(Box::new(update))).await?.result? {
            Outcome::Stored(StoredDone::Removed) => DeleteOutcome::Deleted,
            Outcome::Stored(StoredDone::GuardFailed) => DeleteOutcome::Conflict,
            _ => DeleteOutcome::Missing,
        })
    }

    /// Refuses a sender who may not write the query with a name, also if nothing would be written.
    async fn check_query_writer(&self, name: Option<&str>) -> Result<(), ObjectError> {
        let need = name.map(|name| Need::named(Access::Write, Resource::Query, name));
        Ok(precheck(self.registry, &self.cx, &need.map_or(Demand::AnyAccess, Demand::Right)).await?)
    }

    async fn readable_queries(&self) -> Result<Vec<Row>, ObjectError> {
        Ok(self.registry.read(&self.cx, &AllPreparedQueries, None).await?.value)
    }

    /// Query with an id, or else the one with a name. A template counts only under its own name.
    async fn find_query(&self, id: &str, name: Option<&str>) -> Result<Option<Row>, ObjectError> {
        let is_named = |row: &Row| {
            row.content.governed_name().zip(name).is_some_and(|(own, name)| own.eq_ignore_ascii_case(name))
        };
        let named = self.readable_queries().await?.into_iter().find(is_named);
        Ok(self.read_local(&OnePreparedQuery(id.into())).await?.or(named))
    }
}

fn object(row: &StoredRow<PreparedQuery>) -> Object {
    shown(row).map(Definition::PreparedQuery)
}
