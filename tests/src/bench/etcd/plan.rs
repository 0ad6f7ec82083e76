//! Sizes of the benchmark.

use std::time::Duration;

use super::parts::Part;

/// Size of the loads, and number of pairs.
pub(super) struct Plan {
    pub(super) name: &'static str,
    /// False if the run only checks for errors. Then no side waits for the other one to be idle.
    pub(super) is_measurement: bool,
    /// Parts that are measured in the production column as well.
    pub(super) in_production: &'static [Part],
    /// Pairs of short turns, on clusters that stay up.
    pub(super) pairs: usize,
    /// Pairs of the parts that need new clusters for each turn.
    pub(super) long_pairs: usize,
    pub(super) failover_pairs: usize,
    /// Measured time of a short turn. A quarter as much comes before it, to warm up.
    pub(super) turn: Duration,
    /// Divisor of the numbers of clients, connections and watchers.
    client_divisor: usize,
    /// Puts to a watched key in one turn.
    pub(super) watched_puts: usize,
    /// Keys with a watcher each.
    pub(super) watched_keys: usize,
    pub(super) keys: usize,
    pub(super) instances: usize,
    pub(super) many_leases: usize,
    pub(super) expiring_leases: usize,
    /// Time for which leases are kept alive in each phase.
    pub(super) kept_alive: Duration,
}

impl Plan {
    /// The sizes for which the targets are set.
    pub(super) const WHOLE: Self = Self {
        name: "whole",
        is_measurement: true,
        in_production: &[
            Part::Puts,
            Part::Ranges,
            Part::Txns,
            Part::Watches,
            Part::IdleWatchers,
            Part::Leases,
            Part::Instances,
            Part::Keys,
            Part::Failover,
        ],
        pairs: 11,
        long_pairs: 5,
        failover_pairs: 10,
        turn: Duration::from_secs(1),
        client_divisor: 1,
        watched_puts: 200,
        watched_keys: 10_000,
        keys: 1_000_000,
        instances: 10_000,
        many_leases: 200_000,
        expiring_leases: 50_000,
        kept_alive: Duration::from_secs(20),
    };
    /// At most ten minutes: shorter turns, and a single, smaller pair of the long parts.
    pub(super) const QUICK: Self = Self {
        name: "quick",
        in_production: &[Part::Puts],
        pairs: 5,
        long_pairs: 1,
        failover_pairs: 2,
        turn: Duration::from_millis(400),
        watched_puts: 50,
        keys: 100_000,
        many_leases: 20_000,
        expiring_leases: 3_000,
        kept_alive: Duration::from_secs(5),
        ..Self::WHOLE
    };
    /// Checks on the debug build that everything works. Gives no usable figures.
    pub(super) const SMOKE: Self = Self {
        name: "smoke",
        is_measurement: false,
        pairs: 1,
        failover_pairs: 1,
        turn: Duration::from_millis(40),
        client_divisor: 50,
        watched_puts: 5,
        watched_keys: 10,
        keys: 40,
        instances: 10,
        many_leases: 20,
        expiring_leases: 8,
        kept_alive: Duration::from_millis(200),
        ..Self::QUICK
    };

    /// Number of clients that stand for `nominal` ones at this size.
    pub(super) fn clients(&self, nominal: usize) -> usize {
        nominal.div_ceil(self.client_divisor)
    }
}
