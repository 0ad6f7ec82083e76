//! Replacement of the crate `base2histogram` that keeps no samples.
//!
//! openraft records the sizes of its batches in histograms. Only its feature `runtime-stats` can read them,
//! and Spine doesn't use that. The original crate builds lookup tables of 26 MiB when the first histogram is
//! created. This one has the items that openraft names without that feature. With the feature, openraft
//! doesn't compile, so nobody reads empty statistics. `node/decisions/0002-pins.md` says when it ends.

use std::{fmt, marker::PhantomData};

/// Histogram that discards its samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards several samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Statistics of no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Number of samples, and their percentiles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// Chart of histograms, which stays empty.
#[derive(Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart.
    pub fn new() -> Self {
        Self
    }

    /// Discards a histogram.
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
