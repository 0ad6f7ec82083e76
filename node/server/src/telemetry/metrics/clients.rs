//! Metrics of the clients that cause the most work. They have no names, because anybody may read them.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::gauge::Gauge;
use spine_registry::{fair::Workload, limits::BUSY_CLIENTS_SHOWN_MAX};

use super::{Labelled, RegisteredMetrics};

const RANKS: [&str; BUSY_CLIENTS_SHOWN_MAX] = ["1", "2", "3", "4", "5"];

#[derive(Debug, Default)]
pub(super) struct ClientMetrics {
    shares: Labelled<Gauge<f64, AtomicU64>, 1>,
}

impl ClientMetrics {
    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_busiest_client_work_ratio", &self.shares);
        self.observe(&Workload::default());
    }

    pub(super) fn observe(&self, workload: &Workload) {
        let mut busiest = workload.busiest().into_iter();
        for rank in RANKS {
            self.shares.get([("rank", rank)]).set(busiest.next().map_or(0.0, |busy| busy.share));
        }
    }
}
