//! Registry with the nodes, services and prepared queries of the golden scripts of DNS.

use std::sync::{Arc, LazyLock};

use axum::{body::Body, extract::Request};
use serde_json::json;
use spine_core::NodeName;
use spine_registry::local::Local;
use tower::ServiceExt;

use crate::{consul, seeds};

/// The registry. It also has the service `many`, whose instances fit into no datagram.
pub(crate) static REGISTRY: LazyLock<Arc<Local>> = LazyLock::new(|| {
    let registry = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
    let router = spine_consul::router(registry.clone(), consul::settings());
    let send = async |method: &str, path: &str, body: String| {
        let request = Request::builder().method(method).uri(path).body(Body::from(body)).unwrap();
        assert!(router.clone().oneshot(request).await.unwrap().status().is_success(), "{path}");
    };
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        for line in seeds::text("node/dialects/dns/tests/scripts", "").lines() {
            for (method, path) in [("PUT", "/v1/catalog/register"), ("POST", "/v1/query")] {
                if let Some(body) = line.strip_prefix(&format!("{method} \"{path}\" ")) {
                    send(method, path, body.trim_matches('\'').to_owned()).await;
                }
            }
        }
        for number in 0..40 {
            let node = format!("{}-{number}", "long".repeat(14));
            let body =
                json!({"Node": node, "Address": format!("fd00::{number}"), "Service": {"Service": "many"}});
            send("PUT", "/v1/catalog/register", body.to_string()).await;
        }
    });
    registry
});
