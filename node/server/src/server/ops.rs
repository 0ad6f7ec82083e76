//! HTTP endpoints for operators: liveness, readiness and metrics.

use std::{path::PathBuf, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use futures::{FutureExt, future::BoxFuture};
use spine_consul::{HostQuestion, ServerTokens, SubsetFilter};
use spine_core::{Endpoint, WallTime};
use spine_registry::{NodeStatus, Registry, overview::Upkeep};
use spine_replica::{
    condition::PeerStatus,
    world::{clock::Clock, rng::Rng},
};
use tokio::sync::watch;

use super::{bootstrap_reset, dns, upkeep::UpkeepSchedule};
use crate::{control::ProcessControl, machine::Disk, telemetry::metrics::Metrics};

/// Handles to the parts of a running server, for its dialects and for the endpoints of this module.
#[derive(Clone)]
pub(super) struct ServerHandles {
    pub(super) registry: Arc<dyn Registry>,
    pub(super) condition: Arc<PeerStatus>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) rng: Arc<dyn Rng>,
    pub(super) data_dir: PathBuf,
    pub(super) process: Arc<ProcessControl>,
    pub(super) dns: Arc<dns::Parts>,
    pub(super) tokens: watch::Sender<ServerTokens>,
    pub(super) listeners: spine_consul::Listeners,
    pub(super) upkeep: UpkeepSchedule,
    pub(super) has_peer_port: bool,
}

impl ServerHandles {
    /// Traces the requests of a router, if this server sends traces.
    pub(super) fn traced(&self, router: Router) -> Router {
        match self.metrics.tracer.clone() {
            Some(tracer) => tracer.around(router),
            None => router,
        }
    }

    /// Router for `/livez`, `/readyz` and `/metrics`.
    pub(super) fn router(&self) -> Router {
        Router::new()
            .route("/livez", get(|| async { "alive\n" }))
            .route("/readyz", get(readyz))
            .route("/metrics", get(metrics))
            .with_state(self.clone())
    }

    pub(super) fn metrics_text(&self) -> String {
        let hub = self.registry.hub();
        self.metrics.observe_registry(&*self.registry);
        self.metrics.observe_findings(&*self.registry, &self.upkeep.read(&self.metrics));
        self.metrics.text(&self.registry.status(), hub.waiting())
    }
}

impl spine_ui::Host for ServerHandles {
    fn disk_space(&self) -> Option<(u64, u64)> {
        let disk = Disk::of(&self.data_dir).ok()?;
        Some((disk.available_bytes, disk.total_bytes))
    }

    fn upkeep(&self) -> Option<Upkeep> {
        Some(self.upkeep.read(&self.metrics))
    }

    fn has_peer_port(&self) -> bool {
        self.has_peer_port
    }

    fn matches_any(&self, filter: &str, datacenter: &str, endpoints: &[&Endpoint]) -> Option<bool> {
        let filter = SubsetFilter::compile(filter).ok()?;
        Some(endpoints.iter().any(|endpoint| filter.matches(endpoint, datacenter)))
    }
}

/// The Consul dialect's access to the metrics, the wall clock and random numbers.
impl spine_consul::Host for ServerHandles {
    fn metrics(&self) -> String {
        self.metrics_text()
    }

    fn metric_values(&self) -> Vec<spine_consul::Metric> {
        let hub = self.registry.hub();
        self.metrics.observe_registry(&*self.registry);
        self.metrics.values(&self.registry.status(), hub.waiting())
    }

    fn wall(&self) -> WallTime {
        self.clock.wall()
    }

    fn random_bits(&self) -> u128 {
        self.rng.wide_bits()
    }

    fn bootstrap_reset(&self) -> Option<u64> {
        bootstrap_reset::read(&self.data_dir)
    }

    fn process(&self) -> Option<Arc<dyn spine_consul::Process>> {
        Some(self.process.clone())
    }

    fn listeners(&self) -> spine_consul::Listeners {
        self.listeners
    }

    fn use_tokens(&self, tokens: &ServerTokens) {
        self.dns.use_tokens(tokens);
        self.tokens.send_replace(tokens.clone());
    }

    fn answer_dns(&self, question: HostQuestion) -> Option<BoxFuture<'static, Option<Vec<u8>>>> {
        Some(self.dns.clone().answer_host(question).boxed())
    }

    fn dns_profile(&self) -> Option<spine_consul::host::DnsProfile> {
        self.dns.profile()
    }

    fn bootstrap_was_reset(&self) {
        bootstrap_reset::remove(&self.data_dir);
    }
}

async fn readyz(State(handles): State<ServerHandles>) -> Response {
    let status = handles.registry.status();
    if status.ready {
        return "ready\n".into_response();
    }
    let reason = handles.condition.obstacle().unwrap_or_else(|| missing(&status));
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")).into_response()
}

/// Reason why a node is not ready.
pub(super) fn missing(status: &NodeStatus) -> String {
    match &status.leader {
        None => "no leader is known".to_owned(),
        Some(leader) => {
            format!(
                "the leader is {leader}; {} of {} committed entries are applied",
                status.applied, status.committed
            )
        }
    }
}

async fn metrics(State(handles): State<ServerHandles>) -> Response {
    metrics_response(handles.metrics_text())
}

pub(super) fn metrics_response(text: String) -> Response {
    let media_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, media_type)], text).into_response()
}
