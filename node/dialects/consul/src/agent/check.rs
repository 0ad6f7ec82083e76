//! `/v1/agent/check/`: checks of services that are registered through this server, and their status reports.

use http::{HeaderName, HeaderValue, StatusCode};
use spine_core::{
    AllLeases, CheckId, CheckUpdate, CheckView, Command, Deregister, Endpoint, ExistingChecks, LeaseTerms,
    NodeChecks, NodeName, Outcome, Register, Registration, Status, Target, Ttl, UpdateSource,
};
use spine_model::{Reader, catalog::CheckBody};

use super::{is_clusters_check, run_on_host};
use crate::{
    body::{self, CheckUpdateBody},
    call::{Call, HandlerResult},
    error::Failure,
    filter::CHECK,
    host::HAS_SESSION,
    list::Shape,
    reply::Reply,
    wire::CheckWire,
};

/// Registers a check of the node or of one of its services.
pub(crate) async fn register(call: Call) -> HandlerResult {
    let (body, mut ignored) = Reader::REQUEST.read_json::<CheckBody>(&call.body)?;
    let mut check = body.convert(&mut ignored)?;
    let mut register = Register {
        node: call.node()?,
        node_update: None,
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Keep,
        heartbeat: None,
    };
    if call.host()?.is_some() {
        run_on_host(&mut check);
    }
    if let Some(id) = &check.0.service {
        register.node = call.instance_called(id.clone()).await?.node;
    }
    let registration = Registration::from(register).with_checks([check]);
    call.register_checks(registration).await?;
    Ok(Reply::empty(StatusCode::OK).with_ignored(&ignored))
}

/// Removes a check.
pub(crate) async fn deregister(call: Call) -> HandlerResult {
    let id = check_id(&call)?;
    let node = call.node()?;
    let deregister = Deregister { node, target: Target::Check(id.clone()), scope: call.scope() };
    if is_clusters_check(&id) {
        return Err(Failure::UnknownCheckId(id.to_string()));
    }
    match call.propose(Command::Deregister(deregister)).await? {
        Outcome::Deregistered { found: false } => Err(Failure::UnknownCheckId(id.to_string())),
        _ => Ok(Reply::empty(StatusCode::OK)),
    }
}

/// Sets a TTL check to passing.
pub(crate) async fn pass(call: Call) -> HandlerResult {
    report_note(call, Status::Passing).await
}

/// Sets a TTL check to warning.
pub(crate) async fn warn(call: Call) -> HandlerResult {
    report_note(call, Status::Warning).await
}

/// Sets a TTL check to critical.
pub(crate) async fn fail(call: Call) -> HandlerResult {
    report_note(call, Status::Critical).await
}

/// Sets a TTL check to the status in the body.
pub(crate) async fn update(call: Call) -> HandlerResult {
    let body: CheckUpdateBody = body::decode(&call)?;
    let status = Status::parse(&body.status).ok_or(Failure::InvalidStatus(body.status))?;
    report(&call, status, &body.output, UpdateSource::Service).await
}

async fn report_note(call: Call, status: Status) -> HandlerResult {
    let note = call.params.text("note").unwrap_or_default();
    report(&call, status, note, UpdateSource::ServiceOrImplicit(IMPLICIT_TTL)).await
}

/// TTL of a check that is created for a report to a service without checks. Some clients register a
/// service without a check and then send heartbeats for it.
const IMPLICIT_TTL: Ttl = Ttl::seconds(30);

const IMPLICIT_CHECK: HeaderName = HeaderName::from_static("x-spine-implicit-check");

async fn report(call: &Call, status: Status, output: &str, source: UpdateSource) -> HandlerResult {
    let check = check_id(call)?;
    if is_clusters_check(&check) && call.host()?.is_some() {
        return Err(Failure::UnknownCheckId(check.to_string()));
    }
    let node = call.node()?;
    let mut reply = Reply::empty(StatusCode::OK);
    if call.named_host()?.is_some() && has_session(call, &node, &check)? {
        reply = reply.with(HAS_SESSION, HeaderValue::from_static("true"));
    }
    let update = CheckUpdate { node, check, status, output: output.into(), source, scope: call.scope() };
    match call.propose(Command::CheckUpdate(update)).await? {
        Outcome::CheckUpdated { created: true } => {
            Ok(reply.with(IMPLICIT_CHECK, HeaderValue::from_static("created")))
        }
        _ => Ok(reply),
    }
}

/// True if a session depends on the check that a report means. The id may be that of its instance.
fn has_session(call: &Call, node: &NodeName, id: &CheckId) -> Result<bool, Failure> {
    let query = AllLeases { node: Some(node.clone()), ..AllLeases::default() };
    let sessions = call.unrestricted_view().ask(&query)?.value;
    let mut checks =
        sessions.iter().filter_map(|session| session.terms.as_ref()).flat_map(LeaseTerms::checks);
    Ok(checks.any(|it| it.id == *id || it.id.as_str().strip_prefix("service:") == Some(id.as_str())))
}

fn check_id(call: &Call) -> Result<CheckId, Failure> {
    let name = call.name()?;
    // An empty ID is reported as unknown, like any other missing ID.
    CheckId::parse(&name).map_err(
        |error| {
            if name.is_empty() { Failure::UnknownCheckId(name) } else { error.into() }
        },
    )
}

/// Lists the checks of this server by ID.
pub(crate) async fn all(call: Call) -> HandlerResult {
    let keep = call.filter(&CHECK)?;
    let query = NodeChecks(call.node()?);
    let mut found = call.query_agent(&query).await?;
    for Endpoint { node, instance, checks, .. } in call.registered_here().await? {
        let of_instance = checks.into_iter().filter(|check| check.definition.service.is_some());
        let view = |check| CheckView { check, instance: Some(instance.clone()), node: node.clone() };
        found.value.extend(of_instance.map(view));
    }
    // The sort is stable, so this server's own check wins if an ID is on two nodes.
    found.value.sort_by(|a, b| a.check.definition.id.cmp(&b.check.definition.id));
    found.value.dedup_by(|a, b| a.check.definition.id == b.check.definition.id);
    found.value.retain(|view| {
        !is_clusters_check(&view.check.definition.id) && keep.holds_for(|| CheckWire::of_view(view))
    });
    let reply = call.json_rows(Shape::Map, found.value, |view, _, piece| {
        piece.push_entry(view.check.definition.id.as_str(), &CheckWire::of_view(view));
    });
    Ok(reply.with_all(found.headers))
}
