//! Maintenance mode: a critical check that removes an instance or a node from the traffic.

use http::StatusCode;
use spine_core::{FindInstance, InstanceId, InstanceKey, NodeName, Scope};
pub(crate) use spine_registry::maintenance::check;
use spine_registry::{Consistency, maintenance::Maintenance};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    params::Params,
    reply::Reply,
};

/// Parameter of a service's registration, with the reason of a maintenance. A host agent sends it, so that a
/// service in maintenance isn't listed as passing for a moment when it returns to the catalog.
pub(crate) const PARAMETER: &str = "keep-maintenance";

/// Enables or disables maintenance mode of an instance.
pub(crate) async fn service(call: Call) -> HandlerResult {
    let id = call.meant_instance()?;
    let enable = enable(&call.params)?;
    let called = InstanceKey { node: call.node()?, id };
    let meant = call.query_local(&FindInstance(called.clone())).await??;
    // A client of a host agent means its own host.
    let meant = meant.filter(|key| key.node == called.node || call.scope() == Scope::Servers);
    let InstanceKey { node, id } = meant.ok_or_else(|| Failure::UnknownServiceId(called.id.to_string()))?;
    set(&call, node, Some(id), enable).await
}

/// Enables or disables maintenance mode of this server's node.
pub(crate) async fn node(call: Call) -> HandlerResult {
    let enable = enable(&call.params)?;
    set(&call, call.node()?, None, enable).await
}

pub(crate) fn enable(params: &Params) -> Result<bool, Failure> {
    params.text("enable").ok_or(Failure::MissingEnable)?;
    Ok(params.switch("enable")?.unwrap_or_default())
}

async fn set(call: &Call, node: NodeName, instance: Option<InstanceId>, enable: bool) -> HandlerResult {
    let maintenance = Maintenance { node, instance };
    let cx = call.context(Consistency::Linearizable);
    if enable {
        maintenance.begin(call.registry(), &cx, call.params.text("reason"), "").await?;
    } else {
        maintenance.end(call.registry(), &cx, call.node_scope()).await?;
    }
    Ok(Reply::empty(StatusCode::OK))
}
