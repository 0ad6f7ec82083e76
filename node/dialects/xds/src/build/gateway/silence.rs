//! Limit on the silence of requests at a gateway. Forgotten requests of strangers would otherwise use up its
//! connections to a service. Streams may be silent for any time, as inside the mesh.

use std::time::Duration;

use crate::{
    build::{
        common::{duration, millis},
        upstream::Upstream,
        web_socket,
    },
    envoy::{HeaderMatcher, Route, StringMatcher},
};

/// Silence after which a request ends, unless its route has an `IdleTimeout`.
const SILENCE_MAX: Duration = Duration::from_mins(5);

/// Headers that mark the request for a stream, each with a part of its value.
const EVENT_STREAM: (&str, &str) = ("accept", "text/event-stream");
const GRPC: (&str, &str) = ("content-type", "application/grpc");

/// Routes of a service with the limit. Before each limited route stand its twins for streams.
pub(super) fn limited(upstream: &Upstream) -> Vec<Route> {
    let streams: &[_] = match &*upstream.protocol {
        "grpc" => return upstream.routes.clone(),
        "http2" => &[EVENT_STREAM, GRPC],
        _ => &[EVENT_STREAM],
    };
    let mut routes = Vec::new();
    for mut route in upstream.routes.iter().cloned() {
        let has_limit = route.route.as_ref().is_none_or(|action| action.idle_timeout != Some(millis(0u64)));
        if !has_limit && !web_socket::is_route(&route) {
            routes.extend(streams.iter().map(|header| twin(&route, *header)));
            route.route.get_or_insert_default().idle_timeout = Some(duration(SILENCE_MAX));
        }
        routes.push(route);
    }
    routes
}

fn twin(plain: &Route, (name, part): (&str, &str)) -> Route {
    let value = StringMatcher { contains: Some(part.into()), ignore_case: true, ..Default::default() };
    let header = HeaderMatcher { name: name.into(), string_match: Some(value), ..Default::default() };
    let mut route = plain.clone();
    route.r#match.get_or_insert_default().headers.push(header);
    route
}
