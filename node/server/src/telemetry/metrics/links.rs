//! Metrics of the links to other clusters.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder},
    metrics::MetricType,
};
use spine_consul::MetricValue;
use spine_core::link::Link;
use spine_registry::{Registry, internal::link::LinkHealth};

use super::{RegisteredMetrics, registration::ReadMetric};

#[derive(Debug, Default)]
pub(super) struct LinkMetrics {
    age: GaugeByLink,
    readable: GaugeByLink,
    instances: GaugeByLink,
}

impl LinkMetrics {
    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_link_age_seconds", &self.age);
        all.add("spine_link_readable", &self.readable);
        all.add("spine_link_instances", &self.instances);
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus has no other numbers")]
    pub(super) fn observe(&self, registry: &dyn Registry) {
        let (state, now) = (registry.hub().newest(), registry.access().wall());
        let set = |gauge: &GaugeByLink, value: &dyn Fn(&Link) -> f64| {
            *gauge.0.lock() = state.links().all().map(|link| (link.name.to_string(), value(link))).collect();
        };
        set(&self.age, &|link| {
            LinkHealth::of(link, &registry.status(), now)
                .age
                .map_or(f64::NAN, |age| age.duration().as_secs_f64())
        });
        set(&self.readable, &|link| u8::from(link.is_complete).into());
        set(&self.instances, &|link| state.links().copy(&link.name).len() as f64);
    }
}

/// Values by the name of a link. All are replaced at once, so a removed link leaves no series behind.
#[derive(Clone, Debug, Default)]
struct GaugeByLink(Arc<Mutex<Vec<(String, f64)>>>);

impl EncodeMetric for GaugeByLink {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.lock().iter().try_for_each(|(link, value)| {
            encoder.encode_family(&[("link", link.as_str())])?.encode_gauge(value)
        })
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Consul's JSON has only labels that are known when the server is built.
impl ReadMetric for GaugeByLink {
    fn read(&self, _: &mut dyn FnMut(BTreeMap<&'static str, &'static str>, MetricValue)) {}
}
