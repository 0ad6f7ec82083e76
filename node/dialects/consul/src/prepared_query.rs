//! `/v1/query`: prepared queries, which find healthy instances of a service.

pub(crate) mod objects;
mod wire;

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use serde::Serialize;
use spine_core::{
    AllPreparedQueries, Command, ExecutePreparedQuery, GovernanceStatus, OnePreparedQuery, Outcome,
    PreparedQuery, PreparedQueryUpdate, Query, Rejection, ResolvePreparedQuery, StoredDone, TokenBySecret,
    access::{Access, Mode, Need, Resource},
};
use spine_registry::{
    access::{Demand, hash_secret},
    compiling,
    internal::execution,
    registry::Consistency,
};
use uuid::Uuid;

use self::wire::{DnsWire, PreparedQueryWire, REDACTED};
use super::{
    blocking::QueryResult,
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
    session,
    wire::{EndpointWire, session_text},
};

pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/query/" GET get, POST create, PUT update, DELETE delete;
};

/// Result of an execution.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutionWire<'a> {
    service: &'a str,
    nodes: Vec<EndpointWire<'a>>,
    #[serde(rename = "DNS")]
    dns: DnsWire,
    datacenter: &'a str,
    failovers: u32,
}

/// Lists the prepared queries, reads one, or executes or explains it.
async fn get(call: Call) -> HandlerResult {
    let path = call.name()?;
    match path.rsplit_once('/') {
        Some((name, "execute")) => execute(&call, name).await,
        Some((name, "explain")) => explain(&call, name).await,
        _ if path.is_empty() => list(&call).await,
        _ => read(&call, &path).await,
    }
}

async fn list(call: &Call) -> HandlerResult {
    let found = call.query(&AllPreparedQueries).await?;
    let queries: Vec<_> = found.value.iter().map(|row| PreparedQueryWire::shown(row)).collect();
    Ok(call.json(&queries).with_all(found.headers))
}

/// Reads a prepared query, as a list with one element.
async fn read(call: &Call, id: &str) -> HandlerResult {
    let found = call.query(&OnePreparedQuery(id.into())).await?;
    let Some(row) = found.value else {
        return Ok(not_found(found.headers));
    };
    Ok(call.json(&[PreparedQueryWire::shown(&row)]).with_all(found.headers))
}

/// Finds the instances of a prepared query that clients should use, in the order in which they should try
/// them.
async fn execute(call: &Call, name: &str) -> HandlerResult {
    let limit = call.params.number("limit")?.unwrap_or_default();
    let query = ExecutePreparedQuery {
        name: name.into(),
        near: call.params.text("near").unwrap_or_default().into(),
        only_passing: call.params.switch("passing")?.unwrap_or(false),
        agent: crate::coordinate::near::asking_node(call),
        client: execution::client_ip(&call.context(Consistency::Stale)),
        seed: call.dialect.draw(),
        datacenter: call.settings().datacenter.clone(),
        wall: call.settings().host.wall(),
    };
    let found = call.query_apart(query).await?;
    let Some(execution) = found.value else {
        return check_name(name).map(|()| not_found(found.headers));
    };
    let limit = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let endpoints = execution.endpoints.iter().take(limit);
    let reply = call.json(&ExecutionWire {
        service: &execution.query.target.service,
        nodes: endpoints.map(|endpoint| EndpointWire::of(endpoint, call.datacenter())).collect(),
        dns: DnsWire::of(&execution.query),
        datacenter: call.datacenter(),
        failovers: 0,
    });
    Ok(reply.with_all(found.headers))
}

/// Shows which prepared query answers to a name, with the references of a template replaced.
async fn explain(call: &Call, name: &str) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct ExplanationWire {
        query: PreparedQueryWire,
    }
    execution::precheck_explanation(call.registry(), &call.context(Consistency::Linearizable), name).await?;
    let found = call.query_apart(ResolvePreparedQuery(name.into())).await?;
    let Some(row) = found.value else {
        return check_name(name).map(|()| not_found(found.headers));
    };
    let explanation = ExplanationWire { query: PreparedQueryWire::shown(&row) };
    Ok(call.json(&explanation).with_all(found.headers))
}

fn check_name(name: &str) -> Result<(), Failure> {
    Ok(execution::check_name(name)?)
}

