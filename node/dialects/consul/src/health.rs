//! `/v1/health/`: checks, and instances with their nodes and checks.

use spine_core::{
    AllChecks, CheckView, HeadOf, MeshEndpoints, NodeChecks, NodeName, ServiceChecks, ServiceHealth,
    ServiceName, Status,
};

use super::{
    call::{Call, ElementFilter, HandlerResult},
    catalog::NodeMeta,
    coordinate::near::{self, Origin},
    error::Failure,
    filter::CHECK,
    instances::{self, Form},
    list::Shape,
    reply::Reply,
    wire::CheckWire,
};

/// Lists the checks of a node and of the instances on it.
pub(crate) async fn node(call: Call) -> HandlerResult {
    let node = NodeName::parse(&call.name_or(Failure::MissingNodeName)?)?;
    let keep = call.filter(&CHECK)?;
    let list = move |call: &Call, checks: Vec<CheckView>| list(call, &keep, checks);
    call.respond(NodeChecks(node), list).await
}

/// Lists the checks of a service's instances.
pub(crate) async fn checks(call: Call) -> HandlerResult {
    let name = ServiceName::parse(&call.name_or(Failure::MissingServiceName)?)?;
    let keep = call.filter(&CHECK)?;
    let near = Origin::of(&call).await?;
    let list = sorted_list(keep, near.clone());
    call.respond_near(near, ServiceChecks(name), list).await
}

/// Lists the checks with a status, or all with `any`.
pub(crate) async fn state(call: Call) -> HandlerResult {
    let word = call.name_or(Failure::MissingCheckState)?;
    let status = Status::parse(&word);
    let keep = call.filter(&CHECK)?;
    if status.is_none() && word != "any" {
        // No check ever has an unknown status.
        return call.respond(HeadOf(AllChecks { status }), |call, ()| call.json(&[(); 0])).await;
    }
    let near = Origin::of(&call).await?;
    let list = sorted_list(keep, near.clone());
    call.respond_near(near, AllChecks { status }, list).await
}

/// Encodes checks, those close to a node first.
fn sorted_list(keep: ElementFilter, near: Option<Origin>) -> impl FnOnce(&Call, Vec<CheckView>) -> Reply {
    move |call, mut checks| {
        near::sort(near.as_ref(), &mut checks, |view| (&view.node, view.instance.as_deref()));
        list(call, &keep, checks)
    }
}

fn list(call: &Call, keep: &ElementFilter, mut checks: Vec<CheckView>) -> Reply {
    let meta = NodeMeta::of(&call.params);
    checks.retain(|view| meta.fits(&view.node) && keep.holds_for(|| CheckWire::of_view(view)));
    call.json_rows(Shape::List, checks, |view, _, piece| piece.push(&CheckWire::of_view(view)))
}

/// Lists the instances of a service with their nodes and checks.
pub(crate) async fn service(call: Call) -> HandlerResult {
    instances::list(call, Form::Health, ServiceHealth).await
}

/// Lists the instances that take the mesh's connections for a service.
pub(crate) async fn connect(call: Call) -> HandlerResult {
    instances::list(call, Form::Health, MeshEndpoints).await
}

/// Returns an empty list, because there are no instances of Consul's kinds of gateways.
pub(crate) async fn none(call: Call) -> HandlerResult {
    let name = ServiceName::parse(&call.name_or(Failure::MissingServiceName)?)?;
    // The query still runs, so that blocking queries wait.
    call.respond(HeadOf(ServiceHealth(name)), |call, ()| call.json(&[(); 0])).await
}
