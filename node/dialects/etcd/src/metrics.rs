//! Metrics under the names that etcd's dashboards and alerts query. The [`Host`](crate::Host) adds those of
//! the node.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::response::{IntoResponse, Response};
use prometheus_client::{
    metrics::{
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use spine_core::Dialect;
use spine_registry::{Context, Read, Role};
use tonic::Code;

use crate::{
    call::Api,
    methods::{METHODS, MethodId, Shape},
    status,
};

/// Number of gRPC's status codes.
const CODES: usize = 17;

type Labelled<M> = Family<Vec<(&'static str, String)>, M>;

/// Counters of the API.
#[derive(Default)]
pub(crate) struct Counters {
    calls: CallCounters,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) renewals: Counter,
    pub(crate) events: Counter,
    pub(crate) healthy: Counter,
    pub(crate) unhealthy: Counter,
    pub(crate) watchers: Gauge,
    pub(crate) slow_watchers: Gauge,
    pub(crate) pending_events: Gauge,
}

/// Calls of each method, in the order of [`METHODS`].
struct CallCounters(Vec<MethodCounters>);

#[derive(Default)]
struct MethodCounters {
    started: AtomicU64,
    handled: [AtomicU64; CODES],
}

impl Default for CallCounters {
    fn default() -> Self {
        Self(METHODS.iter().map(|_| MethodCounters::default()).collect())
    }
}

impl Counters {
    pub(crate) fn started(&self, method: MethodId) {
        self.calls.0[method.0].started.fetch_add(1, Relaxed);
    }

    pub(crate) fn handled(&self, method: MethodId, code: Code) {
        self.calls.0[method.0].handled[code as usize].fetch_add(1, Relaxed);
    }

    fn succeeded(&self, name: &str) -> u64 {
        let method = MethodId::find(|method| method.names().1 == name).expect("it is in the table");
        self.calls.0[method.0].handled[Code::Ok as usize].load(Relaxed)
    }

    /// Registers the counters. The library appends `_total` to their names.
    fn register(&self, registry: &mut Registry) {
        #[rustfmt::skip]
        let counters = [
            ("etcd_mvcc_put", "Puts through this server", self.succeeded("Put")),
            ("etcd_mvcc_delete", "Deletions through this server", self.succeeded("DeleteRange")),
            ("etcd_mvcc_txn", "Transactions through this server", self.succeeded("Txn")),
            ("etcd_mvcc_range", "Reads from this server", self.succeeded("Range") + self.succeeded("RangeStream")),
            ("etcd_debugging_lease_granted", "Leases granted through this server", self.succeeded("LeaseGrant")),
            ("etcd_debugging_lease_revoked", "Leases revoked through this server", self.succeeded("LeaseRevoke")),
            ("etcd_debugging_lease_renewed", "Renewals through this server", self.renewals.get()),
            ("etcd_debugging_mvcc_events", "Events sent to watchers", self.events.get()),
            ("etcd_network_client_grpc_received_bytes", "Bytes of requests", self.received_bytes.get()),
            ("etcd_network_client_grpc_sent_bytes", "Bytes of responses", self.sent_bytes.get()),
        ];
        for (name, help, value) in counters {
            registry.register(name, help, ConstCounter::new(value));
        }
        let started = Labelled::<Counter>::default();
        let handled = Labelled::<Counter>::default();
        for (method, counters) in METHODS.iter().zip(&self.calls.0) {
            let (service, name) = method.names();
            let kind = match method.shape {
                Shape::Unary => "unary",
                Shape::ServerStream => "server_stream",
                Shape::Bidirectional => "bidi_stream",
            };
            let labels = vec![
                ("grpc_method", name.into()),
                ("grpc_service", service.into()),
                ("grpc_type", kind.into()),
            ];
            started.get_or_create(&labels).inc_by(counters.started.load(Relaxed));
            for (count, code) in counters.handled.iter().zip(0..) {
                let labels = [vec![("grpc_code", status::code_name(code.into()))], labels.clone()].concat();
                handled.get_or_create(&labels).inc_by(count.load(Relaxed));
            }
        }
        registry.register("grpc_server_started", "Calls that have begun", started);
        registry.register("grpc_server_handled", "Calls that have ended", handled);
    }
}

pub(crate) fn response(api: &Api) -> Response {
    let media_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(http::header::CONTENT_TYPE, media_type)], text(api)).into_response()
}

pub(crate) fn text(api: &Api) -> String {
    let mut registry = Registry::default();
    api.counters.register(&mut registry);
    register_gauges(api, &mut registry);
    api.host.register_metrics(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes every text");
    text
}

fn register_gauges(api: &Api, registry: &mut Registry) {
    let node = api.registry.status();
    let store = api.store();
    let counters = &api.counters;
    let revision = api.registry.newest_view(&Context::new(Dialect::Internal)).revision();
    let now = |gauge: &Gauge| gauge.get().cast_unsigned();
    #[rustfmt::skip]
    let gauges = [
        ("etcd_server_has_leader", "1 while a leader is known", node.leader.is_some().into()),
        ("etcd_server_is_leader", "1 while this server leads", (node.role == Role::Leader).into()),
        ("etcd_server_is_learner", "1 while this server has no vote", (node.role == Role::Learner).into()),
        ("etcd_server_proposals_committed_total", "Commit index", node.committed),
        ("etcd_server_proposals_applied_total", "Applied index", node.applied),
        ("etcd_server_proposals_pending", "Log entries that aren't applied yet", node.last_log - node.applied),
        ("etcd_server_quota_backend_bytes", "Quota of the state", node.state_quota),
        ("etcd_server_health_success", "Passed requests for /health", counters.healthy.get()),
        ("etcd_server_health_failures", "Failed requests for /health", counters.unhealthy.get()),
        ("etcd_mvcc_db_total_size_in_bytes", "Size of the state", node.state_bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the state", node.state_bytes),
        ("etcd_debugging_mvcc_keys_total", "Keys", store.keys as u64),
        ("etcd_debugging_mvcc_current_revision", "Revision of the store", revision.0),
        ("etcd_debugging_mvcc_compact_revision", "Oldest readable revision", store.compacted.0),
        ("etcd_debugging_mvcc_watcher_total", "Watchers", now(&counters.watchers)),
        ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that read the history", now(&counters.slow_watchers)),
        ("etcd_debugging_mvcc_pending_events_total", "Changes that are being sent", now(&counters.pending_events)),
    ];
    for (name, help, value) in gauges {
        registry.register(name, help, ConstGauge::new(u64::cast_signed(value)));
    }
    let version = api.settings.version;
    for (name, label, value) in [
        ("etcd_server_id", "server_id", format!("{:x}", api.member_id())),
        ("etcd_server_version", "server_version", version.to_string()),
        ("etcd_cluster_version", "cluster_version", version.without_patch()),
    ] {
        let gauge = Labelled::<Gauge>::default();
        gauge.get_or_create(&vec![(label, value)]).set(1);
        registry.register(name, "Always 1; the value is in the label", gauge);
    }
}
