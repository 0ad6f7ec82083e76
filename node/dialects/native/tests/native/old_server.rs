//! The Rust client at a server of release 0.5.0, which ignores filters and lacks the newer calls.

use axum::{body::Body, extract::Request, middleware::map_request};
use bytes::Bytes;
use http_body_util::BodyExt;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use spine_client::{CheckScope, InstanceUpdate, Op};
use spine_native::Settings;
use spine_proto::v1;
use tonic::service::Routes;

use super::both_apis::{BothApis, assert_refused};

/// Calls with the number of their field `filter`.
const FILTERS: [(&str, u32); 5] =
    [("ListNodes", 4), ("ListServices", 4), ("ServiceInstances", 8), ("Resolve", 6), ("ListChecks", 7)];
const NEW_CALLS: [&str; 8] = [
    "UpdateInstance",
    "Transact",
    "SetMaintenance",
    "ExecuteQuery",
    "FireEvent",
    "ListEvents",
    "NodeInstances",
    "MeshInstances",
];

/// Turns a request into what the older release reads of it.
async fn as_of_old(request: Request) -> Request {
    let (mut head, body) = request.into_parts();
    let call = head.uri.path().rsplit('/').next().unwrap().to_owned();
    if NEW_CALLS.contains(&&*call) {
        head.uri = format!("{}Unknown", head.uri.path()).parse().unwrap();
    }
    let Some((_, filter)) = FILTERS.iter().find(|(name, _)| *name == call) else {
        return Request::from_parts(head, body);
    };
    let mut rest: Bytes = body.collect().await.unwrap().to_bytes().slice(5..);
    let mut message = Vec::new();
    while !rest.is_empty() {
        let field = rest.clone();
        let (number, kind) = decode_key(&mut rest).unwrap();
        skip_field(kind, number, &mut rest, DecodeContext::default()).unwrap();
        if number != *filter {
            message.extend(&field[..field.len() - rest.len()]);
        }
    }
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    Request::from_parts(head, Body::from([&[0][..], &length, &message].concat()))
}

#[tokio::test]
async fn nothing_is_silently_left_out() {
    let older = |routes: Routes| Routes::from(routes.into_axum_router().layer(map_request(as_of_old)));
    let apis = BothApis::start_with(Settings::default(), older).await;
    apis.register("a", "web", "web-1", &[]).await;
    let client = &apis.client;
    assert_eq!(client.catalog.instances("web").await.unwrap().len(), 1);

    let no_filters = "unsupported: the server doesn't support filters: that needs release 0.6 or later";
    assert_refused(client.catalog.nodes_where("Node == b").await, no_filters);
    assert_refused(client.catalog.services_where("Node == b").await, no_filters);
    assert_refused(client.catalog.instances_where("web", "Node.Node == b").await, no_filters);
    assert_refused(client.health.checks_where(CheckScope::All, "Node == b").await, no_filters);
    let resolve =
        v1::ResolveRequest { service: "web".into(), filter: "Node.Node == b".into(), ..Default::default() };
    assert_refused(client.catalog.resolve_with(resolve).await, no_filters);

    let lacks = "unknown_method: the server doesn't support ";
    assert_refused(client.transaction().then(Op::put("a", "1")).commit().await, lacks);
    assert_refused(client.catalog.maintenance(None, "web-1").begin("").await, lacks);
    assert_refused(client.catalog.update(InstanceUpdate::new("web-1").weight(2)).await, lacks);
    assert_refused(client.catalog.node_instances("a", "").await, lacks);
    assert_refused(client.catalog.mesh_instances("web", "").await, lacks);
    assert_refused(client.queries().execute("web").await, lacks);
    assert_refused(client.events().fire("e", "").await, lacks);
    assert_refused(client.events().follow("e").await, lacks);
}
