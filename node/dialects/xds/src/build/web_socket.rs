//! Clusters and routes of their own for `WebSocket`s.
//!
//! A service closes the connection first at the normal end of a `WebSocket`, and Envoy counts that as a failed connection
//! (envoyproxy/envoy#24690). Three such ends would eject a healthy instance for all requests. So each cluster of HTTP has
//! a twin that ejects nobody. Retries still lead past an instance that is down.

use super::common::{header_present, with_part};
use crate::envoy::{Cluster, Route};

pub(super) fn cluster(plain: &Cluster) -> Cluster {
    Cluster { name: name(&plain.name), outlier_detection: None, ..plain.clone() }
}

/// Route for the `WebSocket`s among the requests of another route, before which it must stand.
pub(super) fn route(plain: &Route) -> Route {
    let mut route = plain.clone();
    // The offers of other upgrades have been removed.
    route.r#match.get_or_insert_default().headers.push(header_present("upgrade"));
    if let Some(action) = &mut route.route {
        let shares = action.weighted_clusters.iter_mut().flat_map(|all| &mut all.clusters);
        for cluster in shares.map(|share| &mut share.name).chain(&mut action.cluster) {
            *cluster = name(cluster);
        }
    }
    route
}

/// True if only `WebSocket`s take a route.
pub(super) fn is_route(route: &Route) -> bool {
    route.r#match.as_ref().is_some_and(|condition| condition.headers.contains(&header_present("upgrade")))
}

fn name(plain: &str) -> String {
    with_part(plain, '+', "websocket")
}
