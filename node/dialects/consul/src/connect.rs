//! `/v1/connect/` and `/v1/agent/connect/`: certificates and intentions of the service mesh.

mod configuration;
mod intentions;
mod leaf;
mod roots;

use self::intentions::by_id;
use super::routes::{Route, route_table};

pub(super) static ROUTES: &[Route] = route_table! {
    "/v1/agent/connect/authorize" POST intentions::authorize;
    "/v1/agent/connect/ca/leaf/" GET leaf::get;
    "/v1/agent/connect/ca/roots" GET roots::roots;
    "/v1/connect/ca/configuration" GET configuration::get, PUT configuration::put;
    "/v1/connect/ca/roots" GET roots::roots;
    "/v1/connect/intentions/" GET by_id::get, POST by_id::create, PUT by_id::update, DELETE by_id::delete;
    "/v1/connect/intentions/check" GET intentions::check;
    "/v1/connect/intentions/exact" GET intentions::get, PUT intentions::put, DELETE intentions::delete;
    "/v1/connect/intentions/match" GET intentions::matching;
};
