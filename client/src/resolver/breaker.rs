//! Circuit breaker of an instance. Pure: the time is an argument.
//!
//! ```text
//!             failures in a row
//!   closed ──────────────────────► open: after each pause, one request is let through as a probe
//!      ▲                            │
//!      └────── a probe succeeds ────┘
//! ```
//!
//! The first pause is 1 s, and each probe doubles it, up to that of the policy. It stays at 1 s while no other
//! instance can take the requests. A pause starts with its probe, so one that hangs delays no other.

use std::time::{Duration, Instant};

use crate::limits::DURATION_MAX;

/// First pause, unless the policy's longest is shorter.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Settings of a circuit breaker: when an instance gets no more requests, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerPolicy {
    /// Failures in a row that open the breaker, so that the instance gets no more requests. 0 counts as 1.
    /// Default: 3.
    pub failures: u32,
    /// Longest pause after which one request is let through as a probe. Pauses double from 1 s up to this. It is
    /// limited to a year. Default: 30 s.
    pub pause: Duration,
}

impl Default for BreakerPolicy {
    fn default() -> Self {
        Self { failures: 3, pause: Duration::from_secs(30) }
    }
}

/// Circuit breaker of one instance.
#[derive(Clone, Debug, Default)]
pub(crate) struct Breaker {
    state: State,
    generation: Generation,
}

/// Period in which a breaker stays open or closed. The outcome of a request only counts in the period of its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation(u64);

#[derive(Clone, Copy, Debug)]
enum State {
    /// Requests pass. Contains the number of failures in a row.
    Closed(u32),
    /// No request passes until the pause is over.
    Open { since: Instant, pause: Duration },
}

impl State {
    fn open(since: Instant, pause: Duration, policy: BreakerPolicy) -> Self {
        Self::Open { since, pause: pause.clamp(FIRST_PAUSE, DURATION_MAX).min(policy.pause) }
    }
}

impl Default for State {
    fn default() -> Self {
        Self::Closed(0)
    }
}

impl Breaker {
    /// Returns true if requests pass.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed(_))
    }

    /// Time of the next probe; `None` while requests pass. `all_open`: no other instance can take the requests.
    pub(crate) fn probe_at(&self, all_open: bool) -> Option<Instant> {
        let State::Open { since, pause } = self.state else { return None };
        Some(since + if all_open { pause.min(FIRST_PAUSE) } else { pause })
    }

    /// Period of a request that starts now. While the breaker is open, its success counts as that of a probe.
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    /// Records the start of a probe.
    pub(crate) fn probe(&mut self, now: Instant, all_open: bool, policy: BreakerPolicy) {
        if let State::Open { pause, .. } = self.state {
            // A fault that all instances share must not keep the others out once the first one is back.
            self.state = State::open(now, if all_open { FIRST_PAUSE } else { pause * 2 }, policy);
        }
    }

    /// Records that a request of this period succeeded.
    pub(crate) fn succeeded(&mut self, generation: Generation) {
        if generation != self.generation {
            return;
        }
        match self.state {
            State::Closed(_) => self.state = State::Closed(0),
            State::Open { .. } => self.change(State::Closed(0)),
        }
    }

    /// Records that a request of this period failed.
    pub(crate) fn failed(&mut self, generation: Generation, now: Instant, policy: BreakerPolicy) {
        if generation != self.generation {
            return;
        }
        match self.state {
            State::Closed(failures) if failures + 1 < policy.failures => {
                self.state = State::Closed(failures + 1);
            }
            State::Closed(_) => self.change(State::open(now, FIRST_PAUSE, policy)),
            State::Open { .. } => {}
        }
    }

    /// Records that a request of this period ended without an outcome. If it was a probe, another one may follow at
    /// once.
    pub(crate) fn abandoned(&mut self, generation: Generation) {
        if generation == self.generation {
            self.end_pause();
        }
    }

    /// Ends the pause of an open breaker.
    pub(crate) fn end_pause(&mut self) {
        if let State::Open { pause, .. } = &mut self.state {
            *pause = Duration::ZERO;
        }
    }

    fn change(&mut self, state: State) {
        self.state = state;
        self.generation = Generation(self.generation.0 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_is_limited_to_a_year() {
        let policy = BreakerPolicy { failures: 1, pause: Duration::MAX };
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        breaker.failed(breaker.generation(), now, policy);
        for _ in 0..100 {
            breaker.probe(now, false, policy);
        }
        assert_eq!(breaker.probe_at(false), Some(now + DURATION_MAX));
    }
}