/// Response to a read of an unknown prepared query. Some clients need the index in it.
fn not_found(headers: HeaderMap) -> Reply {
    Failure::QueryNotFound.reply().with_all(headers)
}

async fn create(call: Call) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "UPPERCASE")]
    struct CreatedWire {
        id: String,
    }
    if !call.rest.is_empty() {
        return Err(Failure::bad_request("A new prepared query has no ID in its path"));
    }
    let body = PreparedQueryWire::parse(&call.body)?;
    if !body.id.is_empty() {
        return Err(Failure::bad_request("ID must be empty when creating a new prepared query"));
    }
    let id = new_id(&call);
    let query = definition(&call, &id, body).await?;
    change(&call, PreparedQueryUpdate::Create(query)).await?;
    Ok(call.json(&CreatedWire { id }))
}

/// Id for a new query. Whoever knows the id of a query without a name can use it, so nobody must be able to
/// guess it.
fn new_id(call: &Call) -> String {
    let bits = call.settings().host.random_bits();
    uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid().to_string()
}

async fn update(call: Call) -> HandlerResult {
    let id = id(&call)?;
    let query = definition(&call, &id, PreparedQueryWire::parse(&call.body)?).await?;
    change(&call, PreparedQueryUpdate::Replace(query)).await?;
    Ok(Reply::empty(StatusCode::OK))
}

async fn delete(call: Call) -> HandlerResult {
    let id = id(&call)?;
    change(&call, PreparedQueryUpdate::Remove(id.into())).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Id in the path, as it is stored.
fn id(call: &Call) -> Result<String, Failure> {
    let id = call.name_or(Failure::bad_request("Missing prepared query ID"))?;
    Uuid::parse_str(&id).map(|id| id.to_string()).map_err(|_| Failure::QueryNotFound)
}

async fn change(call: &Call, update: PreparedQueryUpdate) -> Result<(), Failure> {
    match call.propose(Command::PreparedQuery(Box::new(update))).await {
        Ok(Outcome::Stored(StoredDone::Missing)) => Err(Failure::QueryNotFound),
        Ok(_) => Ok(()),
        Err(Failure::Refused(Rejection::UnknownLease(session))) => {
            Err(Failure::Session(session::invalid(&session_text(session))))
        }
        Err(failure) => Err(failure),
    }
}

/// Converts the body of a request to the definition to store.
async fn definition(call: &Call, id: &str, body: PreparedQueryWire) -> Result<PreparedQuery, Failure> {
    let token = body.token.clone();
    let session = body.session.clone();
    let mut query = body.definition()?;
    check_name(&query.name)?;
    query.id = id.into();
    if !session.is_empty() {
        let session = session::parse(&session).ok_or_else(|| Failure::Session(session::invalid(&session)))?;
        query.session = Some(session);
    }
    query.token = match token.as_str() {
        "" => None,
        // The client has read the query and sends it back.
        REDACTED => {
            let before = call.query_local(&OnePreparedQuery(Arc::from(id))).await?;
            let before = before.ok_or_else(|| Failure::bad_request(format!("Bad Token '{REDACTED}'")))?;
            before.content.token
        }
        secret => {
            let token = hash_secret(secret);
            let is_governed = call.query_local(&GovernanceStatus).await?.settings.mode != Mode::Open;
            if is_governed && call.query_local(&TokenBySecret(token)).await?.is_none() {
                return Err(Failure::AclNotFound("the Token of the prepared query".into()));
            }
            Some(token)
        }
    };
    if query.template.as_ref().is_none_or(|template| template.regex.is_empty()) {
        return Ok(query);
    }
    let need = Need::named(Access::Write, Resource::Query, &query.name);
    call.precheck(&Demand::Right(need)).await?;
    let checked = compiling::run(move || query.check_regex().map(|()| query)).await?;
    checked.map_err(Failure::bad_request)
}

impl Call {
    /// Runs a query with the options of the request, on another thread if it has to compile something.
    async fn query_apart<Q: Query + 'static>(&self, query: Q) -> Result<QueryResult<Q::Value>, Failure> {
        let requested = self.requested_view(&|view| view.head(&query)).await?;
        let answer = execution::ask(requested.view.clone(), query).await?;
        let mut headers = requested.headers(answer.index, &self.registry().status());
        headers.extend(self.restriction(answer.is_restricted));
        Ok(QueryResult { value: answer.value, headers })
    }
}
