//! Registration of the metrics under the names of the table, for the text format and for reading their
//! values.

use std::{collections::BTreeMap, fmt::Debug, sync::atomic::AtomicU64};

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge, histogram::Histogram},
    registry::{self, Registry, Unit},
};
use spine_consul::{Metric, MetricValue};

use super::{SERIES, labelled::Labelled};

/// Metrics by name.
#[derive(Debug, Default)]
pub(super) struct RegisteredMetrics {
    /// Registry of the library, which writes the text format.
    pub(super) registry: Registry,
    readers: Vec<(&'static str, Box<dyn ReadMetric>)>,
}

impl RegisteredMetrics {
    /// Registers a metric under its name in [`SERIES`].
    pub(super) fn add<M: registry::Metric + ReadMetric + Clone>(&mut self, name: &str, metric: &M) {
        let row = SERIES.iter().find(|row| row.name == name).expect("each series has its row in the table");
        // The library appends the unit and a counter's `_total`, so they are removed from the name first.
        let name = name.strip_suffix("_total").unwrap_or(name);
        let name = name.strip_suffix("_info").map_or(name, |_| row.name);
        match (name.strip_suffix("_seconds"), name.strip_suffix("_bytes")) {
            (Some(name), _) => {
                self.registry.register_with_unit(name, row.meaning, Unit::Seconds, metric.clone());
            }
            (None, Some(name)) => {
                self.registry.register_with_unit(name, row.meaning, Unit::Bytes, metric.clone());
            }
            (None, None) => self.registry.register(name, row.meaning, metric.clone()),
        }
        self.readers.push((row.name, Box::new(metric.clone())));
    }

    /// Returns the current values, in the order of registration.
    pub(super) fn values(&self) -> Vec<Metric> {
        let mut all = Vec::new();
        for (name, metric) in &self.readers {
            metric.read(&mut |labels, value| {
                all.push(Metric { name, labels, value });
            });
        }
        all
    }
}

/// Metric whose values can be read.
pub(super) trait ReadMetric: Debug + Send + Sync + 'static {
    /// Calls `add` with each value and its labels.
    fn read(&self, add: &mut dyn FnMut(BTreeMap<&'static str, &'static str>, MetricValue));
}

/// Metric with a single value.
trait SingleValue: Debug + Send + Sync + 'static {
    fn value(&self) -> MetricValue;
}

impl<M: SingleValue> ReadMetric for M {
    fn read(&self, add: &mut dyn FnMut(BTreeMap<&'static str, &'static str>, MetricValue)) {
        add(BTreeMap::new(), self.value());
    }
}

impl<M: SingleValue + Clone, const N: usize> ReadMetric for Labelled<M, N> {
    fn read(&self, add: &mut dyn FnMut(BTreeMap<&'static str, &'static str>, MetricValue)) {
        for (labels, metric) in self.all() {
            add(labels.into(), metric.value());
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "JSON has no more precise numbers")]
impl SingleValue for Gauge {
    fn value(&self) -> MetricValue {
        MetricValue::Gauge(self.get() as f64)
    }
}

#[expect(clippy::cast_precision_loss, reason = "JSON has no more precise numbers")]
impl SingleValue for Gauge<u64, AtomicU64> {
    fn value(&self) -> MetricValue {
        MetricValue::Gauge(self.get() as f64)
    }
}

impl SingleValue for Gauge<f64, AtomicU64> {
    fn value(&self) -> MetricValue {
        MetricValue::Gauge(self.get())
    }
}

#[expect(clippy::cast_precision_loss, reason = "JSON has no more precise numbers")]
impl SingleValue for Counter {
    fn value(&self) -> MetricValue {
        MetricValue::Counter(self.get() as f64)
    }
}

impl SingleValue for Counter<f64, AtomicU64> {
    fn value(&self) -> MetricValue {
        MetricValue::Counter(self.get())
    }
}

impl SingleValue for Histogram {
    fn value(&self) -> MetricValue {
        MetricValue::Distribution { count: self.count(), sum: self.sum() }
    }
}
