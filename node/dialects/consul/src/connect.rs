//! `/v1/connect/` and `/v1/agent/connect/`: certificates and intentions of the service mesh.

mod configuration;
mod intentions;
mod leaf;
mod roots;

use self::intentions::by_id;
use super::routes::{Route, route_table};

pub(super) static ROUTES: &[Route] = route_table! {
    "/v1/agent/connect/authorize" POST intentions::authorize as READ;
    "/v1/agent/connect/ca/leaf/" GET leaf::get as AGENT_READ;
    "/v1/agent/connect/ca/roots" GET roots::roots as AGENT_READ;
    "/v1/connect/ca/configuration" GET configuration::get as READ, PUT configuration::put as WRITE;
    "/v1/connect/ca/roots" GET roots::roots as KEPT_READ;
    "/v1/connect/intentions/"
        GET by_id::get as READ,
        POST by_id::create as WRITE,
        PUT by_id::update as WRITE,
        DELETE by_id::delete as WRITE;
    "/v1/connect/intentions/check" GET intentions::check as READ;
    "/v1/connect/intentions/exact"
        GET intentions::get as READ,
        PUT intentions::put as WRITE,
        DELETE intentions::delete as WRITE;
    "/v1/connect/intentions/match" GET intentions::matching as READ;
};
