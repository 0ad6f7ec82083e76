//! Tells clients where to go. Every response has the address of the leader, so that they can send writes there
//! directly, and a server that is cut off says that it isn't ready.

use http::{HeaderMap, HeaderName, HeaderValue, header::USER_AGENT};
use spine_core::{Dialect, OneMember};
use spine_registry::{cut_off::is_cut_off, read::Read, registry::Context};

use super::{Api, status};

const LEADER: HeaderName = HeaderName::from_static("spine-leader");

/// Names the leader in the headers of a response, or says that this server is cut off.
pub(super) fn direct_client(api: &Api, expects_no_leader: bool, response: &mut HeaderMap) {
    if !expects_no_leader && status::lacks_leader(response) && is_cut_off(&*api.registry) {
        status::report_cut_off(response);
    }
    if let Some(address) = address(api) {
        response.insert(LEADER, address);
    }
}

/// True for the Rust client, and for the calls that an agent makes for it under tonic's name.
/// It tries another server after either code. But it takes `not_ready` from all its servers for a
/// cluster that can't be reached, and gives up, while after `no_leader` it retries until its deadline.
pub(super) fn expects_no_leader(headers: &HeaderMap) -> bool {
    let name = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
    name.is_none_or(|name| name.starts_with(b"tonic/") || name.starts_with(b"spine-client/"))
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
