//! Sizes of the benchmark.

use std::time::Duration;

/// Size of the loads, and number of pairs.
pub(crate) struct Plan {
    pub(crate) name: &'static str,
    /// False if the run only checks for errors. Then no side waits for the other one to be idle.
    pub(crate) is_measurement: bool,
    /// Parts that are measured in the production column as well.
    pub(crate) in_production: &'static [&'static str],
    /// Pairs of short turns, on clusters that stay up.
    pub(crate) pairs: usize,
    /// Pairs of the parts that need new clusters for each turn.
    pub(crate) long_pairs: usize,
    pub(crate) failover_pairs: usize,
    /// Measured time of a short turn. A quarter as much comes before it, to warm up.
    pub(crate) turn: Duration,
    /// Divisor of the numbers of clients, connections and watchers.
    client_divisor: usize,
    /// Puts to a watched key in one turn.
    pub(crate) watched_puts: usize,
    /// Keys with a watcher each.
    pub(crate) watched_keys: usize,
    /// Keys of a large state. A small one has a tenth of them.
    pub(crate) keys: usize,
    pub(crate) instances: usize,
    /// Services of a large catalog.
    pub(crate) services: usize,
    pub(crate) many_leases: usize,
    pub(crate) expiring_leases: usize,
    /// Time for which leases are kept alive in each phase.
    pub(crate) kept_alive: Duration,
    /// Time without requests after which servers count as at rest. Spine begins a checkpoint within 4 s of
    /// the last write, and gives free memory back every 5 s.
    pub(crate) rest: Duration,
    /// Time that servers get to give memory back after a deletion.
    pub(crate) given_back_within: Duration,
}

impl Plan {
    /// The sizes for which the targets are set.
    pub(crate) const WHOLE: Self = Self {
        name: "whole",
        is_measurement: true,
        in_production: &[
            "breadth",
            "puts",
            "ranges",
            "tool",
            "txns",
            "watches",
            "idle-watchers",
            "leases",
            "instances",
            "keys",
            "failover",
            "native",
            "queries",
            "writes",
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
        services: 2_000,
        many_leases: 200_000,
        expiring_leases: 50_000,
        kept_alive: Duration::from_secs(20),
        rest: Duration::from_secs(5),
        given_back_within: Duration::from_mins(2),
    };
    /// Shorter turns, and a single, smaller pair of the long parts.
    pub(crate) const QUICK: Self = Self {
        name: "quick",
        in_production: &["puts"],
        pairs: 5,
        long_pairs: 1,
        failover_pairs: 2,
        turn: Duration::from_millis(400),
        watched_puts: 50,
        keys: 100_000,
        services: 100,
        many_leases: 20_000,
        expiring_leases: 3_000,
        kept_alive: Duration::from_secs(5),
        given_back_within: Duration::from_secs(10),
        ..Self::WHOLE
    };
    /// Checks on the debug build that everything works. Gives no usable figures.
    pub(crate) const SMOKE: Self = Self {
        name: "smoke",
        is_measurement: false,
        pairs: 1,
        failover_pairs: 1,
        turn: Duration::from_millis(40),
        client_divisor: 50,
        watched_puts: 5,
        watched_keys: 10,
        keys: 40,
        instances: 30,
        services: 2,
        many_leases: 20,
        expiring_leases: 8,
        kept_alive: Duration::from_millis(200),
        rest: Duration::ZERO,
        given_back_within: Duration::from_millis(100),
        ..Self::QUICK
    };

    /// Number of clients that stand for `nominal` ones at this size.
    pub(crate) fn clients(&self, nominal: usize) -> usize {
        nominal.div_ceil(self.client_divisor)
    }
}
