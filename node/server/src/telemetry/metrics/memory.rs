//! Metrics of a server's memory.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::gauge::Gauge;
use spine_registry::{Registry, memory::Use};

use super::{Labelled, Position, RegisteredMetrics};

#[derive(Debug, Default)]
pub(super) struct MemoryMetrics {
    limit: Position,
    state: Position,
    past: Position,
    fitting: Position,
    capacity: Gauge<f64, AtomicU64>,
    used: Labelled<Position, 1>,
}

impl MemoryMetrics {
    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_memory_limit_bytes", &self.limit);
        all.add("spine_memory_used_bytes", &self.used);
        all.add("spine_state_memory_bytes", &self.state);
        all.add("spine_state_past_memory_bytes", &self.past);
        all.add("spine_state_fitting_bytes", &self.fitting);
        all.add("spine_state_capacity_bytes", &self.capacity);
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus has no other numbers")]
    pub(super) fn observe(&self, registry: &dyn Registry) {
        let (budget, state) = (registry.hub().memory(), registry.hub().newest().memory());
        self.limit.set(budget.limit().0);
        self.state.set(state.live);
        self.past.set(state.past);
        self.fitting.set(budget.limit().state_capacity());
        self.capacity.set(registry.state_capacity().map_or(f64::NAN, |bytes| bytes as f64));
        for purpose in Use::ALL {
            self.used.get([("use", purpose.name())]).set(budget.used(purpose));
        }
    }
}
