//! `/v1/query`: prepared queries, which find healthy instances of a service.

use http::{HeaderMap, StatusCode};
use serde::Serialize;
use spine_core::{
    AllPreparedQueries, Command, ExecutePreparedQuery, OnePreparedQuery, Outcome, PreparedQueryUpdate, Query,
    Rejection, ResolvePreparedQuery, StoredDone, StoredRow,
};
use spine_model::{
    Ignored, Reader,
    objects::{Object, PreparedQuery, QueryDns, Stored},
};
use spine_registry::{execution, link::LinkHealth, objects::prepared_query, registry::Consistency};
use uuid::Uuid;

use super::{
    blocking::QueryResult,
    call::{Call, HandlerResult},
    datacenter::age_header,
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
    session,
    wire::{EndpointWire, session_text},
};

pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/query/" GET get as KEPT_READ, POST create as WRITE, PUT update as WRITE, DELETE delete as WRITE;
};

/// Result of an execution.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutionWire<'a> {
    service: &'a str,
    nodes: Vec<EndpointWire<'a>>,
    #[serde(rename = "DNS")]
    dns: QueryDns,
    datacenter: &'a str,
    failovers: usize,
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
    let queries: Vec<_> = found.value.iter().map(|row| shown(row)).collect();
    Ok(call.json(&queries).with_all(found.headers))
}

/// Reads a prepared query, as a list with one element.
async fn read(call: &Call, id: &str) -> HandlerResult {
    let found = call.query(&OnePreparedQuery(id.into())).await?;
    let Some(row) = found.value else {
        return Ok(not_found(found.headers));
    };
    Ok(call.json(&[shown(&row)]).with_all(found.headers))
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
    let datacenter = execution.link.as_ref().map_or(call.datacenter(), |link| &link.name);
    let age = execution
        .link
        .as_ref()
        .and_then(|link| LinkHealth::of(link, &call.registry().status(), call.settings().host.wall()).age);
    let reply = call.json(&ExecutionWire {
        service: &execution.query.target.service,
        nodes: endpoints.map(|endpoint| EndpointWire::of(endpoint, datacenter)).collect(),
        dns: QueryDns { ttl: execution.query.dns_ttl_text.to_string() },
        datacenter,
        failovers: execution.failovers,
    });
    Ok(reply.with_all(found.headers).with_all(age_header(age)))
}

/// Shows which prepared query answers to a name, with the references of a template replaced.
async fn explain(call: &Call, name: &str) -> HandlerResult {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct ExplanationWire {
        query: Stored<PreparedQuery>,
    }
    execution::precheck_explanation(call.registry(), &call.context(Consistency::Linearizable), name).await?;
    let found = call.query_apart(ResolvePreparedQuery(name.into())).await?;
    let Some(row) = found.value else {
        return check_name(name).map(|()| not_found(found.headers));
    };
    let explanation = ExplanationWire { query: shown(&row) };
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
    let (body, ignored) = decode(&call)?;
    if !body.id.is_empty() {
        return Err(Failure::bad_request("ID must be empty when creating a new prepared query"));
    }
    let id = call.objects().new_id();
    let query = call.objects().checked_query(&id, body).await?;
    change(&call, PreparedQueryUpdate::Create(query)).await?;
    Ok(call.json(&CreatedWire { id }).with_ignored(&ignored))
}

async fn update(call: Call) -> HandlerResult {
    let id = id(&call)?;
    let (body, ignored) = decode(&call)?;
    let query = call.objects().checked_query(&id, body).await?;
    change(&call, PreparedQueryUpdate::Replace(query)).await?;
    Ok(Reply::empty(StatusCode::OK).with_ignored(&ignored))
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

fn decode(call: &Call) -> Result<(PreparedQuery, Ignored), Failure> {
    let (query, mut ignored) = Reader::REQUEST.read_json::<PreparedQuery>(&call.body)?;
    query.add_ignored_fields(call.datacenter(), &mut ignored);
    query.add_idle_failover(&call.dialect.link_names(), &mut ignored);
    Ok((query, ignored))
}

/// Query as Consul shows it: with `null` for empty lists and maps.
fn shown(row: &StoredRow<spine_core::PreparedQuery>) -> Stored<PreparedQuery> {
    let mut shown = prepared_query::shown(row);
    let service = &mut shown.object.service;
    service.ignore_check_ids.take_if(|ids| ids.is_empty());
    service.tags.take_if(|tags| tags.is_empty());
    service.node_meta.take_if(|meta| meta.is_empty());
    service.service_meta.take_if(|meta| meta.is_empty());
    service.failover.datacenters.take_if(|names| names.is_empty());
    service.failover.targets.take_if(|targets| targets.is_empty());
    shown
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
