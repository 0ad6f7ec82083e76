//! Duration and latencies of a load.

use std::time::Duration;

/// Duration and latencies of a load.
pub(crate) struct Figures {
    pub(crate) seconds: f64,
    /// Latency of each call, in ascending order.
    latencies: Vec<Duration>,
}

impl Figures {
    pub(crate) fn new(seconds: f64, mut latencies: Vec<Duration>) -> Self {
        latencies.sort_unstable();
        Self { seconds, latencies }
    }

    #[expect(clippy::cast_precision_loss, reason = "far below 2^52 calls")]
    pub(crate) fn count(&self) -> f64 {
        self.latencies.len() as f64
    }

    pub(crate) fn rate(&self) -> f64 {
        self.count() / self.seconds
    }

    pub(crate) fn percentile_ms(&self, percent: usize) -> f64 {
        let place = (self.latencies.len() * percent / 100).min(self.latencies.len().saturating_sub(1));
        self.latencies.get(place).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}
