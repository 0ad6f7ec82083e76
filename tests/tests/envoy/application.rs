//! HTTP service behind a sidecar.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{Json, Router, extract::Request, http::StatusCode};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    runtime::{self, Runtime},
};

/// Running service. Dropping it closes its port and its connections.
pub(crate) struct Application {
    pub address: SocketAddr,
    fails: Arc<AtomicBool>,
    _runtime: Runtime,
}

impl Application {
    /// Starts a service that answers with its name, and with the path and the headers of the request.
    pub(crate) fn echo(name: &'static str) -> Self {
        let fails = Arc::<AtomicBool>::default();
        let shared = fails.clone();
        let answer = async move |request: Request| {
            let headers =
                request.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
            let status =
                if shared.load(Ordering::Relaxed) { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            (
                status,
                Json(
                    json!({"name": name, "path": request.uri().to_string(), "headers": headers.collect::<Value>()}),
                ),
            )
        };
        Self { fails, ..Self::serve(Router::new().fallback(answer)) }
    }

    pub(crate) fn serve(router: Router) -> Self {
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let address = spine_tests::spine_process::free_address();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        runtime.spawn(axum::serve(listener, router).into_future());
        Self { address, fails: Arc::default(), _runtime: runtime }
    }

    pub(crate) fn set_failing(&self, fails: bool) {
        self.fails.store(fails, Ordering::Relaxed);
    }
}
