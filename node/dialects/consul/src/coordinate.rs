//! `/v1/coordinate/`: network coordinates, and the order of `?near`.
//!
//! Spine measures no round trips between hosts, so no node has a coordinate. The answers are those of a
//! Consul cluster that has measured nothing yet. `?near` goes by the locality of nodes and services instead.

pub(crate) mod near;

use http::StatusCode;
use serde_json::json;
use spine_core::{Members, Nodes};

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
};

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/coordinate/datacenters" GET datacenters as KEPT_READ;
    "/v1/coordinate/nodes" GET nodes as KEPT_TABLE;
    "/v1/coordinate/node/" GET node as KEPT_READ;
};

/// Lists the servers of the datacenter, each with the coordinate at which Consul's servers begin.
async fn datacenters(call: Call) -> HandlerResult {
    let members = call.query_local(&Members).await?;
    let coordinates = members.iter().map(|view| {
        json!({
            "Node": format!("{}.{}", view.member.name, call.datacenter()),
            "Segment": "",
            "Coord": { "Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.000_01 },
        })
    });
    let coordinates: Vec<_> = coordinates.collect();
    Ok(call.json(&json!([{
        "Datacenter": call.datacenter(),
        "AreaID": "wan",
        "Coordinates": coordinates,
    }])))
}

/// Lists the measured coordinates of nodes: none.
async fn nodes(call: Call) -> HandlerResult {
    let headers = call.query(&Nodes).await?.headers;
    Ok(call.json(&[(); 0]).with_all(headers))
}

/// Reads the measured coordinate of a node: there is none.
async fn node(call: Call) -> HandlerResult {
    call.name_or(Failure::MissingNodeName)?;
    let headers = call.query(&Nodes).await?.headers;
    Ok(Reply::empty(StatusCode::NOT_FOUND).with_all(headers))
}
