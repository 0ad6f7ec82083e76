//! Metrics with labels.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::RwLock;
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder},
    metrics::{MetricType, TypedMetric},
};

/// Name and value of a label.
pub(super) type Label = (&'static str, &'static str);

/// One metric for each combination of `N` labels that has occurred. Clones share them. Unlike the library's
/// `Family`, it can list them.
#[derive(Debug)]
pub(super) struct Labelled<M, const N: usize> {
    metrics: Arc<RwLock<BTreeMap<[Label; N], M>>>,
    create: fn() -> M,
}

impl<M, const N: usize> Clone for Labelled<M, N> {
    fn clone(&self) -> Self {
        Self { metrics: self.metrics.clone(), create: self.create }
    }
}

impl<M: Default, const N: usize> Default for Labelled<M, N> {
    fn default() -> Self {
        Self::new(M::default)
    }
}

impl<M, const N: usize> Labelled<M, N> {
    /// Creates an empty list, whose metrics are created with `create`.
    pub(super) fn new(create: fn() -> M) -> Self {
        Self { metrics: Arc::default(), create }
    }
}

impl<M: Clone, const N: usize> Labelled<M, N> {
    /// Returns the metric with these labels, and creates it if there is none.
    pub(super) fn get(&self, labels: [Label; N]) -> M {
        if let Some(metric) = self.metrics.read().get(&labels) {
            return metric.clone();
        }
        let mut metrics = self.metrics.write();
        metrics.entry(labels).or_insert_with(self.create).clone()
    }

    /// Returns all metrics with their labels.
    pub(super) fn all(&self) -> Vec<([Label; N], M)> {
        let metrics = self.metrics.read();
        metrics.iter().map(|(labels, metric)| (*labels, metric.clone())).collect()
    }
}

impl<M: EncodeMetric + TypedMetric, const N: usize> EncodeMetric for Labelled<M, N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (labels, metric) in &*self.metrics.read() {
            metric.encode(encoder.encode_family(labels)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        self.metrics.read().is_empty()
    }
}
