//! `/v1/config` and `/v1/discovery-chain/`: config entries, and the ways of requests that they define.

mod chain;
mod shown;

use std::sync::Arc;

use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value};
use spine_core::{
    Command, ConfigEntriesOfKind, Guard, Index, OneConfigEntry, Outcome, Rejection, StoredDone, StoredRow,
    stored::{ConfigChange, ConfigEntry, ConfigKey, ConfigKind, ConfigUpdate},
};
use spine_model::config_entry::{self, parse_kind};
use spine_registry::{compiling, registry::Consistency};

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
    unsupported,
};

pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/config/" GET get as KEPT_READ, PUT put as WRITE, DELETE delete as WRITE;
    "/v1/discovery-chain/" GET chain::get as KEPT_READ, POST chain::get as READ;
};

/// Config entry, as clients get it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ConfigEntryWire<'a> {
    kind: &'static str,
    name: &'a str,
    #[serde(flatten)]
    fields: Map<String, Value>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> ConfigEntryWire<'a> {
    fn of(row: &'a StoredRow<ConfigEntry>) -> Self {
        Self {
            kind: row.content.kind.as_str(),
            name: &row.content.name,
            fields: shown::fields(&row.content),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

impl From<config_entry::Error> for Failure {
    fn from(error: config_entry::Error) -> Self {
        match error {
            config_entry::Error::Malformed(problem) => Self::Decode(problem),
            config_entry::Error::Invalid(problem) => Self::BadRequest(problem),
            config_entry::Error::Unsupported(feature) => Self::Unsupported(feature),
        }
    }
}

/// Kind and name in the path. The name is missing in requests for a list.
fn path(call: &Call) -> Result<(ConfigKind, String), Failure> {
    let path = call.name_or(Failure::bad_request("Must provide either a kind or both kind and name"))?;
    let (kind, name) = path.split_once('/').unwrap_or((&path, ""));
    Ok((parse_kind(kind)?, name.to_owned()))
}

/// Reads one entry, or lists those of a kind.
async fn get(call: Call) -> HandlerResult {
    let (kind, name) = path(&call)?;
    if call.params.has("filter") {
        return Err(unsupported::error("filters for config entries"));
    }
    if name.is_empty() {
        let list = |call: &Call, rows: Vec<Arc<StoredRow<ConfigEntry>>>| {
            let entries: Vec<_> = rows.iter().map(|row| ConfigEntryWire::of(row)).collect();
            call.json(&entries)
        };
        return call.respond(ConfigEntriesOfKind(kind), list).await;
    }
    let found = call.query(&OneConfigEntry(ConfigKey::new(kind, &name))).await?;
    let reply = if let Some(row) = &found.value {
        call.json(&ConfigEntryWire::of(row))
    } else {
        let text = format!("Config entry not found for {:?} / {name:?}", kind.as_str());
        Reply::text(StatusCode::NOT_FOUND, text)
    };
    Ok(reply.with_all(found.headers))
}

/// Creates or replaces an entry. With `?cas`, only if it was last changed at that index; 0 stands for a new
/// entry.
async fn put(call: Call) -> HandlerResult {
    if !call.rest.is_empty() {
        return Err(Failure::bad_request("Kind and name of a config entry are in the body"));
    }
    let cx = call.context(Consistency::Linearizable);
    let entry =
        compiling::config_entry(call.registry(), &cx, call.body.clone(), config_entry::decode).await??;
    spine_registry::mesh::check_replacement(call.registry(), &cx, &entry).await?;
    let done = change_entry(&call, ConfigChange::Set(entry.clone())).await?;
    let reply = call.json(&(done == StoredDone::Stored)).with_ignored(&config_entry::ignored_fields(&entry));
    let service = spine_core::ServiceName::parse(&entry.name).ok().filter(|_| entry.kind.is_in_chains());
    Ok(reply.with_all(call.outage_warning(service.as_ref())))
}

/// Removes an entry. With `?cas`, only if it was last changed at that index.
async fn delete(call: Call) -> HandlerResult {
    let (kind, name) = path(&call)?;
    if name.is_empty() {
        return Err(Failure::bad_request("Must provide both kind and name"));
    }
    let done = change_entry(&call, ConfigChange::Remove(ConfigKey::new(kind, &name))).await?;
    match done {
        StoredDone::Needed(reason) => Err(Failure::Config(reason.to_string())),
        _ if !call.params.has("cas") => Ok(call.json(&Map::new())),
        done => Ok(call.json(&(done == StoredDone::Removed))),
    }
}

async fn change_entry(call: &Call, change: ConfigChange) -> Result<StoredDone, Failure> {
    let guard = match call.params.number("cas")? {
        None => Guard::Always,
        Some(0) => Guard::Absent,
        Some(index) => Guard::ModifyIndex(Index(index)),
    };
    match call.propose(Command::ConfigEntry(Box::new(ConfigUpdate { change, guard }))).await? {
        Outcome::Stored(done) => Ok(done),
        // The result of a repeated request isn't known any more.
        _ => Err(Failure::Refused(Rejection::Invalid("the change was applied before".into()))),
    }
}
