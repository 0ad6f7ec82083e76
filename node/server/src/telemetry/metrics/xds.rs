//! Metrics of the xDS server.

use std::time::Duration;

use prometheus_client::metrics::{counter::Counter, histogram::Histogram};
use spine_xds::{Observer, ResourceType};

use super::{
    Position,
    labelled::{Label, Labelled},
    registration::RegisteredMetrics,
    request_histogram,
};

#[derive(Debug)]
pub(super) struct XdsMetrics {
    streams: Position,
    builds: Counter,
    resources: Labelled<Counter, 1>,
    bytes: Labelled<Counter, 1>,
    ack_time: Labelled<Histogram, 1>,
    rejections: Labelled<Counter, 1>,
}

impl XdsMetrics {
    pub(super) fn new() -> Self {
        let metrics = Self {
            streams: Position::default(),
            builds: Counter::default(),
            resources: Labelled::default(),
            bytes: Labelled::default(),
            ack_time: Labelled::new(request_histogram),
            rejections: Labelled::default(),
        };
        // A series must be there with 0, or Prometheus doesn't see its first increase.
        for kind in ResourceType::ALL {
            metrics.sent(kind, 0, 0);
            metrics.ack_time.get(label(kind));
            metrics.rejections.get(label(kind));
        }
        metrics
    }

    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_xds_streams", &self.streams);
        all.add("spine_xds_builds_total", &self.builds);
        all.add("spine_xds_sent_resources_total", &self.resources);
        all.add("spine_xds_sent_bytes_total", &self.bytes);
        all.add("spine_xds_ack_duration_seconds", &self.ack_time);
        all.add("spine_xds_rejections_total", &self.rejections);
    }
}

impl Observer for XdsMetrics {
    fn streams(&self, open: usize) {
        self.streams.set(open as u64);
    }

    fn built(&self) {
        self.builds.inc();
    }

    fn sent(&self, kind: ResourceType, resources: usize, bytes: usize) {
        self.resources.get(label(kind)).inc_by(resources as u64);
        self.bytes.get(label(kind)).inc_by(bytes as u64);
    }

    fn acknowledged(&self, kind: ResourceType, took: Duration) {
        self.ack_time.get(label(kind)).observe(took.as_secs_f64());
    }

    fn rejected(&self, kind: ResourceType) {
        self.rejections.get(label(kind)).inc();
    }
}

fn label(kind: ResourceType) -> [Label; 1] {
    [("type", kind.as_str())]
}
