//! `/v1/agent/health/service/`: health of this server's services as JSON, as plain text, and as a status code
//! for load balancers.

use http::{StatusCode, header};
use serde::Serialize;
use spine_core::{InstanceHealth, InstanceId, ServiceName};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    wire::{AgentHealthWire, aggregated},
};

/// Reads the health of one instance.
pub(crate) async fn by_id(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::MissingServiceId)?;
    let key = call.instance_called(InstanceId::parse(&id)?).await?;
    let Some(endpoint) = call.query_local(&InstanceHealth(key)).await? else {
        return Ok(absent(&call, &format!("ServiceId {id} not found"), &None::<()>));
    };
    Ok(answer(&call, aggregated(&endpoint), &AgentHealthWire::of(&endpoint, call.datacenter())))
}

/// Reads the health of all instances of a service on this server.
pub(crate) async fn by_name(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::MissingServiceName)?;
    let endpoints = call.instances_here(ServiceName::parse(&name)?).await?;
    let statuses = endpoints.iter().map(aggregated);
    let Some(worst) = statuses.max_by_key(|status| code(status)) else {
        return Ok(absent(&call, &format!("ServiceName {name} not found"), &[(); 0]));
    };
    let wire: Vec<_> = endpoints.iter().map(|it| AgentHealthWire::of(it, call.datacenter())).collect();
    Ok(answer(&call, worst, &wire))
}

fn code(status: &str) -> StatusCode {
    match status {
        "passing" => StatusCode::OK,
        "warning" => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn answer(call: &Call, status: &str, wire: &impl Serialize) -> Reply {
    if wants_text(call) { Reply::text(code(status), status) } else { call.json_with(code(status), wire) }
}

fn absent(call: &Call, text: &str, wire: &impl Serialize) -> Reply {
    let code = StatusCode::NOT_FOUND;
    if wants_text(call) { Reply::text(code, text) } else { call.json_with(code, wire) }
}

fn wants_text(call: &Call) -> bool {
    let accept = call.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    call.params.first("format") == Some("text")
        || accept.is_some_and(|accept| accept.starts_with("text/plain"))
}
