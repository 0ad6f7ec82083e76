//! `/v1/acl/`: tokens, policies, roles, and logins.
//!
//! Clients link policies and roles by id or by name, and send no secret when they change a token. So a write
//! first reads the governance tables, and then sets the whole row if it hasn't changed since: see [`change`].
//!
//! Errors have the status 500 where Consul's servers, not its HTTP layer, refuse a request.

pub(super) mod auth_method;
pub(super) mod binding_rule;
mod body;
mod builtin;
pub(super) mod login;
mod notation;
pub(super) mod objects;
pub(super) mod policy;
pub(super) mod role;
mod rules;
pub(super) mod template;
pub(super) mod token;
mod wire;

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};
use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceDone, GovernanceStatus, GovernanceTables, GovernanceUpdate,
    Guard, Outcome,
    access::{Access, Governance, Mode, Need, Resource},
};
use spine_registry::{
    access::{Demand, ExternalIdentities, hash_secret},
    read::Read,
    registry::{Consistency, Context},
};
use uuid::Uuid;

pub(super) use self::rules::RulesError;
pub use self::{notation::NOTATION, rules::decode_rules};
use super::{
    blocking::QueryResult,
    body as bodies,
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    unsupported,
};

/// Attempts to set a row that others change at the same time.
const CHANGE_ATTEMPTS: usize = 10;
/// Ids that begin like this are those of built-in rows.
const RESERVED_IDS: &str = "00000000-0000-0000-0000-0000000000";

/// Fails if the cluster requires no credentials.
pub(super) async fn check_enabled(call: &Call) -> Result<(), Failure> {
    match call.query_local(&GovernanceStatus).await?.settings.mode {
        Mode::Open => Err(Failure::AclDisabled),
        Mode::Writes | Mode::All => Ok(()),
    }
}

/// Fails unless the sender may change the governance tables. Nothing of a change is decoded before this
/// check.
pub(super) async fn check_writer(call: &Call) -> Result<(), Failure> {
    if check_enabled(call).await.is_err() {
        // The mode may just have been set through another server.
        call.registry().consistent_view(&call.context(Consistency::Linearizable)).await?;
        check_enabled(call).await?;
    }
    let need = Need::unnamed(Access::Write, Resource::Governance);
    call.precheck(&Demand::Right(need)).await
}

/// Reads the governance tables with the options of the request.
async fn read_tables(call: &Call) -> Result<QueryResult<Governance>, Failure> {
    check_enabled(call).await?;
    call.query(&GovernanceTables).await
}

/// Changes a row. `make` gets the newest tables and returns the change. It is called again if somebody else
/// has changed the row in the meantime. Returns the tables after the change, and false if the row to remove
/// didn't exist.
async fn change<M>(call: &Call, make: M) -> Result<(Governance, bool), Failure>
where
    M: Fn(&Governance) -> Result<GovernanceChange, Failure> + Send + Sync,
{
    let cx = call.context(Consistency::Linearizable);
    for _ in 0..CHANGE_ATTEMPTS {
        let before = call.registry().read(&cx, &GovernanceTables, None).await?.value;
        let update = guarded(&before, make(&before)?);
        let found = match call.propose(Command::Governance(Box::new(update))).await? {
            Outcome::Governance(GovernanceDone::GuardFailed { .. }) => continue,
            Outcome::Governance(GovernanceDone::Removed { found }) => found,
            _ => true,
        };
        // This server has applied the change. It may have taken the sender's rights, and a refusal now would
        // say that nothing was written.
        let view = call.registry().newest_view(&Context::new(Dialect::Internal));
        return Ok((view.ask(&GovernanceTables)?.value, found));
    }
    Err(contended())
}

/// Update that makes a change only if its row is still as in these tables.
fn guarded(tables: &Governance, change: GovernanceChange) -> GovernanceUpdate {
    let modify_index = change.row().and_then(|row| tables.modify_index(&row));
    GovernanceUpdate { change, guard: modify_index.map_or(Guard::Absent, Guard::ModifyIndex) }
}

fn contended() -> Failure {
    Failure::Acl("others change this row at the same time: try again".into())
}

/// Verifier of credentials of other systems.
fn identities(call: &Call) -> Result<Arc<dyn ExternalIdentities>, Failure> {
    let identities = call.registry().access().identities().cloned();
    identities.ok_or_else(|| unsupported::error("login at this server"))
}

/// Response with a row that was just set.
fn stored(call: &Call, row: Option<impl Serialize>) -> HandlerResult {
    let removed = || Failure::Acl("the row was removed right after the change".into());
    Ok(call.json(&row.ok_or_else(removed)?))
}

/// Response to a read of one row.
fn only_found(call: &Call, row: Option<impl Serialize>, missing: &Failure) -> Reply {
    row.map_or_else(|| missing.reply(), |row| call.json(&row))
}

/// Decodes the body of a request that sets a row.
fn decode<T: DeserializeOwned>(call: &Call, what: &str) -> Result<T, Failure> {
    bodies::decode(&call.body).map_err(|failure| match failure {
        Failure::Decode(text) => Failure::bad_request(format!("{what} decoding failed: {text}")),
        other => other,
    })
}

/// Id of the row that a request sets: the one in the path. The body may repeat it.
fn id_to_set(in_path: &str, in_body: &str, mismatch: &str) -> Result<String, Failure> {
    if in_body.is_empty() || in_body.eq_ignore_ascii_case(in_path) {
        Ok(in_path.to_ascii_lowercase())
    } else {
        Err(Failure::bad_request(mismatch))
    }
}

/// Id for a new row: 122 random bits, so that it also serves as a secret.
pub(super) fn new_id(call: &Call) -> String {
    let bits = call.settings().host.random_bits();
    uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid().to_string()
}

/// True if a text is a UUID in the form that Consul accepts.
pub(super) fn is_uuid(text: &str) -> bool {
    text.len() == uuid::fmt::Hyphenated::LENGTH && Uuid::try_parse(text).is_ok()
}

/// Error for an id that no row has, if it isn't a UUID either. Then it is rather a name or a mistake.
fn check_missing_id(what: &str, id: &str) -> Result<(), Failure> {
    if is_uuid(id) {
        return Ok(());
    }
    Err(Failure::Acl(format!("failed acl {what} lookup: the ID must be a UUID of 36 characters")))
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
        "oidc" => unsupported::error("login through a browser (OIDC)"),
        "create" | "update" | "destroy" | "info" | "clone" | "list" | "rules" => {
            Failure::LegacyAcl(call.path.clone())
        }
        _ => Failure::NoSuchPath(call.path.clone()),
    })
}
