//! Adds the address of the leader to every response, so that clients can send writes to the leader directly.

use axum::{extract::State, middleware::map_response_with_state, response::Response};
use http::HeaderValue;
use spine_core::{Dialect, OneMember};
use spine_registry::{read::Read, registry::Context};
use tonic::service::Routes;

use super::Api;

const LEADER: &str = "spine-leader";

/// Wraps the services so that each response names the leader.
pub(super) fn name_leader(routes: Routes, api: Api) -> Routes {
    let layer = map_response_with_state(api, add_leader);
    Routes::from(routes.into_axum_router().layer(layer))
}

async fn add_leader(State(api): State<Api>, mut response: Response) -> Response {
    if let Some(address) = address(&api) {
        response.headers_mut().insert(LEADER, address);
    }
    response
}

/// Address of the leader's native API, if this server knows it.
fn address(api: &Api) -> Option<HeaderValue> {
    let leader = api.registry.status().leader?;
    let view = api.registry.newest_view(&Context::new(Dialect::Internal));
    let leads = view.ask(&OneMember(leader)).ok()?.value?;
    let address = &*leads.member.grpc_address;
    let served = !address.is_empty();
    served.then(|| HeaderValue::from_str(address).ok())?
}
