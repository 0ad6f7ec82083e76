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
        percentile(&self.latencies, percent * 10).map_or(f64::NAN, millis)
    }
}

/// Smallest of the ascending values that this many of a thousand don't exceed.
pub(crate) fn percentile<T: Copy>(ascending: &[T], per_mille: usize) -> Option<T> {
    let rank = (ascending.len() * per_mille).div_ceil(1000);
    ascending.get(rank.saturating_sub(1)).copied()
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
