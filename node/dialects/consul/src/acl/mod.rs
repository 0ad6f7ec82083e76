//! `/v1/acl/`: tokens, policies, roles, and logins.
//!
//! Errors have the status 500 where Consul's servers, not its HTTP layer, refuse a request.

pub(super) mod auth_method;
pub(super) mod binding_rule;
pub(super) mod login;
pub(super) mod policy;
pub(super) mod role;
pub(super) mod template;
pub(super) mod token;
mod wire;

use serde::{Serialize, de::DeserializeOwned};
use spine_core::{GovernanceTables, access::Governance};
use spine_model::{Ignored, Reader, objects::Definition};
use spine_registry::objects::{Existence, GovernanceKind};

use super::{
    blocking::QueryResult,
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
};

/// Fails if the cluster requires no credentials.
pub(super) async fn check_enabled(call: &Call) -> Result<(), Failure> {
    Ok(call.objects().check_enabled().await?)
}

/// Reads the governance tables with the options of the request.
async fn read_tables(call: &Call) -> Result<QueryResult<Governance>, Failure> {
    check_enabled(call).await?;
    call.query(&GovernanceTables).await
}

/// Writes a row, and responds with it.
async fn write(
    call: &Call,
    definition: Definition,
    existence: Existence,
    mut ignored: Ignored,
) -> HandlerResult {
    definition.add_ignored_fields(call.datacenter(), &mut ignored);
    Ok(call.json(&call.objects().write(definition, existence).await?).with_ignored(&ignored))
}

/// Removes a row. `what` is the name of its kind.
async fn remove(call: &Call, kind: GovernanceKind, id: &str, what: &'static str) -> HandlerResult {
    let found = call.objects().remove(kind, id).await?;
    if found { Ok(call.json(&true)) } else { Err(Failure::NothingToDelete(what)) }
}

/// Response to a read of one row.
fn only_found(call: &Call, row: Option<impl Serialize>, missing: &Failure) -> Reply {
    row.map_or_else(|| missing.reply(), |row| call.json(&row))
}

/// Decodes the body of a request. `what` is Consul's name of its type.
fn decode<T: DeserializeOwned>(call: &Call, what: &str) -> Result<(T, Ignored), Failure> {
    let read = Reader::REQUEST.read_json(&call.body);
    read.map_err(|error| Failure::bad_request(format!("{what} decoding failed: {error}")))
}

/// Id of the row that a request sets: the one in the path. The body may repeat it.
fn id_to_set(in_path: &str, in_body: &str, mismatch: &str) -> Result<String, Failure> {
    if in_body.is_empty() || in_body.eq_ignore_ascii_case(in_path) {
        Ok(in_path.to_ascii_lowercase())
    } else {
        Err(Failure::bad_request(mismatch))
    }
}

/// The same for a row that gets a new id if the path has none.
fn stored_or_new_id(call: &Call, in_body: &str, mismatch: &str) -> Result<(String, Existence), Failure> {
    let id = id_to_set(&call.name()?, in_body, mismatch)?;
    Ok(if id.is_empty() { (call.objects().new_id(), Existence::New) } else { (id, Existence::Stored) })
}

/// Reports that no tables are replicated from another datacenter.
pub(crate) async fn replication(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    Ok(call.json(&wire::ReplicationWire::default()))
}

/// Responds to all other endpoints of access control.
pub(crate) async fn other(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let word = call.rest.split('/').next().unwrap_or_default();
    Err(match word {
        "create" | "update" | "destroy" | "info" | "clone" | "list" | "rules" => {
            Failure::LegacyAcl(call.path.clone())
        }
        _ => Failure::NoSuchPath(call.path.clone()),
    })
}
