//! Prepared queries as [objects](crate::objects).

use std::sync::Arc;

use spine_core::{
    AllPreparedQueries, Applied, Command, Index, OnePreparedQuery, Outcome, PreparedQuery,
    PreparedQueryUpdate, StoredDone, StoredRow,
    access::{Access, Need, Resource},
};
use spine_registry::{
    access::Demand,
    objects::{DeleteOutcome, Object, ObjectList, ObjectPut, PutOutcome},
    read::Read,
    registry::Consistency,
};

use super::{definition, new_id, wire::PreparedQueryWire};
use crate::{
    call::Call,
    error::Failure,
    objects::{conflicts, encoded},
};

type Row = Arc<StoredRow<PreparedQuery>>;

/// Queries with a greater id than `after`.
pub(crate) async fn list(call: &Call, after: &str) -> Result<ObjectList, Failure> {
    let mut rows = readable(call).await?;
    rows.retain(|row| *row.content.id > *after);
    Ok(Box::new(rows.into_iter().map(|row| object(&row))))
}

pub(crate) async fn get(call: &Call, name: &str) -> Result<Option<Object>, Failure> {
    Ok(find(call, name, Some(name)).await?.as_deref().map(object))
}

/// Writes the query in the body of a request.
pub(crate) async fn put(call: &Call, put: &ObjectPut) -> Result<PutOutcome, Failure> {
    let body = PreparedQueryWire::parse(&call.body)?;
    let name = body.governed_name().map(str::to_owned);
    check_writer(call, name.as_deref()).await?;
    let before = find(call, &body.id, name.as_deref()).await?;
    if conflicts(put.expected_index, before.as_ref().map(|row| row.modify_index)) {
        return Ok(PutOutcome::Conflict);
    }
    let id = match &before {
        Some(row) => row.content.id.to_string(),
        None if put.imported => crate::acl::objects::imported_id(&body.id)?,
        None => new_id(call),
    };
    let query = definition(call, &id, body).await?;
    if let Some(row) = &before {
        check_writer(call, row.content.governed_name().map(|name| &**name)).await?;
        if row.content == query {
            return Ok(PutOutcome::Unchanged(object(row)));
        }
    }
    let written = |index| {
        let create_index = before.as_ref().map_or(index, |row| row.create_index);
        PutOutcome::Changed(object(&StoredRow { content: query.clone(), create_index, modify_index: index }))
    };
    let update = match (&before, put.expected_index) {
        (None, _) => PreparedQueryUpdate::Create(query.clone()),
        (Some(_), None) => PreparedQueryUpdate::Replace(query.clone()),
        (Some(_), Some(index)) => PreparedQueryUpdate::ReplaceAt(query.clone(), index),
    };
    let command = Command::PreparedQuery(Box::new(update));
    command.check_sent()?;
    if put.check_only {
        return Ok(written(before.as_ref().map(|row| row.modify_index).unwrap_or_default()));
    }
    let Applied { index, result } =
        call.registry().propose(&call.context(Consistency::Linearizable), command).await?;
    match result {
        Ok(Outcome::Stored(StoredDone::Stored)) => Ok(written(index)),
        Ok(_) if put.expected_index.is_some() => Ok(PutOutcome::Conflict),
        Ok(_) => Err(Failure::QueryNotFound),
        // Somebody has just taken the name.
        Err(_)
            if put.expected_index == Some(Index(0)) && find(call, "", name.as_deref()).await?.is_some() =>
        {
            Ok(PutOutcome::Conflict)
        }
        Err(rejection) => Err(rejection.into()),
    }
}

pub(crate) async fn delete(
    call: &Call,
    name: &str,
    expected: Option<Index>,
) -> Result<DeleteOutcome, Failure> {
    let Some(row) = find(call, name, Some(name)).await? else {
        return Ok(DeleteOutcome::Missing);
    };
    let id = row.content.id.clone();
    let update = match expected {
        None => PreparedQueryUpdate::Remove(id),
        Some(index) => PreparedQueryUpdate::RemoveAt(id, index),
    };
    Ok(match call.propose(Command::PreparedQuery(Box::new(update))).await? {
        Outcome::Stored(StoredDone::Removed) => DeleteOutcome::Deleted,
        Outcome::Stored(StoredDone::GuardFailed) => DeleteOutcome::Conflict,
        _ => DeleteOutcome::Missing,
    })
}

/// Refuses a sender who may not write the query with a name, also if nothing would be written.
async fn check_writer(call: &Call, name: Option<&str>) -> Result<(), Failure> {
    let need = name.map(|name| Need::named(Access::Write, Resource::Query, name));
    call.precheck(&need.map_or(Demand::AnyAccess, Demand::Right)).await
}

async fn readable(call: &Call) -> Result<Vec<Row>, Failure> {
    let cx = call.context(Consistency::Linearizable);
    Ok(call.registry().read(&cx, &AllPreparedQueries, None).await?.value)
}

/// Query with an id, or else the one with a name. A template counts only under its own name.
async fn find(call: &Call, id: &str, name: Option<&str>) -> Result<Option<Row>, Failure> {
    let is_named = |row: &Row| {
        row.content.governed_name().zip(name).is_some_and(|(own, name)| own.eq_ignore_ascii_case(name))
    };
    let named = readable(call).await?.into_iter().find(is_named);
    Ok(call.query_local(&OnePreparedQuery(id.into())).await?.or(named))
}

fn object(row: &StoredRow<PreparedQuery>) -> Object {
    encoded(&row.content.id, &row.content.name, row.modify_index, &PreparedQueryWire::from(row))
}
