//! Metrics of the links to other clusters.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder},
    metrics::MetricType,
};
use spine_consul::MetricValue;
use spine_core::link::Link;
use spine_registry::{Registry, link::LinkHealth};

use super::{RegisteredMetrics, registration::ReadMetric};

#[derive(Debug)]
pub(super) struct LinkMetrics {
    age: GaugeByName,
    readable: GaugeByName,
    instances: GaugeByName,
}

impl Default for LinkMetrics {
    fn default() -> Self {
        let gauge = || GaugeByName::new("link");
        Self { age: gauge(), readable: gauge(), instances: gauge() }
    }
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
        let set = |gauge: &GaugeByName, value: &dyn Fn(&Link) -> f64| {
            gauge.set(state.links().all().map(|link| (link.name.to_string(), value(link))).collect());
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

/// Values by one label. All are replaced at once, so a removed link leaves no series behind.
#[derive(Clone, Debug)]
pub(super) struct GaugeByName {
    label: &'static str,
    values: Arc<Mutex<Vec<(String, f64)>>>,
}

impl GaugeByName {
    pub(super) fn new(label: &'static str) -> Self {
        Self { label, values: Arc::default() }
    }

    pub(super) fn set(&self, values: Vec<(String, f64)>) {
        *self.values.lock() = values;
    }

    pub(super) fn set_unknown(&self) {
        self.values.lock().iter_mut().for_each(|(_, value)| *value = f64::NAN);
    }
}

impl EncodeMetric for GaugeByName {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.values.lock().iter().try_for_each(|(name, value)| {
            encoder.encode_family(&[(self.label, name.as_str())])?.encode_gauge(value)
        })
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }

    fn is_empty(&self) -> bool {
        self.values.lock().is_empty()
    }
}

/// Consul's JSON has only labels that are known when the server is built.
impl ReadMetric for GaugeByName {
    fn read(&self, _: &mut dyn FnMut(BTreeMap<&'static str, &'static str>, MetricValue)) {}
}
