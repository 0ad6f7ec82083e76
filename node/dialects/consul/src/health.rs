//! `/v1/health/`: checks, and instances with their nodes and checks.

use spine_core::{
    AllChecks, CheckView, Endpoint, HeadOf, MeshEndpoints, NodeChecks, NodeName, Query, ServiceChecks,
    ServiceHealth, ServiceName, Status,
};

use super::{
    call::{Call, ElementFilter, HandlerResult},
    catalog::{NodeMeta, Tags},
    coordinate::near::{self, Origin},
    error::Failure,
    filter::{CHECK, ENDPOINT},
    list::Shape,
    reply::Reply,
    wire::{CheckWire, EndpointWire},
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
    let meta = NodeMeta::of(call);
    checks.retain(|view| meta.fits(&view.node) && keep.holds_for(|| CheckWire::of_view(view)));
    call.json_rows(Shape::List, checks, |view, _, piece| piece.push(&CheckWire::of_view(view)))
}

/// Lists the instances of a service with their nodes and checks.
pub(crate) async fn service(call: Call) -> HandlerResult {
    endpoints(call, ServiceHealth).await
}

/// Lists the instances that take the mesh's connections for a service.
pub(crate) async fn connect(call: Call) -> HandlerResult {
    endpoints(call, MeshEndpoints).await
}

async fn endpoints<Q>(call: Call, query: fn(ServiceName) -> Q) -> HandlerResult
where
    Q: Query<Value = Vec<Endpoint>> + 'static,
{
    let name = ServiceName::parse(&call.name_or(Failure::MissingServiceName)?)?;
    let passing = call.params.switch("passing")?.unwrap_or(false);
    let keep = call.filter(&ENDPOINT)?;
    let meta = NodeMeta::of(&call);
    let tags = Tags::of(&call);
    let near = Origin::of(&call).await?;
    let origin = near.clone();
    let list = move |call: &Call, mut endpoints: Vec<Endpoint>| {
        near::sort(origin.as_ref(), &mut endpoints, |row| (&row.node, Some(&row.instance)));
        endpoints.retain(|endpoint| {
            meta.fits(&endpoint.node)
                && tags.fit(&endpoint.instance.service)
                && (!passing || endpoint.status() == Status::Passing)
                && keep.holds_for(|| EndpointWire::of(endpoint, call.datacenter()))
        });
        call.json_rows(Shape::List, endpoints, |endpoint, datacenter, piece| {
            piece.push(&EndpointWire::of(endpoint, datacenter));
        })
    };
    call.respond_near(near, query(name), list).await
}

/// Returns an empty list, because there are no instances of Consul's kinds of gateways.
pub(crate) async fn none(call: Call) -> HandlerResult {
    let name = ServiceName::parse(&call.name_or(Failure::MissingServiceName)?)?;
    // The query still runs, so that blocking queries wait.
    call.respond(HeadOf(ServiceHealth(name)), |call, ()| call.json(&[(); 0])).await
}
