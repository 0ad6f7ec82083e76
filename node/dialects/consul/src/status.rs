//! `/v1/status/`: the cluster as this server sees it, leader or not.

use spine_core::Members;

use super::call::{Call, HandlerResult};

/// Returns the address of the leader; empty if there is none.
pub(crate) async fn leader(call: Call) -> HandlerResult {
    let members = call.query_local(&Members).await?;
    let leader = call.registry().status().leader;
    let address = members.iter().find(|view| Some(&view.member.name) == leader.as_ref());
    Ok(call.json(&address.map_or("", |view| &view.member.peer_address)))
}

/// Returns the addresses of the servers.
pub(crate) async fn peers(call: Call) -> HandlerResult {
    let members = call.query_local(&Members).await?;
    let addresses: Vec<&str> = members.iter().map(|view| &*view.member.peer_address).collect();
    Ok(call.json(&addresses))
}
