//! Priority of a request, from the table of routes of the dialect that will answer it.

use http::Request;
use spine_consul::host::FOLLOW;
use spine_registry::route::Priority;

/// Priority of a request to an HTTP port.
pub fn of_http<B>(request: &Request<B>) -> Priority {
    let path = request.uri().path();
    // Only agents follow the feed on an HTTP port. It takes the place of their beats.
    if path == spine_native::feed::FOLLOW {
        return Priority::HostQuery;
    }
    match spine_consul::classify(request.method(), path).class.priority {
        Priority::Ordinary => of_other_path(path),
        // This header turns the list of servers into a stream.
        Priority::HostCall if request.method().is_safe() && request.headers().contains_key(FOLLOW) => {
            Priority::HostQuery
        }
        declared => declared,
    }
}

/// Priority of a request to a gRPC port.
pub(super) fn of_grpc<B>(request: &Request<B>) -> Priority {
    spine_native::classify(request.uri().path()).priority
}

/// Priority of a request to etcd's port.
pub(super) fn of_etcd<B>(request: &Request<B>) -> Priority {
    let path = request.uri().path();
    spine_etcd::priority(path).unwrap_or_else(|| of_other_path(path))
}

fn of_other_path(path: &str) -> Priority {
    if is_monitoring(path) { Priority::Vital } else { Priority::Ordinary }
}

/// True for the paths that monitoring asks, and for etcd's single checks below them.
pub(super) fn is_monitoring(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("health" | "livez" | "readyz" | "metrics"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_has_priority_at_each_of_its_paths() {
        let post = |path: &str| Request::post(path).body(()).unwrap();
        for prefix in ["v3", "v3beta", "v3alpha"] {
            assert_eq!(of_etcd(&post(&format!("/{prefix}/lease/keepalive"))), Priority::Vital, "{prefix}");
        }
        assert_eq!(of_etcd(&post("/etcdserverpb.Lease/LeaseKeepAlive")), Priority::Vital);
        assert_eq!(of_grpc(&post("/spine.v1.Lease/Renew")), Priority::Vital);
        assert_eq!(of_http(&post("/v1/agent/service/register")), Priority::Vital);
    }

    #[test]
    fn a_path_that_only_begins_like_a_renewal_has_none() {
        let get = |path: &str| Request::get(path).body(()).unwrap();
        for path in ["/v1/agent/service/registered", "/healthy", "/spine.v1.Lease/Renew"] {
            assert_eq!(of_http(&get(path)), Priority::Ordinary, "{path}");
        }
    }
}
