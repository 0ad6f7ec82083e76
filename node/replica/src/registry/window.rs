//! Limit for the commands in flight: about as many as were recently answered within a target time.
//!
//! Whatever is in flight can't be overtaken. Renewals, other clients' turns and Raft's own messages wait behind
//! it for the disks, the network and the apply loop. Commands beyond the limit wait in the
//! [intake](super::intake) instead. Pure: the caller gives the time.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits;

/// Greatest ratio of the limit to the weight that was really in flight. Buffers make a short burst look fast.
const GROWTH_MAX: u64 = 4;

/// Weight of the commands in flight, and its limit. See [`super::ask::Envelope::weight`].
#[derive(Debug)]
pub(super) struct Window {
    /// Time in which a batch should be answered.
    target: Duration,
    limit: u64,
    in_flight: u64,
}

/// Batch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flight {
    weight: u64,
    /// Weight of this batch and of those that were in flight before it.
    load: u64,
    sent_at: Instant,
}

impl Window {
    pub(super) fn new(target: Duration) -> Self {
        Self { target, limit: limits::IN_FLIGHT_BYTES_MIN, in_flight: 0 }
    }

    /// True if another batch may be sent.
    pub(super) fn is_open(&self) -> bool {
        self.in_flight < self.limit
    }

    /// Greatest weight of a batch. With two in flight, one is flushed while the other one is sent or applied.
    pub(super) fn batch_weight_max(&self) -> u64 {
        self.limit / 2
    }

    /// Notes that a batch was sent.
    pub(super) fn sent(&mut self, weight: u64, now: Instant) -> Flight {
        self.in_flight += weight;
        Flight { weight, load: self.in_flight, sent_at: now }
    }

    /// Notes that a batch was answered, and sets the limit by the time that it took.
    pub(super) fn answered(&mut self, flight: Flight, now: Instant) {
        self.in_flight -= flight.weight;
        let took = now.saturating_duration_since(flight.sent_at).as_micros().max(1);
        let in_target = u128::from(flight.load) * self.target.as_micros() / took;
        let in_target = u64::try_from(in_target).unwrap_or(u64::MAX);
        self.limit = in_target.min(flight.load.saturating_mul(GROWTH_MAX)).max(limits::IN_FLIGHT_BYTES_MIN);
    }

    /// Notes that a batch has failed, which says nothing about the speed.
    pub(super) fn failed(&mut self, flight: Flight) {
        self.in_flight -= flight.weight;
    }

    /// Notes that no command waits. The next flood may come much later and find a slower machine.
    pub(super) fn rest(&mut self) {
        if self.in_flight == 0 {
            self.limit = limits::IN_FLIGHT_BYTES_MIN;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MIB: u64 = 1 << 20;
    const TARGET: Duration = Duration::from_millis(100);

    /// Floods a log that writes `rate` bytes a second, one batch after the other, and answers after a further
    /// `delay`. Returns the bytes a second and the longest time of the last 200 batches.
    fn flood(window: &mut Window, rate: u64, delay: Duration) -> (u64, Duration) {
        let mut now = Instant::now();
        let (mut free_at, mut began) = (now, now);
        let (mut flights, mut bytes, mut longest) = (VecDeque::new(), 0, Duration::ZERO);
        for batch in 0..250 {
            while window.is_open() && flights.len() < limits::ENTRIES_IN_FLIGHT_MAX {
                let weight = window.batch_weight_max().min(3 * MIB);
                free_at = free_at.max(now) + Duration::from_micros(weight * 1_000_000 / rate);
                flights.push_back((window.sent(weight, now), free_at + delay));
            }
            let (flight, answered_at) = flights.pop_front().unwrap();
            now = answered_at;
            window.answered(flight, now);
            if batch < 50 {
                began = now;
            } else {
                bytes += flight.weight;
                longest = longest.max(now - flight.sent_at);
            }
        }
        for (flight, _) in flights {
            window.failed(flight);
        }
        (bytes * 1_000 / u64::try_from((now - began).as_millis()).unwrap(), longest)
    }

    #[test]
    fn a_flood_gets_the_whole_speed_and_delays_others_by_about_the_target() {
        for delay in [0, 5, 30].map(Duration::from_millis) {
            // One window for all, so each flood begins with the limit of another speed.
            let mut window = Window::new(TARGET);
            for rate in [15, 400, 30, 100].map(|mib| mib * MIB) {
                let (reached, longest) = flood(&mut window, rate, delay);
                assert!(reached >= rate * 9 / 10, "{reached} of {rate} bytes a second after {delay:?}");
                assert!(longest <= 2 * TARGET, "{longest:?} at {rate} bytes a second after {delay:?}");
            }
        }
    }

    #[test]
    fn a_slow_or_rested_log_gets_the_least_limit() {
        let mut window = Window::new(TARGET);
        flood(&mut window, MIB, Duration::ZERO);
        assert_eq!(window.limit, limits::IN_FLIGHT_BYTES_MIN);
        flood(&mut window, 100 * MIB, Duration::ZERO);
        assert!(window.limit > 5 * MIB);
        window.rest();
        assert_eq!(window.limit, limits::IN_FLIGHT_BYTES_MIN);
    }
}
