//! Listeners of a gRPC client without a proxy. It has one for each target that it calls, such as
//! `xds:///api`.

use super::{listener, upstream::Upstream};
use crate::{
    envoy::{ApiListener, Listener, Packed},
    resource::{Resource, Snapshot},
};

/// Adds the listener that the client has asked for under `name`, and its routes.
pub(crate) fn add_listener(snapshot: &mut Snapshot, name: &str, upstream: &Upstream) {
    let routes = &upstream.route_resource;
    let manager = listener::http(&routes.name, &routes.name, Vec::new());
    let listener = Listener {
        name: name.into(),
        api_listener: Some(ApiListener { api_listener: Some(manager.pack()) }),
        ..Default::default()
    };
    snapshot.add(Resource::new(name, &listener));
    snapshot.add(routes.clone());
}
