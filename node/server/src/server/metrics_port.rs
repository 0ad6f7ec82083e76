//! Port for metrics and health alone. It has no TLS and asks for no credential, so it shows only what the
//! other ports show to everybody in every mode: numbers and the server's condition, but no key or service.

use axum::{Router, extract::Request, routing::get};
use spine_etcd::EtcdService;

use super::ops::{ServerHandles, metrics_response};

/// Last line of a page of metrics.
const END: &str = "# EOF\n";
/// Start of each metric on such a page.
const HELP: &str = "# HELP ";

/// Router of the port. The checks of health are those of etcd's API, for which kubeadm's probes are written.
/// The metrics under etcd's names are shown only by a server with a port for that API.
pub(super) fn router(handles: ServerHandles, etcd: EtcdService, has_etcd_port: bool) -> Router {
    let measured = has_etcd_port.then(|| etcd.clone());
    let metrics = async move || {
        let own = handles.metrics_text();
        metrics_response(match &measured {
            Some(etcd) => joined(&own, &etcd.metrics()),
            None => own,
        })
    };
    Router::new()
        .route("/metrics", get(metrics))
        .fallback(async move |request: Request| etcd.answer_probe(request.into_parts().0).await)
}

/// One page with the metrics of two. Both have those of the process, and a name may occur only once.
fn joined(first: &str, second: &str) -> String {
    let mut page = first.trim_end_matches(END).to_owned();
    for metric in second.trim_end_matches(END).split(HELP).skip(1) {
        let name = metric.split(' ').next().unwrap_or_default();
        if !first.contains(&format!("{HELP}{name} ")) {
            page.extend([HELP, metric]);
        }
    }
    page + END
}
